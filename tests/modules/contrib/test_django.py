"""Django's cache, sessions and tasks on raftkv."""

import asyncio
import importlib
import multiprocessing
import os
import pickle
import select
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import timedelta
from functools import partialmethod
from unittest import mock
from uuid import uuid4

import django
import pytest
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import CacheKeyWarning, caches
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import transaction
from django.test import RequestFactory, override_settings
from django.urls import ResolverMatch
from django.utils import timezone
from django.views.debug import ExceptionReporter

from raftkv import AsyncClient, Error, OutcomeUnknown
from raftkv.contrib.django import Cache, sessions
from raftkv.testing import RaftCluster
from raftkv.tools.doctor.diagnosis import diagnose
from raftkv.tools.shell.main import main
from tests.modules.client.timeouts import times_out
from tests.modules.contrib.conftest import replace_cluster
from tests.modules.contrib.programs.django_site import INSTALLED_APPS, tasks_setting
from tests.modules.contrib.programs.gates import Gate
from tests.support.application import application
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses, wait_until
from tests.support.programs import run_main


@pytest.fixture(scope="module", autouse=True)
def project():
    if not settings.configured:
        databases = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
        settings.configure(
            INSTALLED_APPS=INSTALLED_APPS, DATABASES=databases, SECRET_KEY="for tests", LOGGING_CONFIG=None
        )
        django.setup()


@pytest.fixture
def prefix():
    return uuid4().hex


@pytest.fixture
def cache(url, prefix):
    return Cache(url, {"KEY_PREFIX": prefix})


@pytest.fixture
def jobs(url, prefix):
    with override_settings(TASKS=tasks_setting(url, prefix)):
        yield importlib.import_module("tests.modules.contrib.programs.django_jobs")


@pytest.fixture
def worker(start, prefix):
    def worker(*arguments, **variables):
        command = "-m", "django", "raftkv_worker", "--settings", "tests.modules.contrib.programs.django_site"
        return start(*command, *arguments, PREFIX=prefix, **variables)

    return worker


def test_cache_with_max_bytes_evicts_its_oldest_values_and_skips_one_that_cannot_fit(url, prefix, cache):
    pages = Cache(url, {"KEY_PREFIX": prefix + "pages", "OPTIONS": {"MAX_BYTES": "100 kB"}})
    cache.set("session", "ann")
    pages.set_many({number: bytes(30_000) for number in range(10)})
    assert pages.add("huge", bytes(200_000)) is False
    pages.set(9, bytes(200_000))
    assert ([*pages.get_many(range(10))], cache.get("session")) == ([7, 8], "ann")


def test_cache_without_a_quota_leaves_a_quarter_of_the_store_to_others(monkeypatch):
    monkeypatch.setattr("raftkv.contrib.django.cache_space._CHECK_S", 0)
    with RaftCluster(size=1, settings={"MAX_STATE_BYTES": "4 MiB"}) as cluster:
        client, page = cluster.client(), bytes(100_000)
        pages = Cache(cluster.addresses, {})
        pages.set_many(dict.fromkeys("ab", "old"))
        assert pages.set_many(dict.fromkeys(range(40), page)) == [*range(31, 40)]
        assert 0.72 < client.usage().size / (4 << 20) <= 0.75
        client.set("of another program", page)
        pages.set("a", "new")
        assert pages.set_many({"b": "new", "hits": 0}) == ["b"]
        assert pages.get_or_set("c", lambda: "computed") == "computed"
        assert pages.get_many("abc") == {}
        pages.set(session := "django.contrib.sessions.cache123", page)
        assert (pages.incr("hits"), pages.add("lock", "ann"), pages.get(session)) == (1, True, page)

        limited = Cache(cluster.addresses, {"KEY_PREFIX": "limited", "OPTIONS": {"MAX_BYTES": "300 kB"}})
        limited.set("a", page)
        assert limited.get("a") == page
        pages.clear()
        pages.set("a", "new")
        assert pages.get("a") == "new"


def test_get_or_set_returns_a_value_that_is_too_large(cache):
    assert cache.get_or_set("key", bytes(2**21)) == bytes(2**21)
    assert (cache.get_or_set("key", "first"), cache.get_or_set("key", "second")) == ("first", "first")


def test_get_or_set_pickles_its_value_once(cache):
    class Counted:
        def __reduce__(self):
            calls.append(self)
            return str, ("value",)

    calls = []
    assert (cache.get_or_set("key", Counted()), len(calls)) == ("value", 1)


def test_max_bytes_is_an_error_on_the_prefix_of_sessions_or_without_a_unit(url, prefix, client):
    plain = {"BACKEND": "raftkv.contrib.django.Cache", "LOCATION": url, "KEY_PREFIX": prefix}
    both = {"default": plain, "pages": {**plain, "OPTIONS": {"MAX_BYTES": 1 << 20}}}
    with override_settings(CACHES=both, SESSION_ENGINE="django.contrib.sessions.backends.cache"):
        with pytest.raises(ImproperlyConfigured, match="a new KEY_PREFIX"):
            caches["pages"].set("key", 1)
        assert client.usage(f"django/cache/{prefix}").quotas == []
    with pytest.raises(ImproperlyConfigured, match=r"MAX_BYTES: .* '64 MiB', not 64"):
        Cache(url, {"OPTIONS": {"MAX_BYTES": 64}}).get("key")


def test_cache_works_while_it_may_not_set_its_quota_and_sets_it_later(url, prefix, client, caplog, monkeypatch):
    monkeypatch.setattr("raftkv.contrib.django.cache_quota._CHECK_S", 0)
    pages, outer = Cache(url, {"KEY_PREFIX": prefix, "OPTIONS": {"MAX_BYTES": 5000}}), f"django/cache/{prefix}"
    client.set_quota(outer, 9000)
    assert (pages.get_or_set("key", 1), caplog.text.count("MAX_BYTES has no effect")) == (1, 1)
    client.set_quota(outer, None)
    pages.set("key", 2)
    assert [quota.max_bytes for quota in client.usage(outer).quotas] == [5000]


@slow_test
def test_many_keys_are_read_deleted_and_cleared_in_steps(cache):
    cache.set_many({number: number for number in range(1800)})
    cache.delete_many(iter(range(600)))
    assert cache.get_many(iter(range(1800))) == {number: number for number in range(600, 1800)}
    cache.clear()
    assert cache.get_many(range(1800)) == {}


def finished(result):
    wait_until(lambda: result.refresh() or result.is_finished, "the task has finished")
    return result


def test_cache_has_djangos_interface(cache, client):
    cache.set("none", None)
    assert (cache.get("none", 1), cache.get("missing", 1), "none" in cache) == (None, 1, True)
    assert (cache.add("none", 1), cache.add("new", {1}), cache.get("new", version=2)) == (False, True, None)
    assert cache.set_many({str(n): n for n in range(300)}) == []
    cache.delete_many(map(str, range(2, 300)))
    assert cache.get_many(["1", "2", "none"]) == {"1": 1, "none": None}
    assert (cache.touch("1", 0), cache.touch("1"), cache.delete("0"), cache.delete("0")) == (True, False, True, False)
    with pytest.raises(ValueError, match="ttl must be"):
        cache.set_many({"new": 2}, float("nan"))
    assert cache.get("new") == {1}
    cache.set("new", 2, 0)
    cache.set_many({"none": 2}, -1)
    assert not cache.get_many(["new", "none"])
    with pytest.warns(CacheKeyWarning):  # noqa: PT031
        cache.set_many({"é" * 2000 + end: end for end in "ab"})
        assert [cache.get("é" * 2000 + end) for end in "ab"] == ["a", "b"]


def test_keys_expire_and_incr_keeps_their_ttl(cache, client, prefix):
    cache.set("counter", 1, 100)
    [key] = client.keys(f"django/cache/{prefix}/")
    assert (cache.incr("counter", 2**70), 0 < client.ttl(key) <= 100) == (2**70 + 1, True)
    assert (cache.touch("counter", None), client.ttl(key)) == (True, None)
    cache.touch("counter", 0.5)
    wait_until(lambda: "counter" not in cache, "the key has expired")
    with pytest.raises(ValueError, match="not found"):
        cache.incr("counter")


@pytest.mark.parametrize(
    ("value", "delta"), [(0, 1), (1, -1), (True, 1), (0.5, 1), (1, 0.5), (2**63 - 2, 1), (2**70, -1)]
)
def test_counters_stay_pickles_which_any_release_reads_and_writes(cache, client, prefix, value, delta):
    cache.set("counter", value)
    [key] = client.keys(f"django/cache/{prefix}/")
    for stored in (client.get(key), pickle.dumps(value)):
        client.set(key, stored)
        assert repr(cache.get("counter")) == repr(value)
        for sum in (value + delta, value + 2 * delta):
            assert repr(cache.incr("counter", delta)) == repr(pickle.loads(client.get(key))) == repr(sum)


def test_add_and_incr_are_atomic_across_clients(url, prefix):
    def count(number):
        cache = Cache(url, {"KEY_PREFIX": prefix, "OPTIONS": {"timeout": 60 + number}})
        return cache.add("counter", 0), [cache.incr("counter") for _ in range(10)] + [
            asyncio.run(cache.aincr("counter"))
        ]

    with ThreadPoolExecutor(4) as threads:
        added, counts = zip(*threads.map(count, range(4)), strict=True)
    assert (sum(added), sorted(count for each in counts for count in each)) == (1, [*range(1, 45)])


def test_clear_touches_only_the_keys_of_its_cache(cache, url, addresses, prefix, client):
    others = [Cache(addresses, {"KEY_PREFIX": other}) for other in ("", f"{prefix}/x", f"{prefix}x")]
    for each in (cache, *others):
        each.set("key", 1)
    client.set("key", "1")
    cache.clear()
    assert [each.get("key") for each in (cache, *others, client)] == [None, 1, 1, 1, b"1"]


def test_session_is_stored_in_the_cache(url):
    with override_settings(CACHES={"default": {"BACKEND": "raftkv.contrib.django.Cache", "LOCATION": url}}):
        session = SessionStore()
        session["user"] = "ann"
        session.save()
        assert SessionStore(session.session_key)["user"] == "ann"
        assert sessions.SessionStore(session.session_key)["user"] == "ann"
        unknown = sessions.SessionStore("unknown-key")
        assert (unknown.get("user"), unknown.session_key) == (None, None)


@pytest.fixture(params=["save", "asave"])
def save(request):
    return sessions.SessionStore.save if request.param == "save" else lambda session: asyncio.run(session.asave())


@pytest.fixture
def session(url, prefix, save):
    backend = {"BACKEND": "raftkv.contrib.django.Cache", "LOCATION": url, "KEY_PREFIX": prefix}
    with override_settings(CACHES={"default": backend}):
        session = sessions.SessionStore()
        session["user"] = "ann"
        save(session)
        yield session


@pytest.mark.parametrize("is_traced", [False, True])
def test_save_does_not_undo_a_simultaneous_logout(session, save, is_traced, monkeypatch):
    if is_traced:  # like a tracer's wrapper, this gives a new object at each access
        monkeypatch.setattr(Cache, "set", partialmethod(Cache.set))

    class LogsOutWhenPickled:
        def __reduce__(self):
            sessions.SessionStore(session.session_key).flush()
            return int, ()

    session["seen"] = LogsOutWhenPickled()
    with pytest.raises(UpdateError):
        save(session)
    assert not session.exists(session.session_key)


def test_save_stores_the_data_and_the_expiry_of_a_session(session, save, client, prefix):
    session["user"] = "ben"
    session.set_expiry(500)
    save(session)
    assert SessionStore(session.session_key)["user"] == "ben"
    [key] = client.keys(f"django/cache/{prefix}")
    assert 400 < client.ttl(key) <= 500
    session.set_expiry(-1)
    save(session)
    assert not client.exists(key)


def test_refused_save_keeps_the_old_session(session, save):
    session["user"] = bytes(2**21)
    with pytest.raises(Error):
        save(session)
    assert SessionStore(session.session_key)["user"] == "ann"


def test_session_engine_works_with_another_cache_backend(save):
    with override_settings(CACHES={"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}):
        session = sessions.SessionStore()
        for user in ("ann", "ben"):
            session["user"] = user
            save(session)
        assert SessionStore(session.session_key)["user"] == "ben"


@pytest.mark.parametrize(("ignores", "error"), [(False, Error), (True, UpdateError)])
def test_save_fails_in_an_outage(save, ignores, error):
    options = {"timeout": 0.1, "IGNORE_EXCEPTIONS": ignores}
    cache = {"BACKEND": "raftkv.contrib.django.Cache", "LOCATION": free_addresses(1), "OPTIONS": options}
    with override_settings(CACHES={"default": cache}):
        session = sessions.SessionStore("key-of-ann")
        session.clear()  # so that it is not loaded
        with pytest.raises(error):
            save(session)


def test_ignored_outage_that_begins_during_a_save_is_no_logout(session, save, monkeypatch):
    def fail(*_):
        raise OutcomeUnknown("the leader is gone", "UNAVAILABLE")

    monkeypatch.setattr("raftkv.Client.transaction", fail)
    with override_settings(CACHES={"default": {**settings.CACHES["default"], "OPTIONS": {"IGNORE_EXCEPTIONS": True}}}):
        changed = sessions.SessionStore(session.session_key)
        changed["user"] = "ben"
        save(changed)
    assert SessionStore(session.session_key)["user"] == "ann"


def test_save_takes_one_log_entry(session, save, client):
    def entries_of_a_save():
        before = max(each.last_log_index for each in client.status())
        save(session)
        return max(each.last_log_index for each in client.status()) - before

    assert any(entries_of_a_save() == 1 for _ in range(20)), "the leader also writes entries of its own"


def test_outage_logs_nobody_out():
    cache = {"BACKEND": "raftkv.contrib.django.Cache", "LOCATION": free_addresses(1), "OPTIONS": {"timeout": 0.1}}
    with override_settings(CACHES={"default": cache}):
        session = sessions.SessionStore("key-of-ann")
        for read in (session.load, lambda: asyncio.run(session.aload())):
            with pytest.raises(Error):
                read()
        assert not session.is_empty()  # else the middleware deletes the cookie


def test_wrong_option_does_not_switch_tls_off(addresses):
    with pytest.raises(Error):
        Cache(addresses, {"OPTIONS": {"SSL": True, "PASSWORD": "x", "timeout": 1}}).get("key")


def test_cache_raises_without_a_cluster():
    times_out(lambda: Cache(free_addresses(1), {"OPTIONS": {"timeout": 0.2}}).get("key"), "connection refused")


def test_ignore_exceptions_turns_an_outage_into_misses_but_not_a_wrong_setting():
    cache = Cache(free_addresses(1), {"OPTIONS": {"SOCKET_TIMEOUT": 0.05, "IGNORE_EXCEPTIONS": True}})
    assert (cache.get_or_set("key", 1), cache.get_many(["key"]), cache.set_many({"key": 1})) == (1, {}, ["key"])
    with pytest.raises(Error, match="write raftkv://"):
        Cache("redis://127.0.0.1:1", {"OPTIONS": {"IGNORE_EXCEPTIONS": True}}).set("key", 1)


@pytest.mark.parametrize("size", [2**21, 2**24])
def test_refused_set_drops_the_old_value_unless_that_is_the_only_copy_of_a_session(cache, size):
    copy, only = "django.contrib.sessions.cached_db123", "django.contrib.sessions.cache123"
    cache.set_many(dict.fromkeys([copy, only, "a", "b"], "old"))
    cache.set(copy, bytes(size))
    assert cache.set_many({"a": bytes(size), "b": "new"}) == ["a"]
    with pytest.raises(Error, match="not applied"):
        cache.set(only, bytes(size))
    assert cache.get_many([copy, only, "a", "b"]) == {only: "old", "b": "new"}
    with pytest.raises(Error, match="not applied"):
        cache.set_many({only: bytes(size), "b": bytes(size)})
    assert cache.get_many([only, "b"]) == {only: "old"}


def test_wrong_login_in_upper_case_is_not_dropped(addresses):
    cache = Cache([f"raftkv://{each}/0" for each in addresses], {"OPTIONS": {"PASSWORD": "x"}})
    with pytest.raises(Error, match="user is missing"):
        cache.add("key", 1)


@pytest.mark.parametrize("password", ["hunter2", "a@hunter2 '/"])
def test_error_report_shows_no_password_of_the_settings_or_the_environment(password):
    url = f"raftkv://ann@example.com:{password}@kv:2379"
    cache = {"default": {"BACKEND": "raftkv.contrib.django.Cache", "LOCATION": [url]}}
    with override_settings(CACHES=cache, CELERY_BROKER_URL=url, RATELIMIT_STORAGE=f"async+{url}"):
        with pytest.raises(ZeroDivisionError) as caught:
            _ = 1 / 0
        request = RequestFactory().get("/", RAFTKV_URL=url)
        request.resolver_match = ResolverMatch(print, (), {})
        reporter = ExceptionReporter(request, caught.type, caught.value, None)
        for report in reporter.get_traceback_text(), reporter.get_traceback_html():
            assert "hunter2" not in report
            assert report.count("raftkv://ann@example.com:********@kv:2379") == 4
        assert settings.CACHES["default"]["LOCATION"] == [url]


@pytest.mark.parametrize("end", ["/7", "?ca=/missing", "?typo=1", "?timeout=0.05"])
def test_error_report_shows_no_password(end):
    assert_report_has_no_password(f"raftkv://ann:hunter2@{free_addresses(1)[0]}{end}")


def test_error_report_shows_no_password_that_the_cluster_has_refused():
    with RaftCluster(size=1, users={"ann": "another"}) as cluster:
        assert_report_has_no_password(f"raftkv://ann:hunter2@{cluster.addresses[0]}")


def assert_report_has_no_password(location):
    setting = {"default": {"BACKEND": "raftkv.contrib.django.Cache", "LOCATION": location}}
    with override_settings(CACHES=setting), pytest.raises(Error) as caught:
        caches["default"].get("key")
    frames = ExceptionReporter(None, caught.type, caught.value, caught.tb.tb_next).get_traceback_frames()
    assert frames
    assert "hunter2" not in repr([caught.value, *(frame["vars"] for frame in frames)])


@slow_test
def test_worker_runs_tasks_of_all_queues_and_records_their_results(jobs, worker, client, prefix):
    run_after = timezone.now() + timedelta(seconds=2)
    late = jobs.double.using(queue_name="mails", run_after=run_after).enqueue(number=4)
    never = jobs.double.using(run_after=run_after + timedelta(days=1)).enqueue(1)
    failures = [jobs.fail.enqueue(how) for how in ("exit", "not JSON", "raise")]
    assert (late.status, late.started_at) == ("READY", None)
    running = worker()
    assert finished(late).return_value == {"attempt": 1, "result": 8}
    assert late.enqueued_at < run_after <= late.started_at <= late.finished_at
    assert jobs.double.get_result(late.id).task.queue_name == "mails"
    kinds = [finished(each).errors[0].exception_class for each in failures]
    assert all(map(issubclass, kinds, [SystemExit, TypeError, ZeroDivisionError], strict=True))
    assert jobs.double.get_result(never.id).status == "READY"
    assert [bool(client.ttl(f"{prefix}results/{each.id}")) for each in (late, never)] == [True, False]
    log = running.output()
    assert f"django_jobs.double[{late.id}] succeeded" in log
    assert f"[{failures[-1].id}] failed" in log
    assert log.count("ZeroDivisionError: division by zero") == 1


@slow_test
@pytest.mark.parametrize("queues", [["default"], ["default", "mails"]])
def test_task_uses_signals_and_child_processes_and_the_worker_still_stops(jobs, worker, queues):
    result, running = jobs.use_signals_and_children.enqueue(), worker(*queues)
    assert finished(result).return_value == [-signal.SIGTERM, 3, signal.SIGTERM]
    assert finished(jobs.repeat.enqueue("a", 2)).return_value == "aa"
    running.process.terminate()
    assert running.process.wait(60) == 0


def test_tasks_run_in_the_order_of_their_priorities(jobs, worker):
    results = [jobs.repeat.using(priority=priority).enqueue("a", 1) for priority in (-100, 0, 100, 1)]
    worker("default")
    in_order = sorted(map(finished, results), key=lambda result: result.started_at)
    assert [jobs.repeat.get_result(each.id).task.priority for each in in_order] == [100, 1, 0, -100]


def test_queues_run_side_by_side_and_a_crash_ends_the_worker_after_the_other_tasks(jobs, worker, tmp_path):
    gate = Gate(tmp_path / "gate")
    result, running = jobs.wait.enqueue(gate.name), worker()
    wait_until(lambda: gate.runs, "the task runs")
    jobs.crash.using(queue_name="mails").enqueue()
    wait_until(lambda: "stops" in running.output(), "the worker begins to stop")
    gate.open()
    assert (running.process.wait(60), finished(result).status) == (1, "SUCCESSFUL")
    assert "queue mails has ended with status 7" in running.output()


@slow_test
def test_task_keeps_its_status_if_its_result_does_not_fit(jobs, worker, prefix):
    with RaftCluster(size=1, settings={"MAX_STATE_BYTES": "1 MiB"}) as cluster:
        url, client = f"raftkv://{cluster.addresses[0]}", cluster.client()
        with override_settings(TASKS=tasks_setting(url, prefix)):
            failure, *large, small = (
                jobs.fail.enqueue("raise"),
                *(jobs.repeat.enqueue("x", n) for n in (2**21, 2**19, 2**14)),
            )
            for size in (2**exponent for exponent in range(19, -1, -1)):
                with suppress(Error):
                    client.set(f"filler/{size}", bytes(size))
            worker("default", RAFTKV_URL=url)
            assert finished(small).return_value == "x" * 2**14
            assert finished(failure).errors[0].exception_class is ZeroDivisionError
            for result in map(finished, large):
                assert result.status == "SUCCESSFUL"
                with pytest.raises(ValueError, match="return value could not be stored"):
                    _ = result.return_value


def test_task_is_enqueued_only_when_the_database_commits(jobs, url, prefix, client):
    setting, queue = tasks_setting(url, prefix), client.queue(f"{prefix}queues/default")
    setting["default"]["OPTIONS"]["ENQUEUE_ON_COMMIT"] = True
    with override_settings(TASKS=setting):
        for rolls_back in (True, False):
            with transaction.atomic():
                jobs.double.enqueue(1)
                assert queue.count() == 0
                transaction.set_rollback(rolls_back)
        assert queue.count() == 1
        jobs.double.enqueue(1)
        assert queue.count() == 2


def test_worker_completes_its_task_at_sigterm_and_begins_no_other(jobs, worker, tmp_path):
    gate = Gate(tmp_path / "gate")
    first, second = (jobs.wait.enqueue(gate.name) for _ in range(2))
    running = worker("default")
    wait_until(lambda: gate.runs, "the task runs")
    assert jobs.wait.get_result(first.id).status == "RUNNING"
    running.process.terminate()
    wait_until(lambda: "stops" in running.output(), "the worker begins to stop")
    gate.open()
    assert running.process.wait(60) == 0
    assert [jobs.wait.get_result(each.id).status for each in (first, second)] == ["SUCCESSFUL", "READY"]


@slow_test
@pytest.mark.parametrize("option", ["--processes", "--threads"])
def test_second_signal_ends_all_tasks_that_run_side_by_side(jobs, worker, client, prefix, tmp_path, option):
    gate, running = Gate(tmp_path / "gate"), worker("default", option, "2")
    for _ in range(2):
        jobs.wait.enqueue(gate.name)
    wait_until(lambda: gate.runs == 2, "both tasks run")
    running.process.terminate()
    wait_until(lambda: "stops" in running.output(), "the worker begins to stop")
    running.process.terminate()
    assert running.process.wait(60) == -signal.SIGTERM
    wait_until(lambda: client.queue(f"{prefix}queues/default").stats().waiting == 2, "no process holds a task")


@slow_test
def test_task_of_a_dead_worker_runs_again_until_its_attempts_are_used_up(jobs, worker, tmp_path):
    gate = Gate(tmp_path / "gate")
    result = jobs.wait.enqueue(gate.name)
    for runs in (1, 2):
        running = worker()
        wait_until(lambda runs=runs: gate.runs == runs, "the task runs")
        running.kill()
    worker()
    assert (finished(result).status, result.attempts, gate.runs) == ("FAILED", 2, 2)
    assert "2 workers have died" in result.errors[0].traceback


@slow_test
def test_task_that_kills_its_process_does_not_fail_its_neighbours(jobs, worker, tmp_path):
    fuse, gate = Gate(tmp_path / "fuse"), Gate(tmp_path / "gate")
    poison, neighbours = jobs.crash_after.enqueue(fuse.name), [jobs.wait.enqueue(gate.name) for _ in range(2)]
    workers = [worker("default", "--threads", "3")]
    wait_until(lambda: (fuse.runs, gate.runs) == (1, 2), "all tasks run")
    fuse.open()
    assert workers[0].process.wait(60) == 1
    gate.open()

    def are_finished():
        if workers[-1].process.poll() is not None:
            workers.append(worker("default", "--threads", "3"))
        return all(each.refresh() or each.is_finished for each in (poison, *neighbours))

    wait_until(are_finished, "all tasks have finished", 90)
    assert [each.status for each in (poison, *neighbours)] == ["FAILED", "SUCCESSFUL", "SUCCESSFUL"]
    assert "runs alone" in workers[1].output()


def test_task_that_the_worker_does_not_know_is_set_aside_and_runs_after_a_retry(jobs, client, prefix, monkeypatch):
    def work_once():
        result.task.get_backend().work("default", stop := threading.Event(), stop.set)

    result, queue = jobs.repeat.enqueue("a", 2), client.queue(f"{prefix}queues/default", "text")
    with monkeypatch.context() as older:
        older.delattr(jobs, "repeat")
        work_once()
    result.refresh()
    assert (result.status, result.attempts, queue.count()) == ("READY", 0, 0)
    assert "cannot load the task" in queue.failure(result.id).message
    assert queue.retry(result.id)
    work_once()
    assert finished(result).return_value == "aa"


def test_worker_logs_that_it_drops_a_job_without_a_record(jobs, client, prefix, caplog):
    result = jobs.repeat.enqueue("a", 2)
    client.delete(f"{prefix}results/{result.id}")
    result.task.get_backend().work("default", stop := threading.Event(), stop.set)
    assert f"task {result.id} is dropped" in caplog.text
    assert client.keys(prefix) == []


def test_task_runs_after_an_undo_of_its_deletion(jobs, client, nodes, prefix):
    result = jobs.repeat.enqueue("a", 2)
    revision = client.range(prefix=prefix).revision
    client.delete_prefix(prefix)
    lines = run_main(main, *nodes.addresses, "EXPORT", prefix, "--revision", revision, "--jobs").out
    run_main(main, *nodes.addresses, "IMPORT", "--missing", stdin=lines)
    result.task.get_backend().work("default", stop := threading.Event(), stop.set)
    assert finished(result).return_value == "aa"


async def discard_with_asyncio(url, name, id):
    async with AsyncClient(url) as client:
        await client.queue(name).failed.delete(id)


DISCARDS = {
    "del": lambda client, url, name, id: client.queue(name).failed.__delitem__(id),
    "clear": lambda client, url, name, id: client.queue(name).failed.clear(),
    "asyncio": lambda client, url, name, id: asyncio.run(discard_with_asyncio(url, name, id)),
}


@pytest.mark.parametrize("discard", DISCARDS)
def test_discarding_a_task_that_was_set_aside_deletes_its_record(jobs, client, url, prefix, monkeypatch, discard):
    discarded, waiting = [jobs.repeat.enqueue("a", 2) for _ in range(2)]
    with monkeypatch.context() as older:
        older.delattr(jobs, "repeat")
        discarded.task.get_backend().work("default", stop := threading.Event(), stop.set)
    DISCARDS[discard](client, url, f"{prefix}queues/default", discarded.id)
    assert client.keys(f"{prefix}results/") == [f"{prefix}results/{waiting.id}".encode()]


@pytest.mark.parametrize("is_job_gone", [False, True], ids=["lambda", "repeated"])
def test_discard_deletes_the_record_of_a_lambda_and_of_a_job_that_is_gone(jobs, client, nodes, prefix, is_job_gone):
    id, name = jobs.repeat.enqueue("a", 2).id, f"{prefix}queues/default"
    queue = client.queue(name, "text")
    queue.take().ack()
    if not is_job_gone:
        queue.put("app.tasks.<lambda>", id=id)
        queue.take().fail("unknown")
    run_main(main, *nodes.addresses, "DISCARD", name, id)
    assert client.keys(f"{prefix}results/") == []


@pytest.mark.parametrize("case", ["put again", "finished", "other data", "other JSON", "other queue"])
def test_discarding_keeps_what_is_not_the_record_of_an_abandoned_task(jobs, client, prefix, case):
    id, queue = jobs.repeat.enqueue("a", 2).id, client.queue(f"{prefix}queues/default", "text")
    queue.take().fail("unknown")
    record = client.get(key := f"{prefix}results/{id}")
    value = {
        "finished": record.replace(b'"finished_at": null', b'"finished_at": "2026-01-01T00:00:00"'),
        "other data": b"\xff",
        "other JSON": b"[1]",
        "other queue": record.replace(b'"default"', b'"mails"'),
    }.get(case, record)
    client.set(key, value)
    if case == "put again":
        queue.put("path", id=id)
    queue.failed.clear()
    assert client.get(key) == value


@slow_test
@pytest.mark.parametrize("chosen", ["", "spawn"])
def test_task_has_the_start_method_of_its_project(jobs, worker, chosen):
    worker("default", START_METHOD=chosen)
    default = multiprocessing.get_all_start_methods()[0]
    assert finished(jobs.start_method.enqueue()).return_value == (chosen or default)


def test_doctor_names_a_hung_task_but_shows_no_value_of_another_job(jobs, client, prefix, monkeypatch):
    def finding():
        with queue.take():
            [found] = [
                each for each in diagnose(client).findings if each.name == "long_hold" and prefix in each.problem
            ]
        return found

    monkeypatch.setattr("raftkv.tools.doctor.application_checks._LONG_MS", 0)
    monkeypatch.setattr("raftkv.tools.doctor.application_checks.first_few", list)  # earlier tests leave jobs behind
    monkeypatch.setattr("raftkv.tools.doctor.view.PAUSE_S", 0)
    result = jobs.wait.enqueue("gate")
    [queue] = [client.queue(name, "text") for name in client.queues() if prefix.encode() in name]
    of_task = finding()
    assert f"the task {jobs.wait.module_path}[{result.id}]" in of_task.problem
    assert "Celery" not in of_task.mend
    queue.put("secret.example")
    assert "secret" not in finding().problem


@slow_test
def test_task_that_ends_in_an_outage_keeps_its_result(jobs, worker, nodes, url, tmp_path):
    gate = Gate(tmp_path / "gate")
    result, running = jobs.wait.enqueue(gate.name), worker(RAFTKV_URL=f"{url}?timeout=2")
    wait_until(lambda: gate.runs, "the task runs")
    for node in nodes.nodes:
        node.kill()
    gate.open()
    wait_until(lambda: "waits for the cluster" in running.output(), "the worker notices the outage")
    nodes.start()
    nodes.leader()
    assert finished(jobs.double.enqueue(1)).status == "SUCCESSFUL"
    assert (finished(result).return_value, gate.runs) == ("passed", 1)


@pytest.mark.parametrize("arguments", [["typo"], ["--backend", "other"], ["--threads", "0"]])
def test_worker_refuses_wrong_arguments(jobs, arguments):
    with pytest.raises(CommandError, match=r"must be|lacks typo"):
        call_command("raftkv_worker", *arguments)


@slow_test
def test_older_django_is_refused(start):
    running = start("-c", "import django; django.VERSION = (6, 0, 0, 'final', 0); import raftkv.contrib.django")
    assert running.process.wait(90) == 1
    assert "needs Django 6.1 or newer" in running.output()


def open_when_read(fifo):
    def attempt():
        with suppress(OSError):
            return os.open(fifo, os.O_WRONLY | os.O_NONBLOCK)

    return open(wait_until(attempt, "the task runs"), "wb", 0)


@slow_test
def test_task_that_keeps_the_gil_keeps_its_job(jobs, worker, client, prefix, tmp_path):
    os.mkfifo(fifo := str(tmp_path / "fifo"))
    result = jobs.keep_gil.enqueue(fifo)
    worker("default", TTL="5")
    with open_when_read(fifo) as file:
        assert client.queue(f"{prefix}queues/default").take(7) is None
        file.write(b"!")
    assert (finished(result).return_value, result.attempts) == (1, 1)


@slow_test
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux signals the death of a parent")
def test_task_that_keeps_the_gil_ends_with_the_process_that_holds_its_job(jobs, worker, tmp_path):
    os.mkfifo(fifo := str(tmp_path / "fifo"))
    jobs.keep_gil.enqueue(fifo)
    running, reader_ends = worker("default"), select.poll()
    with open_when_read(fifo) as file:
        reader_ends.register(file, select.POLLERR)
        running.process.kill()
        assert reader_ends.poll(60_000)


@slow_test
def test_worker_follows_a_restore_and_exits_at_an_unrelated_cluster(jobs, lone, worker, prefix, tmp_path):
    running, gate = worker("default", RAFTKV_URL=f"{lone.url}?timeout=3"), Gate(tmp_path / "gate")
    with override_settings(TASKS=tasks_setting(lone.url, prefix)):
        assert finished(jobs.double.enqueue(1)).status == "SUCCESSFUL"
        replace_cluster(lone, tmp_path / "backup")
        assert finished(jobs.enqueue_another.enqueue()).status == "SUCCESSFUL"
        jobs.wait.enqueue(gate.name)
    wait_until(lambda: gate.runs, "the task runs")
    replace_cluster(lone)
    gate.open()
    assert (running.process.wait(60), "start the worker again" in running.output()) == (1, True)


@pytest.mark.parametrize(("folder", "warnings"), [("", 1), ("results/", 1), ("cache/", 0)])
def test_tasks_under_an_evicting_quota_get_a_warning(jobs, client, prefix, caplog, folder, warnings):
    client.set_quota(prefix + folder, "1 MiB", evict=True)
    for number in range(2):
        jobs.double.enqueue(number)
    assert caplog.text.count("evicting quota") == warnings


def test_result_that_is_larger_than_its_evicting_quota_evicts_nothing(jobs, client, prefix):
    client.set_quota(prefix, "50 kB", evict=True)
    results = [jobs.repeat.enqueue("x", size) for size in (3, 100_000)]
    for result in results:
        result.task.get_backend().work("default", stop := threading.Event(), stop.set)
    small, large = map(finished, results)
    assert (small.return_value, large.status) == ("xxx", "SUCCESSFUL")
    with pytest.raises(ValueError, match="return value could not be stored"):
        _ = large.return_value


@slow_test
def test_worker_keeps_a_result_until_its_certificate_and_its_rights_are_back(jobs, start, tmp_path):
    with application(tmp_path / "shop") as shop, override_settings(TASKS=tasks_setting(shop.root_url, "shop/")):
        command = "-m", "django", "raftkv_worker", "--settings", "tests.modules.contrib.programs.django_site"
        running, gate = start(*command, RAFTKV_URL=shop.url, PREFIX="shop/", TTL="60"), Gate(tmp_path / "gate")
        mails, result = jobs.repeat.using(queue_name="mails"), jobs.wait.enqueue(gate.name)
        wait_until(lambda: gate.runs, "the task runs")
        with shop.expired():
            first = mails.enqueue("a", 1)
            wait_until(lambda: "is renewed" in running.output(), "the process without a connection waits")
        assert finished(first).return_value == "a"
        with shop.without_rights():
            gate.open()
            second = mails.enqueue("a", 2)
            wait_until(lambda: running.output().count("permission denied") > 1, "the task and the take wait")
        wait_until(lambda: second.refresh() or second.is_finished, "the worker takes tasks again", 120)
        assert (finished(result).return_value, second.return_value, gate.runs) == ("passed", "aa", 1)
        assert running.process.poll() is None
        gate = Gate(tmp_path / "second gate")
        result = jobs.wait.enqueue(gate.name)
        wait_until(lambda: gate.runs, "the task runs")
        with shop.revoked():
            gate.open()
            wait_until(lambda: "revoked" in running.output(), "the worker says why it waits", 60)
        assert (finished(result).return_value, gate.runs, running.process.poll()) == ("passed", 1, None)


@slow_test
def test_worker_repeats_a_refused_acknowledgement(jobs, tmp_path, monkeypatch):
    with application(tmp_path / "shop") as shop, override_settings(TASKS=tasks_setting(shop.url, "shop/")):
        backend, stop, refusal = jobs.double.enqueue(1).task.get_backend(), threading.Event(), ExitStack()
        runs = mock.Mock()
        assert shop.root.queues()
        monkeypatch.setattr("raftkv.contrib.django.task_backend.note_refusal", lambda _: refusal.close())

        def run(*_):
            refusal.enter_context(shop.without_rights())
            runs()

        with ThreadPoolExecutor() as threads:
            loop = threads.submit(backend.work, "default", stop, run=run)
            try:
                wait_until(lambda: not shop.root.queue("shop/queues/default").count(), "the job is acknowledged", 60)
            finally:
                stop.set()
        assert (loop.result(), runs.call_count) == (None, 1)
        assert not any(stats.waiting or stats.running for stats in shop.root.queues().values())


def test_timeout_that_means_for_ever_is_shortened(cache, client, prefix):
    for_ever = 9_999_999_999
    cache.set("set", 1, for_ever)
    assert cache.add("added", 2, for_ever)
    assert cache.set_many({"many": 3}, for_ever) == []
    assert cache.touch("set", for_ever)
    assert cache.set_if_exists("added", 4, for_ever)
    ttls = [client.ttl(key) for key in client.keys(f"django/cache/{prefix}/")]
    assert ttls == pytest.approx([9e9] * 3, abs=600)
