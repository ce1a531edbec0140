"""The commands QUEUES, ENQUEUE, CANCEL, FAILED, RETRY and DISCARD."""

import os
import re
import sys
import threading

import pytest

from raftkv import Entry, NotApplied, Put, QueueStats
from raftkv.client.coordination.queues import retrying
from raftkv.client.store import RemoteStore
from raftkv.testing import RaftCluster
from raftkv.tools.shell.commands import queues
from raftkv.tools.shell.main import main
from tests.support.processes import ROOT, wait_until
from tests.support.programs import run_main
from tests.support.terminal import Terminal


def with_failed(client, name, ids):
    """A queue whose jobs have failed in this order. The value of each is its id."""
    queue = client.queue(name, "text", ttl=600, max_attempts=1)
    for id in ids:
        queue.put(id, id=id)
        queue.take().release()
    return queue


@pytest.fixture
def mail(run, client):
    return with_failed(client, "mail", ["c", "a", "b"])


def test_queues_counts_the_jobs_in_each_state(say, values, client, mail):
    client.queue("later").put(1, delay=600)
    for value in "xyz":
        mail.put(value)
    with mail.take():
        wait_until(lambda: mail.stats().oldest_age >= 1, "the oldest job has waited for a second")
        later, line = say("QUEUES").splitlines()
        [[row]] = values("QUEUES mail")
    assert later == "later waiting 0 running 0 delayed 1 failed 0"
    assert re.fullmatch(r"mail waiting 2 running 1 delayed 0 failed 3 oldest [1-9]\d* s( longest hold \d+ s)?", line)
    assert row.pop("oldest_age") >= 1
    assert [job["held"] for job in row.pop("holds")] == [row.pop("longest_hold")]
    no_trouble = {"reserved": 0, "expired": 0, "retried": 0, "most_attempts": 0, "most_attempted": ""}
    assert not row.pop("is_paused")
    assert (row.pop("running_limit"), row.pop("rate_limit")) == (None, None)
    assert row == {"name": "mail", "waiting": 2, "running": 1, "delayed": 0, "failed": 3, **no_trouble}
    assert say("QUEUES none") == "none waiting 0 running 0 delayed 0 failed 0\n"


def test_enqueue_takes_the_options_of_put_and_cancel_removes_the_job(say, values, client):
    assert say("ENQUEUE mail 1 --priority -5 --id low") == "low\n"
    say("ENQUEUE mail 2 --expires 600 --id usual")
    late = say("ENQUEUE mail 3 --delay 600 --priority 5").strip()
    assert 0 < client.ttl("mail/.jobs/usual") <= 600
    with client.queue("mail").take() as job:
        assert job.value == 2
    assert [values(f"CANCEL mail {id}") for id in ("low", late, "usual")] == [[True], [True], [False]]
    assert client.keys("mail/") == []


def test_odd_names_and_ids_are_escaped_and_can_be_retried(say, client):
    with_failed(client, "a b", ["x\x1b[2J\ny"])
    client.put(b"a b/.failed/\xff", "")
    client.queue("two\nlines").put(1, delay=600)
    assert say("QUEUES").splitlines() == [
        "'a b' waiting 0 running 0 delayed 0 failed 2",
        r"two\nlines (escaped) waiting 0 running 0 delayed 1 failed 0",
    ]
    assert say("FAILED 'a b' --limit 1") == "x\\x1b[2J\\ny 'x\\x1b[2J\\ny' (escaped)\n"
    assert say("RETRY 'a b' --all") == "2\n"


def test_failed_lists_ids_and_values_up_to_a_limit(run, say, client, mail):
    assert say("FAILED mail", "FAILED mail --limit 1", "FAILED none") == "a a\nb b\nc c\na a\n"
    for future in [client.set_async(f"mail/.failed/{number}", "") for number in range(queues.FAILED_SHOWN)]:
        future.result()
    done = run("FAILED", "mail")
    assert (done.out.count(b"\n"), b"--limit" in done.errors) == (queues.FAILED_SHOWN, True)


def test_failed_and_retry_leave_out_a_nested_queue(say, client, mail):
    nested = client.queue("mail/.failed")
    for number in range(3):
        nested.put(number)
    assert say("FAILED mail --limit 2", "RETRY mail --all", "FAILED mail") == "a a\nb b\n3\n"
    assert nested.count() == 3


def test_failed_says_why_only_at_a_terminal(node, say, values, client, mail, tmp_path):
    def fail(job):
        stop.set()
        raise ValueError("two\nlines \x1b[2J")

    stop = threading.Event()
    mail.put("value", id="z")
    mail.work(fail, stop=stop)
    assert say("FAILED mail") == "a a\nb b\nc c\nz value\n"
    [jobs] = values("FAILED mail")
    assert [*jobs[-1]] == [*Entry._fields, "failure"]
    command = [sys.executable, str(ROOT / "client.py"), *node.addresses, "FAILED", "mail"]
    with Terminal(command, {}, str(tmp_path)) as terminal:
        assert terminal.wait() == 0
    *_, without_record, job, reason = terminal.shown.splitlines()
    assert (without_record, job) == ("  no record of its failure: see the workers' logs", "z value")
    assert re.match(r"  failed at \d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC in attempt 1 on ", reason)
    assert reason.endswith(rf", process {os.getpid()}: ValueError: two\nlines \x1b[2J")


def test_failed_marks_the_cut_in_a_long_reason(node, client, mail, tmp_path):
    mail.put("value", id="z")
    mail.take().fail("x" * 2000)
    command = [sys.executable, str(ROOT / "client.py"), *node.addresses, "FAILED", "mail"]
    with Terminal(command, {}, str(tmp_path)) as terminal:
        assert terminal.wait() == 0
    assert terminal.shown.splitlines()[-1].endswith("xx…")


def test_failed_retry_and_discard_work_without_access_to_the_records(monkeypatch):
    with RaftCluster(1, users={"ann": "secret"}) as cluster, cluster.client() as root:
        with_failed(root, "mail", "abc")
        root.users.add("bob", "secret")
        root.users.add_role("operator")
        for prefix in ("mail/.jobs/", "mail/.failed/"):
            root.users.allow("operator", "readwrite", prefix=prefix)
        root.users.grant("bob", "operator")
        monkeypatch.setattr(queues, "is_terminal", lambda _: True)
        lines = "RETRY mail a", "DISCARD mail b", "FAILED mail", "DISCARD mail --all"
        done = run_main(main, cluster.nodes[0].address, "--user", "bob", "--password", "secret", "-c", *lines)
        assert done.out == b"1\n1\nc c\n  the record of its failure can't be read (PERMISSION_DENIED)\n1\n"


@pytest.mark.parametrize("name", ["mai", "mial"])
def test_failed_suggests_a_queue_for_a_misspelt_name(run, say, client, mail, name):
    done = run("FAILED", name)
    assert (done.status, done.out) == (0, b"")
    assert done.errors.strip() == b"no queue with this name has jobs, but these have: mail"
    client.queue(name).put(1)
    assert say(f"FAILED {name}") == ""


@pytest.mark.parametrize("line", ["JOB mial a", "RETRY mial a", "RETRY mial --all", "DISCARD mial a", "CANCEL mial a"])
def test_command_that_finds_no_job_suggests_a_queue(run, mail, line):
    assert b"no queue with this name has jobs, but these have: mail" in run(*line.split()).errors


@pytest.mark.parametrize("command", ["JOB", "CANCEL", "RETRY", "DISCARD"])
def test_id_of_a_celery_task_gets_a_hint(run, mail, command):
    assert b"Celery task's id" in run(command, "mail", "b8486d2c-b1c7-4236-a04c-a010dfca3612").errors
    assert b"Celery" not in run(command, "mail", "none").errors


def test_job_says_why_it_has_failed_and_omits_unknown_attempts(say, client):
    queue = client.queue("q")
    queue.put(1, id="a")
    queue.take().fail("no such\naccount")
    queue.put(1, id="b")
    queue.take().release()
    queue.cancel("b", force=True)
    assert say("JOB q a") == "a failed attempts 1, reason: no such\\naccount\n"
    assert say("JOB q b") == "b failed\n"


def test_resume_suggests_a_queue_for_a_misspelt_name(run, mail):
    mail.pause()
    done = run("RESUME", "mial")
    assert (done.out, done.errors.strip()) == (b"0\n", b"no queue with this name has jobs, but these have: mail")
    assert mail.resume()


def test_discard_deletes_failed_jobs_and_no_others(run, say, client, mail):
    mail.put("waits", id="waits")
    client.queue("mail/.failed").put(1, id="nested")
    assert say("DISCARD mail b none b waits .jobs/nested") == "1\n"
    assert [*mail.failed] == ["a", "c"]
    assert queues.preview_discard(client, b"mail", all=True) == "this deletes all failed jobs of the queue 'mail' (2)"
    assert say("DISCARD mail --all") == "2\n"
    assert client.keys() == [b"mail/.failed/.jobs/nested", b"mail/.jobs/waits"]
    done = run("DISCARD", "mail", "waits")
    assert (done.status, done.out) == (0, b"0\n")
    assert b"no such failed job" in done.errors


def test_retry_keeps_the_order_in_which_the_jobs_are_named(say, mail):
    assert say("RETRY mail b c b a") == "3\n"
    assert [mail.take(0).id for _ in range(3)] == ["b", "c", "a"]


def test_retry_puts_back_the_named_jobs(say, mail):
    assert say("RETRY mail b none a") == "2\n"
    assert ([*mail.failed], mail.count()) == (["c"], 2)


def test_retry_of_all_keeps_the_order_of_the_failures(say, mail, monkeypatch):
    monkeypatch.setattr(retrying, "_SCANNED_AT_ONCE", 2)
    monkeypatch.setattr(retrying, "_RETRIED_AT_ONCE", 2)
    assert say("RETRY mail --all") == "3\n"
    for id in "cab":
        with mail.take(0) as job:
            assert (job.id, job.value, job.attempts) == (id, id, 1)


@pytest.mark.parametrize(("jobs", "count"), [("b", 1), ("--all", 3)])
def test_repeated_retry_changes_nothing_and_explains_its_zero_on_stderr(run, say, mail, jobs, count):
    assert say(f"RETRY mail {jobs}") == f"{count}\n"
    done = run("RETRY", "mail", jobs)
    assert (done.status, done.out) == (0, b"0\n")
    assert b"no such failed job" in done.errors
    assert mail.count() == count


@pytest.mark.parametrize(
    "line",
    [
        *("RETRY mail", "RETRY mail a --all", "RETRY --all", "RETRY mail a --al", "QUEUES ''"),
        *("DISCARD mail", "DISCARD mail a --all", "DISCARD --all", "DISCARD mail a --al"),
    ],
)
def test_unclear_line_changes_nothing(refusal, mail, line):
    assert refusal(line).startswith("ERROR INVALID_ARGUMENT")
    assert len(mail.failed) == 3


def test_retry_of_all_moves_many_jobs_in_one_transaction(say, client):
    ids = [f"{number:03}" for number in range(100)]
    client.transaction(then=[Put(f"many/.failed/{id}", id) for id in ids])
    client.set("many/.jobs/050", "put again")
    before = client.transaction().revision
    assert say("RETRY many --all") == "99\n"
    assert client.transaction().revision - before == 3 + 31  # the group of job 050 is retried one by one
    queue = client.queue("many", "text")
    assert (dict(queue.failed), queue.count()) == ({"050": "050"}, 100)
    assert client.get("many/.jobs/099") == b"099"


def test_retry_that_fails_midway_says_how_far_it_got(refusal, mail, monkeypatch):
    transact = RemoteStore.transact

    async def fail_for_b(store, request, *arguments):
        if any(each.request_put.key == b"mail/.jobs/b" for each in request.success):
            raise NotApplied._because("the store is full", "nothing was done", "RESOURCE_EXHAUSTED")
        return await transact(store, request, *arguments)

    monkeypatch.setattr(RemoteStore, "transact", fail_for_b)
    line = refusal("RETRY mail --all")
    assert ("at least 2 of 3 jobs are back" in line, "nothing was done" in line) == (True, False)


def test_user_sees_and_retries_only_what_its_rights_allow():
    with RaftCluster(1, users={"ann": "secret"}) as cluster, cluster.client() as root:
        for name in ("hidden", "seen", "work", "work2"):
            with_failed(root, name, ["a"])
        root.queue("work").put(1, delay=600)
        root.users.add("bob", "secret")
        root.users.add_role("some")
        for prefix in ("seen/", "work/.jobs/", "work/.taken/", "work2/.jobs/", "work2/.taken/"):
            root.users.allow("some", "read", prefix=prefix)
        root.users.grant("bob", "some")
        lines = "QUEUES", "QUEUES hidden", "FAILED work", "RETRY seen a", "RETRY hidden --all"
        done = run_main(main, cluster.nodes[0].address, "--user", "bob:secret", "--keep-going", "-c", *lines)
        seen, work, *refusals = done.out.decode().splitlines()
        assert seen == "seen waiting 0 running 0 delayed 0 failed 1"
        assert work == "work waiting 0 running 0 delayed 1 failed 0"
        assert [line.partition(":")[0] for line in refusals] == ["ERROR PERMISSION_DENIED"] * 4
        assert root.queue("seen").stats() == QueueStats(failed=1)
