"""The commands JOBS, JOB, PAUSE and RESUME, and what the others do with orders, pauses, limits and results."""

import json
import threading

import pytest

from raftkv import QueueStats


def drain(queue):
    """Take all free jobs and acknowledge them, until none is left. Returns the ids of each round."""
    rounds = []
    while jobs := [*iter(lambda: queue.take(timeout=0), None)]:
        rounds.append([job.id for job in jobs])
        for job in jobs:
            job.ack()
    return rounds


def test_pause_shows_in_queues_even_without_jobs(run):
    assert run("pause", "q").out == b"1\n"
    assert run("queues").out == b"q waiting 0 running 0 delayed 0 failed 0 paused\n"
    assert [run("resume", "q").out for _ in range(2)] == [b"1\n", b"0\n"]
    assert run("queues").out == b""


def test_limits_show_in_queues_and_the_statistics_until_they_are_removed(run, client):
    assert run("limit", "q", "--running", "4", "--per-second", "0.5").out == b"OK\n"
    assert run("queues").out == b"q waiting 0 running 0 delayed 0 failed 0 limit 4 running limit 0.5 per second\n"
    assert client.queues() == {b"q": QueueStats(running_limit=4, rate_limit=0.5)}
    assert b"has removed the limit --running 4" in run("limit", "q", "--per-second", "50").errors
    [row] = json.loads(run("--json", "queues", "q").out)["value"]
    assert (row["running_limit"], row["rate_limit"]) == (None, 50)
    assert run("limit", "q", "--none").out == b"OK\n"
    assert run("queues").out == b""


@pytest.mark.parametrize(
    "options", ["", "--none --running 1", "--running 0", "--per-second 0", "--per-second nan", "--per-second fast"]
)
def test_limit_with_wrong_options_changes_nothing(run, client, options):
    client.queue("q").set_limits(running=4)
    assert run("limit", "q", *options.split()).status != 0
    assert client.queue("q").stats() == QueueStats(running_limit=4)


def test_jobs_lists_the_first_jobs_with_their_states(run, client):
    queue = client.queue("q")
    queue.put(1, id="a", ordering_key="an\x1bna")
    queue.put(1, id="b", ordering_key="an\x1bna")
    queue.put(1, 600, id="c")
    with queue.take():
        queue.put(1, id="d")
        queue.put(1, id="e", priority=1)
        lines = run("jobs", "q").out.decode().splitlines()
        listed = json.loads(run("--json", "jobs", "q", "--limit", "1").out)["value"]
    assert [line.split()[:2] for line in lines] == [
        *(["a", "running"], ["e", "waiting"], ["d", "waiting"], ["c", "delayed"], ["b", "waiting"])
    ]
    assert ("held by" in lines[0], "due at" in lines[3], "\x1b" in lines[4]) == (True, True, False)
    assert lines[4].endswith("behind an earlier job")
    assert [(job["id"], job["state"], job["attempts"]) for job in listed] == [("a", "running", 1)]


def test_failed_has_the_failure_as_json(run, client):
    client.queue("q").put(1, id="a")
    client.queue("q").take().fail("no such account")
    assert run("failed", "q").out == b"a 1\n"
    [job] = json.loads(run("--json", "failed", "q").out)["value"]
    assert (job["key"], job["failure"]["message"], job["failure"]["attempts"]) == ("a", "no such account", 1)


@pytest.mark.parametrize("source", ["cluster", "backup"])
def test_export_and_backup_keep_orders_and_pauses(run, client, tmp_path, source):
    queue = client.queue("q")
    client.transaction(then=[queue.putting(1, id=id, ordering_key="anna", priority=ord(id)) for id in "fzxy"])
    queue.put(1, id="a", ordering_key="anna", priority=200)
    queue.put(1, id="b")
    assert run("cancel", "q", "f", "--force").out == b"1\n"
    queue.pause()
    if source == "backup":
        client.backup(tmp_path / "backup")
    exported = run("export", *(["--backup", tmp_path / "backup", "--jobs"] if source == "backup" else [])).out
    client.delete_prefix(all=True)
    for _ in range(2):
        assert run("import", stdin=exported).out == b"OK: %d keys\n" % len(exported.splitlines())
    assert (drain(queue), queue.resume()) == ([], True)
    assert run("retry", "q", "--all").out == b"1\n"
    assert drain(queue) == [["z", "b"], ["x"], ["y"], ["a"], ["f"]]
    assert not client.keys("q/")


@pytest.mark.parametrize("source", ["cluster", "backup"])
def test_export_and_backup_keep_limits(run, client, tmp_path, source):
    queue = client.queue("q")
    for id in "abc":
        queue.put(1, id=id)
    queue.set_limits(running=2, per_second=1000)
    if source == "backup":
        client.backup(tmp_path / "backup")
    exported = run("export", *(["--backup", tmp_path / "backup", "--jobs"] if source == "backup" else [])).out
    client.delete_prefix(all=True)
    assert run("import", stdin=exported).out == b"OK: 4 keys\n"
    assert drain(queue) == [["a", "b"], ["c"]]
    queue.set_limits(running=1)
    assert run("import", "--missing", stdin=exported).out == b"OK: 3 keys; 1 existed already\n"
    assert drain(queue) == [["a"], ["b"], ["c"]]


@pytest.mark.parametrize("source", ["cluster", "backup"])
def test_job_shows_the_results_that_an_export_or_a_backup_has_kept(run, client, tmp_path, source):
    queue = client.queue("q", keep=3600)
    for id, result in ("a", {"sum": 3}), ("b", {1}), ("again", 1):
        queue.put(1, id=id)
        stop = threading.Event()
        queue.work(lambda _, stop=stop, result=result: stop.set() or result, stop=stop)
    queue.put(2, id="again")
    if source == "backup":
        client.backup(tmp_path / "backup")
    exported = run("export", *(["--backup", tmp_path / "backup", "--jobs"] if source == "backup" else [])).out
    client.delete_prefix(all=True)
    assert run("job", "q", "a").out == b"(nil)\n"
    run("import", stdin=exported)
    assert run("job", "q", "a").out == b'a done attempts 1, result {"sum":3}\n'
    assert json.loads(run("--json", "job", "q", "a").out)["value"]["result"] == '{"sum":3}'
    assert run("job", "q", "b").out.startswith(b"b done attempts 1, no result: the value can't be encoded")
    assert run("job", "q", "again").out == b"again waiting attempts 0\n"
    assert queue.cancel("again")
    assert queue.job("again") is None
    assert [client.ttl(key) > 3500 for key in client.keys("q/")] == [True, True]
