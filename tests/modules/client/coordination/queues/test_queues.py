"""Work queues, and functions that one of several processes runs."""

import asyncio
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from queue import SimpleQueue
from uuid import uuid4

import pytest

from raftkv import (
    Absent,
    AsyncClient,
    Client,
    NotApplied,
    NotHeld,
    OutcomeUnknown,
    Put,
    QueueStats,
    WrongType,
    WrongValue,
)
from raftkv.client.coordination.holds import waiting
from raftkv.client.coordination.holds.leases import KeptLease
from raftkv.client.coordination.holds.once import Once
from raftkv.common.protocol.operations import Code
from tests.modules.client.real_nodes import call_lease, leases
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import ROOT, Cluster, wait_until


@pytest.fixture
def name():
    return uuid4().hex


@contextmanager
def killed_afterwards(addresses, statement):
    """Run a process in which the statement calls `hang`."""
    program = (
        "import sys; from raftkv import Client; client = Client(sys.argv[1:], timeout=30)\n"
        f"def hang(*_): print(flush=True); input()\n{statement}"
    )
    command = [sys.executable, "-c", program, *addresses]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline()
            yield
        finally:
            process.kill()


def test_jobs_come_in_order_and_stay_until_they_are_acknowledged(client, name):
    queue = client.queue(name)
    for number in range(12):
        queue.put({"number": number})
    jobs = [queue.take(0) for _ in range(12)]
    assert [job.value["number"] for job in jobs] == [*range(12)]
    assert (queue.take(0), queue.take(0.1), queue.count()) == (None, None, 12)
    for job in jobs:
        job.ack()
    assert client.keys(name) == []
    with pytest.raises(NotHeld):
        jobs[0].ack()


def test_exception_returns_the_job_to_its_place(client, name):
    queue = client.queue(name, "text")
    queue.put("first")
    queue.put("second")
    with pytest.raises(ZeroDivisionError), queue.take():
        raise ZeroDivisionError
    with queue.take() as job:
        job.release()
    with queue.take() as job:
        assert (job.value, job.attempts) == ("first", 3)
    assert queue.count() == 1


@pytest.mark.parametrize(("error", "delay"), [(ValueError, 8), (SystemExit, None), (asyncio.CancelledError, None)])
async def test_block_that_fails_on_a_later_attempt_delays_its_job_unless_it_is_interrupted(
    addresses, client, name, error, delay
):
    queue = client.queue(name)
    ids = [queue.put(number) for number in range(2)]
    for _ in range(3):
        for job in queue.take(), queue.take():
            job.release()
    async with AsyncClient(addresses) as own:
        blocking, job = queue.take(), await own.queue(name).take()
        with pytest.raises(error), blocking:
            raise error
        with pytest.raises(error):
            async with job:
                raise error
    wait_until(lambda: not queue.stats().running, "the jobs have returned")
    for id in ids:
        assert client.ttl(f"{name}/.taken/{id}") in ([None] if delay is None else range(delay // 2, delay + 2))


def test_job_that_cannot_be_decoded_can_be_removed(client, name):
    client.queue(name, "text").put("{")
    job = client.queue(name).take()
    with pytest.raises(WrongValue, match="can't be decoded"):
        print(job.value)
    job.ack()
    assert client.keys(name) == []


def test_waiting_workers_do_each_job_once(addresses, client, name):
    def work():
        with Client(addresses, timeout=30) as own:
            done = []
            while True:
                with own.queue(name).take(60) as job:
                    if job.value is None:
                        return done
                    done.append(job.value)

    with ThreadPoolExecutor(3) as threads:
        workers = [threads.submit(work) for _ in range(3)]
        for value in [*range(30), None, None, None]:
            client.queue(name).put(value)
        assert sorted(value for worker in workers for value in worker.result()) == [*range(30)]


@slow_test
def test_job_of_a_dead_worker_returns(addresses, client, name):
    queue = client.queue(name)
    queue.put("job")
    with killed_afterwards(addresses, f"hang(client.queue({name!r}, ttl=2).take())"):
        assert queue.count() == 1
    job = queue.take(60)
    assert (job.value, job.attempts) == ("job", 2)


def test_worker_that_has_lost_its_job_cannot_acknowledge_it(client, name):
    queue = client.queue(name)
    queue.put("job")
    former = queue.take()
    client.delete(former.compare().key)
    present = queue.take(30)
    assert former.lost.wait(30)
    with pytest.raises(NotHeld):
        former.ack()
    assert queue.count() == 1
    present.ack()


def test_function_runs_in_one_of_several_clients(addresses, name):
    calls = []

    def run(_):
        with Client(addresses, timeout=30) as client:
            return client.run_once(name, lambda: calls.append(None)), len(calls)

    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(run, range(4))) == [(False, 1)] * 3 + [(True, 1)]


@slow_test
def test_function_runs_elsewhere_after_a_death_or_an_exception(addresses, client, name):
    with killed_afterwards(addresses, f"client.run_once({name!r}, hang, ttl=2)"):
        pass
    with pytest.raises(ZeroDivisionError):
        client.run_once(name, lambda: 1 / 0)
    with pytest.raises(WrongType, match="use an AsyncClient"):
        client.run_once(name, lambda: asyncio.sleep(0))
    with pytest.raises(StopIteration):
        client.run_once(name, iter(()).__next__)
    with pytest.raises(OutcomeUnknown, match=r"the function has run[^;]*$"):
        client.run_once(name, lambda: client.delete(*client.keys(name)))
    assert [client.run_once(name, print), client.run_once(name, print)] == [True, False]


@pytest.mark.parametrize("code", ["UNAVAILABLE", "ABORTED", "RESOURCE_EXHAUSTED"])
@pytest.mark.parametrize("kind", [NotApplied, OutcomeUnknown])
@slow_variants
def test_completion_is_recorded_once_the_cluster_is_back(client, name, monkeypatch, kind, code):
    async def fail_once(*_):
        monkeypatch.undo()
        raise kind("no member responds", code)

    assert client.run_once(name, lambda: monkeypatch.setattr(client._store, "apply", fail_once), ttl=600)
    assert not client.run_once(name, print)


def test_function_does_not_begin_without_the_lock(client, name, monkeypatch):
    async def lose_meanwhile(once):
        response = await is_done(once)
        if once._lock.is_held():
            monkeypatch.undo()
            await once._lock.set(name + "/done", "")  # as the next holder would
            once._lock.holder().lease.lose()
        return response

    is_done = Once._is_done
    monkeypatch.setattr(Once, "_is_done", lose_meanwhile)
    assert not client.run_once(name, pytest.fail)


def test_nested_names_do_not_share_jobs(client, name):
    for inner in ("/jobs", "/taken"):
        client.queue(name + inner).put("inner")
        client.run_once(name + inner, print)
        assert (client.queue(name).count(), client.queue(name).take(0)) == (0, None)
        assert client.queue(name + inner).take(0).value == "inner"
    assert [client.run_once(name + inner, print) for inner in ("/done", "")] == [True, True]
    for inner in ("/.jobs", "/.taken/more"):
        with pytest.raises(WrongValue, match="reserved"):
            client.queue(name + inner)


def test_short_timeout_waits_for_the_first_response(addresses, name, monkeypatch):
    monkeypatch.setattr(waiting, "_RESPONSE_S", 3600.0)
    with Client(addresses, timeout=30) as client:
        assert client.lock(name).acquire(timeout=1e-6)
        assert not client.lock(name).acquire(timeout=1e-6)
        assert client.queue(name).take(1e-6) is None
        client.queue(name).put("job")
        assert client.queue(name).take(1e-6).attempts == 1


def test_short_timeout_waits_longer_for_a_leader_that_is_reachable(addresses, name, monkeypatch):
    monkeypatch.setattr(waiting, "_RESPONSE_S", -1.0)
    monkeypatch.setattr("raftkv.client.discovery.search._TRUST_S", 3600.0)
    with Client(addresses, timeout=30) as client:
        client.get(name)
        assert client.lock(name).acquire(timeout=1e-6)


def delay_response_to_take(client, monkeypatch, meanwhile):
    async def time_out_once(call, seconds):
        if call.code != Code.TAKE_JOB:
            return await wait_for(call, seconds)
        monkeypatch.setattr(client._store, "wait_for", wait_for)
        await wait_for(call, 30)
        meanwhile()
        return False

    wait_for = client._store.wait_for
    monkeypatch.setattr(client._store, "wait_for", time_out_once)


def test_timeout_does_not_cancel_a_take_that_was_sent(client, name, monkeypatch):
    client.queue(name).put("job")
    monkeypatch.setattr(waiting, "_SLOW_RESPONSE_S", -1.0)
    delay_response_to_take(client, monkeypatch, lambda: monkeypatch.setattr(waiting, "_RESPONSE_S", -1.0))
    monkeypatch.setattr(waiting, "_RESPONSE_S", 3600.0)
    assert client.queue(name).take(1e-6).attempts == 1


async def test_asyncio_has_queues_and_run_once(addresses, name):
    async with AsyncClient(addresses, timeout=30) as client:
        queue = client.queue(name)
        waiting = asyncio.create_task(queue.take())
        assert await asyncio.gather(*(client.run_once(name, lambda: queue.put(7)) for _ in "ab")) in (
            [True, False],
            [False, True],
        )
        await (await waiting).release()
        async with await queue.take() as job:
            assert (job.value, job.attempts) == (7, 2)
        assert (await queue.take(0), await queue.count()) == (None, 0)


@slow_test
def test_delayed_job_lets_later_ones_pass_and_comes_no_sooner(client, name):
    queue, began = client.queue(name), time.monotonic()
    queue.put("next week", delay=timedelta(days=7))
    queue.put("soon", delay=0.5)
    queue.take().release(delay=1)
    queue.put("now")
    with queue.take() as one, queue.take() as other:
        assert {(job.value, job.attempts) for job in (one, other)} == {("now", 1), ("soon", 2)}
    assert time.monotonic() - began > 1.5
    assert (queue.take(0), queue.count(), len(client.keys(name))) == (None, 1, 2)


def test_job_with_a_delay_outlasts_the_client_that_released_it(addresses, client, name):
    with Client(addresses) as worker:
        worker.queue(name).put(1)
        with worker.queue(name).take() as job:
            with pytest.raises(WrongValue):
                job.release(-1)
            job.release(delay=600)
    assert (client.queue(name).take(0), client.queue(name).count()) == (None, 1)


def test_job_that_always_fails_is_set_aside_and_can_be_put_back(client, name, caplog):
    queue = client.queue(name, "text", max_attempts=2)
    queue.put("bad")
    queue.put("good")
    for _ in range(2):
        with pytest.raises(ZeroDivisionError), queue.take(0):
            raise ZeroDivisionError
    [(id, value)] = queue.failed.items()
    assert (value, queue.count()) == ("bad", 1)
    assert f"job {id} of the queue '{name}' is set aside after 2 attempts" in caplog.text
    assert (queue.retry(id), queue.retry(id), len(queue.failed)) == (True, False, 0)
    for value in ("good", "bad"):
        with queue.take(0) as job:
            assert (job.value, job.attempts) == (value, 1)
    assert client.keys(name) == []


async def test_job_whose_last_worker_has_gone_is_set_aside_by_the_next_one(addresses, name):
    async with AsyncClient(addresses) as client:
        queue = client.queue(name, max_attempts=1)
        await queue.put("deadly")
        async with AsyncClient(addresses) as worker:
            assert await worker.queue(name, max_attempts=1).take()
            assert (await queue.take(0), [*await queue.failed.items()]) == (None, [])
        assert (await queue.take(0), await queue.count()) == (None, 0)
        [(id, value)] = await queue.failed.items()
        assert (value, await queue.failed.delete(id), await client.keys(name)) == ("deadly", True, [])


def test_job_is_lost_if_another_worker_holds_it_since_the_same_revision(client, name):
    """As after a restore, which takes the revisions back."""
    client.queue(name).put("job")
    job = client.queue(name).take()
    with client.lease(60) as of_another_worker:
        client.put(*client.keys(f"{name}/.taken/"), "", of_another_worker)
        with pytest.raises(NotHeld):
            job.set(f"{name}/result", "twice")


async def test_stop_does_not_use_up_an_attempt(addresses, name, monkeypatch):
    async with AsyncClient(addresses) as client:
        queue, stop = client.queue(name, max_attempts=1), asyncio.Event()
        await queue.put("job")
        delay_response_to_take(client, monkeypatch, stop.set)
        job = await queue.take(stop=stop)
        assert (job.value, job.attempts) == ("job", 1)


def test_closed_client_returns_an_unseen_job_without_using_an_attempt(addresses, client, name, monkeypatch):
    queue, closed, begin = client.queue(name), threading.Event(), KeptLease.begin
    monkeypatch.setattr(KeptLease, "begin", lambda *arguments: closed.wait(60) and begin(*arguments))
    queue.put("job")
    with ThreadPoolExecutor() as threads:
        with Client(addresses) as leaving:
            taken = threads.submit(leaving.queue(name, ttl=600).take)
            wait_until(lambda: queue.stats().running, "the cluster has handed out the job")
        closed.set()
        assert taken.exception(60) is not None
    assert queue.take(60).attempts == 1


def test_stop_ends_the_wait_for_a_job_and_takes_none(client, name):
    queue, stop = client.queue(name), threading.Event()
    with ThreadPoolExecutor() as threads:
        queue.put(1)
        queue.take(stop=stop).ack()
        waiting = threads.submit(queue.take, stop=stop)
        stop.set()
        assert waiting.result(30) is None
    queue.put(2)
    assert (queue.take(stop=stop), queue.take(0).attempts) == (None, 1)


def test_job_with_an_id_is_queued_once_and_can_be_cancelled_unless_it_runs(client, name):
    queue = client.queue(name)
    ids = [queue.put("runs", id="a"), queue.put("again", id="a"), queue.put("waits"), queue.put("later", 600)]
    job = queue.take(0)
    assert (job.id, job.value, ids[:2]) == ("a", "runs", ["a", "a"])
    assert [queue.cancel(id) for id in (*ids, ids[-1])] == [False, False, True, True, False]
    job.ack()
    assert client.keys(name) == []


@pytest.mark.parametrize("id", ["", "x" * 1025, "a/.jobs/b", ".failed"])
def test_id_that_could_be_mistaken_is_refused(client, name, id):
    with pytest.raises(WrongValue, match=r"\bid\b"):
        client.queue(name).put("job", id=id)


def test_job_is_put_with_its_transaction_or_not_at_all(client, name):
    queue, order = client.queue(name), f"{name}-order"
    for value in ("first", "second"):
        client.transaction(when=Absent(order), then=[Put(order, value), queue.putting(value), queue.putting(0, 600)])
    assert (queue.stats().waiting, queue.stats().delayed, queue.take(0).value) == (1, 1, "first")


def test_worker_that_shuts_down_returns_its_job_without_using_an_attempt(client, name):
    queue = client.queue(name, max_attempts=1)
    queue.put("job")
    queue.take(0).release(count_attempt=False)
    assert (queue.take(0).attempts, dict(queue.failed)) == (1, {})


@slow_test
async def test_large_jobs_that_are_returned_at_once_get_separate_log_entries(addresses, name, tmp_path):
    async with AsyncClient(addresses) as client:
        queue = client.queue(name, ttl=60, max_attempts=1)
        await asyncio.gather(*(queue.put("x" * 70_000) for _ in range(20)))
        jobs = [await queue.take(0) for _ in range(20)]
        before = await client.backup(tmp_path)
        await asyncio.gather(*(job.release(count_attempt=at < 5) for at, job in enumerate(jobs)))
        assert (await client.backup(tmp_path)).last_index >= before.last_index + 20
        assert replace(await queue.stats(), oldest_age=0) == QueueStats(waiting=15, failed=5)


def test_stats_count_each_state_and_clear_spares_running_and_failed_jobs(client, name):
    queue = client.queue(name, max_attempts=1)
    assert queue.stats() == QueueStats()
    for delay in [0] * 5 + [600] * 2:
        queue.put("job", delay)
    queue.take(0).release()
    with queue.take(0):
        assert replace(client.queues()[name.encode()], oldest_age=0) == QueueStats(
            waiting=3, running=1, delayed=2, failed=1
        )
        assert (queue.clear(), queue.stats()) == (5, QueueStats(running=1, failed=1))


def test_failed_job_that_cannot_be_decoded_does_not_hide_the_others(client, name):
    queue = client.queue(name, max_attempts=1)
    client.queue(name, "text").put("{", id="bad")
    queue.put([1], id="good")
    for _ in range(2):
        queue.take(0).release()
    assert dict(queue.failed) == {"bad": b"{", "good": [1]}


def test_user_needs_the_rights_to_the_keys_of_a_queue_and_sees_no_other_queue(tmp_path):
    with Cluster(tmp_path, 1, {"BCRYPT_COST": 4}, is_forked=True) as nodes:
        nodes.start()
        with nodes.client(timeout=30) as client:
            users = client.users
            client.queue("other").put("secret")
            users.add("root", "r"), users.add("ann", "a"), users.add_role("role"), users.grant("ann", "role")
            users.allow("role", "readwrite", prefix="own/")
            users.enable()
        with Client(nodes.addresses, 30, user="ann", password="a") as ann:
            own, other = ann.queue("own"), ann.queue("other")
            own.put("first"), own.put("second")
            with own.take(30):
                for lock in ann.lock("own"), ann.semaphore("own", 2):
                    with lock:
                        assert [*ann.queues()] == [b"own"]
            for call in (lambda: other.put(1), lambda: other.take(0), other.stats, ann.lock("other").acquire):
                with pytest.raises(NotApplied) as refusal:
                    call()
                assert refusal.value.code == "PERMISSION_DENIED"


def test_failed_job_can_be_retried_at_a_full_quota(client, name):
    client.set(name + "/.failed/id", "x" * 2000)
    client.set_quota(name + "/", "1 KiB")
    queue = client.queue(name, "text")
    assert (queue.retry("id"), queue.count(), len(queue.failed)) == (True, 1, 0)
    client.set_quota(name + "/", None)


def test_second_failure_of_an_id_does_not_replace_the_first(client, name):
    queue = client.queue(name, max_attempts=1)
    for value in ("first", "second"):
        queue.put(value, id="same")
        queue.take(0).release()
    assert (queue.failed["same"], sorted(queue.failed.values())) == ("first", ["first", "second"])


def test_failed_job_whose_id_is_not_utf8_can_be_retried_and_cancelled(client, name):
    queue = client.queue(name)
    client.set(name.encode() + b"/.failed/\xff", "1")
    [id] = queue.failed
    assert (queue.retry(id), queue.cancel(id), client.keys(name)) == (True, True, [])


@pytest.mark.parametrize("suffix", ["/.failed", "/.failed/b"])
def test_failed_jobs_exclude_the_keys_of_a_nested_queue(client, name, suffix):
    outer, nested = client.queue(name, max_attempts=1), client.queue(name + suffix, max_attempts=1)
    own, changed = {"a": 1, "c/" + "d" * 1022: 1}, SimpleQueue()
    with outer.failed.mirror(lambda id, _: changed.put(id)) as mirror:
        for queue, id in [(nested, "failed"), *((outer, id) for id in own)]:
            queue.put(1, id=id)
            queue.take(0).release()
        assert [changed.get(timeout=30) for _ in own] == [*own]
        assert [*mirror] == [*own]
    nested.put("held")
    foreign = f"{suffix}/.jobs/{nested.put('waiting')}".removeprefix("/.failed/")
    assert not outer.retry(foreign)
    with pytest.raises(WrongValue, match="does not belong"):
        del outer.failed[foreign]
    with nested.take(0):
        assert ([*outer.failed], dict(outer.failed.items())) == ([*own], own)
        outer.failed.clear()
        assert outer.stats() == QueueStats()
        assert replace(nested.stats(), oldest_age=0) == QueueStats(waiting=1, running=1, failed=1)


async def test_asyncio_discards_only_the_failed_jobs_of_its_own_queue(addresses, name):
    async with AsyncClient(addresses) as client:
        outer, nested = client.queue(name, max_attempts=1), client.queue(name + "/.failed")
        await nested.put("waiting")
        await outer.put("failing")
        await (await outer.take(0)).release()
        assert [*await outer.failed.values()] == ["failing"]
        await outer.failed.clear()
        assert await outer.stats() == QueueStats()
        assert await nested.count() == 1


def test_jobs_of_one_transaction_keep_their_order(client, name):
    queue = client.queue(name)
    client.transaction(then=[queue.putting(number) for number in range(12)])
    assert [queue.take(0).value for _ in range(12)] == [*range(12)]


def test_delayed_job_that_a_transaction_puts_again_leaves_no_lease(client, name):
    job = client.queue(name).putting("job", 600, id="once")
    client.transaction(then=job)
    before = leases(client)
    client.transaction(then=job)
    assert leases(client) <= before
    assert client.queue(name).stats().delayed == 1


def test_job_stays_held_if_its_delay_is_too_long(client, name):
    queue = client.queue(name)
    queue.put("job")
    job = queue.take()
    with pytest.raises(WrongValue, match="delay must be at most"):
        job.release(delay=9_999_999_999)
    assert queue.take(0) is None
    job.ack()
    assert queue.count() == 0


def test_job_whose_release_is_refused_is_free_before_its_lease_would_end(client, name, monkeypatch):
    monkeypatch.setattr("raftkv.client.coordination.queues.jobs.checked_delay", int)
    queue = client.queue(name, ttl=600)
    queue.put("job")
    queue.take().release(delay=1e12)
    assert queue.take(30).attempts == 2


def test_free_lock_is_taken_without_waiting_after_the_unused_lease_of_a_job_was_revoked(client, name):
    queue = client.queue(name)
    id = queue.put("job")
    with queue.take():
        lease = client.entry(f"{name}/.taken/{id}").lease
    call_lease(client, "LeaseRevoke", ID=lease)
    assert client.lock(f"{name}-lock").acquire(blocking=False)


async def test_wait_that_is_sent_again_on_a_new_stream_leaves_no_waiter_at_the_leader(addresses, name, monkeypatch):
    """Such a waiter would get the next job offered, while the workers behind it are idle."""
    async with AsyncClient(addresses, 30) as client:
        driver, queue, woken, expect = client._driver, client.queue(name), [], client._store.expect

        def end_stream_before_the_call(wake):
            monkeypatch.undo()
            token, wakeups = expect(wake)
            driver.waits.pop(token)(0)
            return token, wakeups

        assert await queue.take(0) is None
        monkeypatch.setattr(client._store, "expect", end_stream_before_the_call)
        assert await queue.take(0.2) is None
        monkeypatch.setattr(driver, "_wake", lambda *arguments: woken.append(arguments))
        await queue.stats()
        await queue.put(1)
        assert ((await queue.stats()).waiting, woken) == (1, [])


@slow_test
def test_small_limit_on_values_does_not_refuse_locks_and_workers(tmp_path):
    with Cluster(tmp_path, 1, is_forked=True, settings={"MAX_VALUE_BYTES": 32}) as cluster:
        cluster.start()
        with cluster.client(timeout=30) as client, client.lock("lock"):
            client.queue("queue").put("job")
            with client.queue("queue").take() as job:
                assert job.value == "job"
