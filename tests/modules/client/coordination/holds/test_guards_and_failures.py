"""The writes in a lock's block, across pauses, outages, restores, forks and changes of rights."""

import os
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from raftkv import Client, NotApplied, NotHeld, OutcomeUnknown
from raftkv.client.guards import Guard
from tests.modules.client.coordination.holds.test_outages import lone, restore  # noqa: F401
from tests.modules.client.timeouts import timeout_of
from tests.support.application import application
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, run

pytestmark = slow_test

HOLDER = """import sys
from raftkv import Client
with Client(sys.argv[1:]) as client, client.lock("account", ttl=2):
    balance = int(client.get("balance"))
    print("read", flush=True)
    input()
    client.set("balance", str(balance + 1))
"""
FORKING = """import os, sys
from raftkv import Client
with Client(sys.argv[1:]) as client, client.lock("forking"):
    if not (child := os.fork()):
        client.set("forked", "child")
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
"""


def test_paused_holder_does_not_overwrite_the_next_one(client, addresses):
    client.set("balance", "0")
    pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", HOLDER, *addresses], cwd=ROOT, text=True, **pipes) as holder:
        assert holder.stdout.readline() == "read\n"
        holder.send_signal(signal.SIGSTOP)
        try:
            with client.lock("account"):
                client.incr("balance", 100)
        finally:
            holder.send_signal(signal.SIGCONT)
        error = holder.communicate("\n", timeout=60)[1]
    assert "NotHeld: lost: the lock that guards this write" in error
    assert client.get("balance") == b"100"


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_writes_of_a_forked_child_do_not_depend_on_the_lock_of_its_parent(client, addresses):
    assert run([sys.executable, "-c", FORKING, *addresses], ROOT, 60).status == 0
    assert client.get("forked") == b"child"


def test_writes_stay_guarded_across_a_restart(lone, monkeypatch):  # noqa: F811
    monkeypatch.setattr(Guard, "is_invalid", lambda _: False)
    with lone.client(60) as client, lone.client(60) as other, suppress(NotHeld), client.lock("lock", 600) as lock:
        client.set("key", "held")
        other.delete(lock.compare().key)
        lone.nodes[0].kill()
        late = client.set_async("key", "late")
        lone.nodes[0].start()
        assert isinstance(late.exception(60), NotHeld)
        assert other.get("key") == b"held"


def test_write_in_doubt_stays_unknown_and_later_ones_are_refused_at_once(lone):  # noqa: F811
    [node] = lone.nodes
    with lone.client(60) as client, suppress(NotHeld), client.lock("lock", 2) as lock:
        client.set("key", "first")
        node.pause()
        sent = client.set_async("key", "second")
        assert lock.lost.wait(60)
        node.kill()
        with pytest.raises(NotHeld):
            client.set("key", "third")
        node.start()
        assert isinstance(sent.exception(60), OutcomeUnknown)


def test_block_writes_nothing_to_a_restored_cluster_that_has_its_ticket(lone, tmp_path):  # noqa: F811
    with lone.client(timeout=2) as client:
        with suppress(NotHeld), client.lock("lock", 600) as lock:
            with timeout_of(client):
                client.backup(tmp_path / "backup")
            restore(lone.nodes[0], tmp_path / "backup")
            assert client.lock("other").acquire()  # it waits, and so follows the restored cluster
            assert client.exists(lock.compare().key)
            with pytest.raises(NotHeld):
                client.set("key", "late")
        assert client.get("key") is None


def test_guarded_write_needs_the_right_to_read_its_lock(tmp_path):
    with application(tmp_path) as shop, Client(profile=shop.profile, timeout=60) as client:
        users = shop.root.users
        users.add_role("locker")
        users.allow("locker", "readwrite", prefix="locks/")
        users.grant("shop", "locker")
        with suppress(NotApplied), client.lock("locks/a", 600):
            client.set("shop/key", "held")
            users.revoke("shop", "locker")
            with pytest.raises(NotApplied, match=r"permission denied.*locks/a"):
                client.set("shop/key", "denied")
        assert client.get("shop/key") == b"held"
