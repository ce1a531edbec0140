"""The commands CANCEL --force, RELEASE and ALARM, and the lines with which DOCTOR recommends them."""

import os
import subprocess

import pytest

from raftkv import Client, NotApplied, NotHeld
from raftkv.client.coordination.queues import forced_cancellation
from raftkv.client.internal import call_leader
from raftkv.tools.doctor.remedies import with_command
from raftkv.tools.shell.main import main
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.processes import wait_until
from tests.support.programs import run_main

TASK_ID = "a" * 32
MESSAGE = {"properties": {"delivery_info": {}}}


def test_cancelled_job_survives_a_late_acknowledgement_and_can_be_retried(say, run, client):
    queue = client.queue("mail", ttl=600)
    queue.put("text", id="a", priority=5)
    job = queue.take()
    assert b"CANCEL --force" in run("cancel", "mail", "a").errors
    swapped = run("cancel", "a", "mail", "--force")
    assert (swapped.status, swapped.out) == (0, b"0\n")
    assert b"the queue 'a' has no waiting or running job 'mail'" in swapped.errors
    assert say("CANCEL mail a --force") == "1\n"
    twice = run("cancel", "mail", "a", "--force")
    assert (twice.status, twice.out, twice.errors) == (0, b"0\n", b"this job is already among the failed jobs\n")
    assert client.keys("mail/") == [b"mail/.failed/a"]
    assert say("RETRY mail a") == "1\n"
    with pytest.raises(NotHeld):
        job.ack()
    with queue.take() as again:
        assert (again.value, again.attempts) == ("text", 1)


def test_cancel_overwrites_no_failed_job(run, client):
    queue = client.queue("mail")
    for value in 1, 2:
        queue.put(value, delay=600, id="a")
        done = run("cancel", "mail", "a", "--force")
    assert dict(queue.failed) == {"a": 1, done.errors.split()[-1].decode(): 2}


@pytest.mark.parametrize(
    ("name", "value", "follows"), [("c/queues/q", MESSAGE, 1), ("c/queues/q", "other", 0), ("mail", MESSAGE, 0)]
)
def test_cancel_follows_a_moved_id_only_for_celery(values, client, name, value, follows):
    client.queue(name).put(value, id=f"{TASK_ID}+8")
    assert values(f"CANCEL {name} {TASK_ID}+4 --force", f"RETRY {name} {TASK_ID}+4") == [follows, follows]
    assert client.exists(f"{name}/.jobs/{TASK_ID}") == follows


def test_cancel_succeeds_although_the_job_is_taken_and_moved_meanwhile(values, client, monkeypatch):
    async def find_and_interfere(*arguments):
        found = await find(*arguments)
        if queue.cancel(TASK_ID):
            queue.put(MESSAGE, id=f"{TASK_ID}+2")
        queue.take().release()
        return found

    queue, find = client.queue("c/queues/q"), forced_cancellation._find_job
    queue.put(MESSAGE, id=TASK_ID)
    monkeypatch.setattr(forced_cancellation, "_find_job", find_and_interfere)
    assert values(f"CANCEL c/queues/q {TASK_ID} --force") == [1]
    assert client.keys("c/") == [f"c/queues/q/.failed/{TASK_ID}".encode()]


def test_cancel_moves_the_largest_job_in_a_full_quota(say, client):
    for id in "abcdefgh":
        client.queue("full/q", "text").put("x" * (1 << 20), id=id)
    say("QUOTA full/ 8MiB")
    assert say("CANCEL full/q a --force", "QUOTA full/ none") == "1\nOK\n"


def test_release_spares_a_later_hold_of_the_same_job(values, client):
    def displayed():
        return "RELEASE mail a --lease {lease} --token {token}".format(**values("QUEUES mail")[0][0]["holds"][0])

    queue = client.queue("mail", ttl=600)
    queue.put(1, id="a")
    first = queue.take()
    outdated = displayed()
    first.release()
    second = queue.take()
    assert values(outdated, f"RELEASE mail a --lease 1 --token {second.token}", displayed()) == [0, 0, 1]
    wait_until(second.lost.is_set, "the holder learns of its loss")
    assert queue.stats().waiting == 1


def test_release_ends_one_lock_of_a_lease_and_warns(run, values, client):
    with client.lease(600) as lease:
        for name in "ab":
            client.put(f"{name}/{lease.id:x}", "", lease=lease)
        [[row]] = values("LOCKS a")
        done = run("release", "a", "--lease", row["lease"], "--token", str(row["token"]))
        assert b"may still be running" in done.errors
        assert client.keys() == [b"b/%x" % lease.id]
    assert row.keys() >= {"is_at_least", "is_lasting"}


def test_incomplete_commands_say_what_they_need(refusal):
    assert "--lease and the --token" in refusal("RELEASE a --token 5")
    assert "ALARM LIST or ALARM DISARM" in refusal("ALARM")


def test_alarms_are_listed_and_disarmed(say, client):
    for member, kind in (0, rpc.CORRUPT), (1, rpc.NOSPACE):
        request = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=member, alarm=kind)
        call_leader(client, "/etcdserverpb.Maintenance/Alarm", request)
    with pytest.raises(NotApplied):
        client.queue("mail").put(1)
    assert say("ALARM LIST", "ALARM DISARM", "alarm list") == "CORRUPT\nNOSPACE member 1\n2\n"
    assert client.queue("mail").put(1, id="a") == "a"


@pytest.mark.parametrize("name", [b"--help", b"--", b"-c", b"it's $HOME `x` *;", b"a\n1\x1b'\xff", b"get", b"=a"])
def test_pasted_command_names_exactly_the_job(run, client, name):
    client.set(name + b"/.jobs/" + name, "1")
    _, line = with_command("Run", client, "cancel --force", name, name).splitlines()
    assert line.isprintable()
    words = subprocess.check_output(["bash", "-c", f"printf '%s\\0' {line}"]).split(b"\0")[1:-1]
    assert run_main(main, *map(os.fsdecode, words)).out == b"1\n"
    assert client.keys() == [name + b"/.failed/" + name]


@pytest.mark.parametrize("options", ["--ssh", "--ssh-user deploy"])
def test_pasted_command_takes_the_same_route_as_doctor(run, client, monkeypatch, options):
    """A loopback address needs no tunnel, so this starts no ssh."""
    monkeypatch.setattr("raftkv.tools.doctor.application_checks._LONG_MS", 0)
    monkeypatch.setattr("raftkv.tools.doctor.view.PAUSE_S", 0)
    with client.lock("report"):
        assert f" {options} release --lease ".encode() in run("doctor", *options.split()).out
        assert b"--ssh" not in run("doctor").out


def test_pasted_command_has_the_user_but_no_password(node):
    with Client(f"raftkv://ann:secret@{node.addresses[0]}") as client:
        assert (
            with_command("Run", client, "alarm list") == f"Run:\n    raftkv {node.addresses[0]} --user ann alarm list"
        )
