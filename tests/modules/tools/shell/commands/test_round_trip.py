"""Each kind of stored object behaves the same after EXPORT and IMPORT, for every way to export and to import."""

import json
import threading
import time
from contextlib import suppress
from datetime import datetime
from types import SimpleNamespace

import pytest

from raftkv import Delete, NotHeld, QueueStats
from raftkv.tools.shell.main import main
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import Cluster, wait_until
from tests.support.programs import run_main


@pytest.fixture(params=["plain", "history", "backup", "history of a backup"])
def export(request, run, client, tmp_path):
    """Returns a function that exports app/, and deletes it."""

    def export_and_delete():
        plain = run("EXPORT", "app/")
        client.backup(tmp_path / "before")
        revision = client.transaction(then=Delete(prefix="app/")).revision - 1
        client.backup(tmp_path / "after")
        sources = {
            "history": ["--revision", revision],
            "backup": ["--backup", tmp_path / "before"],
            "history of a backup": ["--backup", tmp_path / "after", "--revision", revision],
        }
        done = run("EXPORT", "app/", "--jobs", *sources[request.param]) if request.param in sources else plain
        assert done.status == 0, done
        return done.out

    return export_and_delete


@pytest.fixture(params=["overwrite", "missing"])
def import_(request, run):
    def import_lines(lines):
        done = run("IMPORT", *(["--missing"] if request.param == "missing" else []), stdin=lines)
        assert done.status == 0, done
        return done.out.decode()

    return import_lines


def test_import_among_the_commands_of_standard_input_reads_all_further_lines(run, client):
    lines = lines_of(*({"key": f"app/{number}", "value": "v"} for number in range(1000)))
    done = run(stdin=b"SET first 1\nIMPORT\n" + lines)
    assert (done.status, done.out, len(client.keys("app/"))) == (0, b"OK\nOK: 1000 keys\n", 1000)


def later(monkeypatch, seconds):
    monkeypatch.setattr(
        "raftkv.tools.shell.commands.importing.time", SimpleNamespace(time=lambda: time.time() + seconds)
    )


def lines_of(*objects):
    return "\n".join(map(json.dumps, objects)).encode()


def drain(queue):
    ids = []
    while job := queue.take(0):
        ids.append(job.id)
        job.ack()
    return ids


def fail(queue, id):
    stop = threading.Event()

    def handle(job):
        stop.set()
        raise KeyError(id)

    queue.put(id, id=id)
    queue.work(handle, stop=stop)


def store_each_kind(client):
    client.set("app/plain", b"\xff")
    client.set("app/timed", "", ttl=5500)
    client.incr("app/counter", 5, ttl=6500)
    client.view("app/view/")["ann"] = {"age": 7}
    client.run_once("app/once", lambda: None)
    stop = threading.Event()
    client.every("app/schedule", 7500, stop.set, stop=stop)
    queue = client.queue("app/queue", max_attempts=1)
    for id in "failed/z", "failed/a":
        fail(queue, id)
    for id, options in {
        "z": {},
        "delayed": {"delay": 8500, "priority": 9},
        "last": {"priority": -1},
        "expiring": {"expires": 9500, "priority": 3},
        "a": {},
        "urgent": {"priority": 5},
    }.items():
        queue.put(id, id=id, **options)
    client.transaction(then=[queue.putting(id, id=id) for id in ("n", "m")])
    client.transaction(then=queue.putting("", id="delayed too", delay=3500))


def behaviour(client, say):
    """What programs and operators observe. This changes the objects."""
    queue = client.queue("app/queue", max_attempts=1)
    timed = "timed", "counter", "queue/.jobs/expiring", "queue/.taken/delayed"
    seen = {
        "values": (client.get("app/plain"), dict(client.view("app/view/")), client.incr("app/counter")),
        "thousands of seconds left": [client.ttl(f"app/{key}") // 1000 for key in timed],
        "runs again": client.run_once("app/once", lambda: None),
        "schedules": [(each.state, each.last_run, each.next_due) for each in client.schedules("app/")],
        "failed": say("FAILED app/queue"),
        "failures": [queue.failure(id).message for id in queue.failed],
        "order": drain(queue),
        "delayed": queue.stats().delayed,
    }
    client.transaction(then=[Delete("app/queue/.taken/delayed"), Delete("app/queue/.taken/delayed too")])
    queue.put("", id="new", priority=8)
    say("RETRY app/queue --all")
    return seen | {"order after the delays": drain(queue)}


@slow_variants
def test_each_kind_of_object_behaves_as_before(client, say, export, import_):
    store_each_kind(client)
    schedules = [(each.state, each.last_run, each.next_due) for each in client.schedules("app/")]
    import_(export())
    after = behaviour(client, say)
    client.transaction(then=Delete(prefix="app/"))
    store_each_kind(client)
    assert after == behaviour(client, say) | {"schedules": schedules}
    assert after["order"] == ["urgent", "expiring", "z", "a", "m", "n", "last"]
    assert after["order after the delays"] == ["delayed", "new", "delayed too", "failed/z", "failed/a"]


@pytest.mark.parametrize("export", ["plain", "backup"], indirect=True)
def test_markers_of_runs_keep_their_time_to_live(client, export, import_):
    """The history can't bring them back, since their leases have ended with them."""
    stop = threading.Event()
    client.every("app/schedule", 7500, stop.set, stop=stop)
    client.run_once("app/once", lambda: None, keep=5500)
    import_(export())
    assert [client.ttl(key) // 1000 for key in ("app/schedule/tick", "app/once/done")] == [7, 5]


@slow_variants
def test_holds_of_the_old_cluster_end(client, export, import_):
    queue = client.queue("app/queue", ttl=1)
    queue.put("", id="running")
    job = queue.take()
    with suppress(NotHeld), client.lock("app/lock", ttl=600), client.semaphore("app/permits", 1, ttl=600):
        lines = export()
    import_(lines)
    assert job.id == queue.take(60).id
    for hold in client.lock("app/lock"), client.semaphore("app/permits", 1):
        assert hold.acquire(timeout=10)
        hold.release()


@slow_variants
def test_waiting_worker_gets_jobs_in_their_order_and_none_early(client, export, import_):
    queue = client.queue("app/queue")
    ids = [f"{number * 7919 % 300:03}" for number in range(300)]
    for number, id in enumerate(ids):
        queue.put("", id=id, delay=86400 * (number % 3 == 0), priority=number % 3)
    lines = export()
    taken = []
    stop = threading.Event()
    worker = threading.Thread(target=lambda: queue.work(lambda job: taken.append(job.id), stop=stop))
    worker.start()
    try:
        import_(lines)
        wait_until(lambda: queue.count() <= 100, "the due jobs have run")
    finally:
        stop.set()
        worker.join()
    assert taken == ids[2::3] + ids[1::3]
    assert queue.stats() == QueueStats(delayed=100)


@slow_variants
def test_time_since_the_export_counts(client, export, import_, monkeypatch):
    queue = client.queue("app/queue")
    client.set("app/short", "", ttl=1000)
    client.set("app/long", "", ttl=5000)
    queue.put("", id="expired", expires=1000, priority=1)
    queue.put("", id="due", delay=1000)
    queue.put("", id="delayed", delay=5000)
    lines = export()
    later(monkeypatch, 2000)
    summary = import_(lines)
    assert summary.startswith("OK: 4 keys; ")
    assert summary.endswith("; 4 had expired\n")
    assert (client.exists("app/short"), drain(queue)) == (False, ["due"])
    assert [client.ttl(key) for key in ("app/long", "app/queue/.taken/delayed")] == [pytest.approx(2900, abs=102)] * 2


@slow_variants
def test_deadline_is_in_utc_and_at_most_a_second_early(client, export):
    began = time.time()
    client.set("app/timed", "", ttl=5000)
    deadline = json.loads(export())["deadline"]
    assert deadline.endswith("Z")
    assert began + 4998.9 <= datetime.fromisoformat(deadline).timestamp() <= time.time() + 5000


def test_clock_that_is_behind_does_not_prolong_a_key(run, client, import_, monkeypatch):
    client.set("timed", "", ttl=5000)
    lines = run("EXPORT").out
    client.delete("timed")
    later(monkeypatch, -9000)
    import_(lines)
    assert 4400 < client.ttl("timed") <= 5000


def test_export_of_the_previous_release_is_imported(client, import_):
    """Its jobs precede their delays, and it has neither `created` nor `deadline`."""
    record = {"revision": 10**6, "time": 0, "process": "p", "attempts": 1, "exception": "KeyError", "message": "why"}
    lines = lines_of(
        {"key": "q/.failed/f", "value": "1"},
        *({"key": f"q/.jobs/{id}", "value": "1"} for id in ("z", "delayed", "a", "urgent")),
        {"key": "q/.taken/.failed/f", "value": json.dumps(record), "ttl": 5000},
        {"key": "q/.taken/.priority/urgent", "value": "5"},
        {"key": "q/.taken/delayed", "value": "", "ttl": 5000},
    )
    assert import_(lines).startswith("OK: 8 keys")
    queue = client.queue("q")
    assert (drain(queue), queue.stats().delayed, queue.failure("f").message) == (["urgent", "z", "a"], 1, "why")


def test_record_of_an_earlier_job_is_not_given_to_a_failed_job(client, import_):
    record = {"revision": 10**6, "time": 0, "process": "p", "attempts": 1, "exception": "KeyError", "message": "why"}
    job = {"key": "q/.failed/f", "value": "1", "created": 10**6 + 1}
    import_(lines_of(job, {"key": "q/.taken/.failed/f", "value": json.dumps(record)}))
    assert client.queue("q").failure("f") is None


def test_repeated_import_costs_a_job_no_attempt(client, import_):
    for _ in range(3):
        import_(lines_of({"key": "q/.jobs/a", "value": "1"}))
    with client.queue("q", max_attempts=1).take(0) as job:
        assert job.attempts == 1


@pytest.mark.parametrize(("options", "value", "delayed"), [(["--missing"], b'"kept"', 0), ([], b"1", 1)])
def test_other_job_with_the_same_id_is_overwritten_unless_missing_is_given(run, client, options, value, delayed):
    client.queue("q").put("kept", id="a")
    lines = lines_of({"key": "q/.jobs/a", "value": "1"}, {"key": "q/.taken/a", "value": "", "ttl": 5000})
    assert run("IMPORT", *options, stdin=lines).status == 0
    assert (client.get("q/.jobs/a"), client.queue("q").stats().delayed) == (value, delayed)


def test_job_that_only_etcds_api_takes_keeps_its_place_and_its_delay(client, import_):
    large = json.dumps("v" * 1_400_000)
    values = {"z": "1", "large": large, "delayed": large, "a": "1"}
    jobs = [{"key": f"q/.jobs/{id}", "value": value} for id, value in values.items()]
    import_(lines_of(*jobs, {"key": "q/.taken/delayed", "value": "", "ttl": 5000}))
    queue = client.queue("q")
    assert (drain(queue), queue.stats().delayed) == (["z", "large", "a"], 1)


def test_import_of_jobs_that_fails_midway_can_be_completed(run, client):
    ids = [f"{number:02}" for number in range(20, 0, -1)]
    lines = lines_of(*({"key": f"q/.jobs/{id}", "value": json.dumps("v" * 1000)} for id in ids))
    client.set_quota("q/", "8KiB")
    try:
        assert b"of 20 keys are imported, and the import may be repeated" in run("IMPORT", stdin=lines).out
    finally:
        client.set_quota("q/", None)
    assert run("IMPORT", stdin=lines).out == b"OK: 20 keys\n"
    assert drain(client.queue("q")) == ids


def jobs_with_a_large_one(part):
    """The job y fits into no store of 100 KiB."""
    values = {"z": "1", "y": json.dumps("v" * 200_000), "x": "1"}
    return lines_of(*({"key": f"q/{part}/{id}", "value": value} for id, value in values.items()))


@pytest.mark.parametrize("part", [".jobs", ".failed"])
def test_job_that_a_quota_refuses_is_not_overtaken(run, client, part):
    lines = jobs_with_a_large_one(part)
    client.set_quota("q/", "100KiB")
    try:
        assert b"1 of 3 keys are imported" in run("IMPORT", stdin=lines).out
    finally:
        client.set_quota("q/", None)
    assert run("IMPORT", stdin=lines).status == 0
    entries = sorted(client.range(prefix=f"q/{part}/"), key=lambda entry: entry.created_revision)
    assert [entry.key[-1:] for entry in entries] == [b"z", b"y", b"x"]


@slow_test
def test_job_that_a_full_store_refuses_is_not_overtaken(tmp_path):
    with Cluster(tmp_path, 1, {"MAX_STATE_BYTES": 100 << 10}, is_forked=True) as node:
        node.start()
        assert run_main(main, *node.addresses, "IMPORT", stdin=jobs_with_a_large_one(".jobs")).status == 1
        with node.client() as client:
            assert drain(client.queue("q")) == ["z"]


def test_no_job_is_imported_after_an_ordinary_key_was_refused(run, client):
    values = {"q/.jobs/1": "1", "data/a": "", "data/large": "v" * 20_000, "data/b": ""}
    lines = lines_of(*({"key": key, "value": value} for key, value in values.items()))
    client.set_quota("data/", "8KiB")
    try:
        assert b"2 of 4 keys are imported" in run("IMPORT", stdin=lines).out
    finally:
        client.set_quota("data/", None)
    assert client.keys() == [b"data/a", b"data/b"]
