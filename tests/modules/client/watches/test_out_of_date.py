"""A watch or a mirror is current, or says that it is not."""

import asyncio
import shutil
import subprocess
import sys

import pytest

from raftkv import AsyncClient, Client, NotApplied
from raftkv.client.pipeline import driver
from raftkv.client.watches import hub
from tests.modules.client.coordination.holds.test_outages import restore
from tests.modules.client.timeouts import timeout_of, times_out
from tests.modules.client.watches.compaction import compact
from tests.support.long_tests import slow_test
from tests.support.processes import ROOT, Cluster, wait_until


@pytest.fixture
def lone(tmp_path, monkeypatch):
    monkeypatch.setattr(hub, "_CHECK_S", 0.1)
    with Cluster(tmp_path, 1, is_forked=True) as cluster:
        cluster.start()
        cluster.leader()
        yield cluster


def refusal(read):
    try:
        read()
    except NotApplied as error:
        return error
    return None


def test_watch_of_a_future_revision_begins_there_and_stalls_no_mirror(client, nodes):
    revision = client.put("future", "0")
    with client.mirror("unchanged/") as mirror, client.watch("future", revision=revision + 3) as watch:
        client.set("future", "1")
        mirror.refresh()
        client.set("future", "2")
        compact(nodes)
        client.set("future", "3")
        assert watch.next(30)[2:4] == (b"3", revision + 3)


def test_refresh_ends_at_the_timeout_if_no_member_reports_progress(nodes, monkeypatch):
    monkeypatch.setattr(hub, "_PROGRESS", hub.rpc.WatchRequest())
    with nodes.client() as client, client.mirror("unchanged/") as mirror:
        client.set("other", "")
        with timeout_of(client, 0.5):
            times_out(mirror.refresh, "no member has sent the latest changes")


@slow_test
def test_restore_from_a_backup_ends_only_watches_without_state(lone, tmp_path):
    [node] = lone.nodes
    with lone.client(timeout=3) as client:
        with timeout_of(client):
            client.set("k", "saved")
            client.backup(tmp_path / "backup")
            client.set("k", "rolled back")
            mirror, watch = client.mirror("k"), client.watch("k")
            with_state = client.watch("k", state=True)
        node.kill()
        shutil.rmtree(node.data_dir)
        words = ["restore", tmp_path / "backup", "1", node.address, "--data-dir", node.data_dir]
        subprocess.run([sys.executable, "-m", "raftkv", *words], cwd=ROOT, check=True, capture_output=True)
        node.start()
        with pytest.raises(NotApplied, match="from a backup"):
            watch.next(60)
        wait_until(lambda: mirror["k"] == b"saved", "the mirror has the restored value")
        with lone.client(timeout=30) as new:
            new.set("k", "new")
        assert [with_state.next(60).value for _ in range(5)] == [None, b"rolled back", None, b"saved", b"new"]


@slow_test
@pytest.mark.parametrize("timeout", [1, None])
def test_mirror_follows_each_restore_without_its_client(lone, tmp_path, monkeypatch, timeout):
    monkeypatch.setattr(driver, "_OUTAGE_S", 1.0)
    threads = set(sys._current_frames())
    with Client(lone.addresses, timeout) as client:
        with timeout_of(client):
            client.backup(tmp_path / "backup")
            mirror = client.mirror("k")
        for value in b"first", b"second":
            restore(lone.nodes[0], tmp_path / "backup")
            with lone.client(timeout=30) as new:
                new.set("k", value)
            wait_until(lambda value=value: mirror.get("k") == value, "the mirror follows", 60)
            with pytest.raises(NotApplied, match="another cluster"):
                client.set_if_absent("seen", "again")
    wait_until(lambda: set(sys._current_frames()) <= threads, "the client's threads have ended", 30)


@slow_test
async def test_mirror_for_asyncio_follows_a_restore_without_its_client(lone, tmp_path):
    with lone.client(timeout=30) as root:
        root.users.add("root", "secret")
        root.users.enable()
    login = {"user": "root", "password": "secret"}
    async with AsyncClient(lone.addresses, 2, **login) as client:
        with timeout_of(client):
            await client.backup(tmp_path / "backup")
            await client.set("k", "rolled back")
            mirror = await client.mirror("k")
            await client.lock("held", 600).acquire()  # the client watches its key too
        await asyncio.to_thread(restore, lone.nodes[0], tmp_path / "backup")
        await asyncio.to_thread(wait_until, lambda: not mirror, "the mirror follows", 60)
        async with AsyncClient(lone.addresses, 30, **login) as new:
            await new.set("k", "new")
        await asyncio.to_thread(wait_until, lambda: mirror.get("k") == b"new", "the mirror stays current", 60)
        with pytest.raises(NotApplied, match="another cluster"):
            await client.set_if_absent("seen", "again")


def test_older_copy_of_the_data_ends_watches(lone, tmp_path):
    [node] = lone.nodes
    with lone.client(timeout=30) as client:
        client.put("k", "old")
        node.stop()
        shutil.copytree(node.data_dir, tmp_path / "copy")
        node.start()
        client.put("k", "rolled back")
        watch, mirror = client.watch("k"), client.mirror("k")
        node.kill()
        shutil.rmtree(node.data_dir)
        (tmp_path / "copy").rename(node.data_dir)
        node.start()
        with pytest.raises(NotApplied, match="has gone back from revision 3 to 2"):
            watch.next(60)
        wait_until(lambda: mirror["k"] == b"old", "the mirror has the old value")


@slow_test
def test_outage_is_logged_and_fails_the_reads_of_a_mirror_with_max_age(lone, monkeypatch, caplog):
    monkeypatch.setattr(hub, "_STALE_S", 2.0)
    with lone.client(timeout=30) as client:
        client.set("k", "v")
        unlimited, strict, watch = client.mirror("k"), client.mirror("k", max_age=3), client.watch("k")
        lone.nodes[0].kill()
        assert wait_until(lambda: refusal(lambda: strict["k"]), "the mirror is too old", 30).code == "UNAVAILABLE"
        wait_until(lambda: "may be out of date" in caplog.text and watch.age > 3, "a warning is logged")
        assert unlimited["k"] == b"v"
        lone.nodes[0].start()
        wait_until(lambda: "current again" in caplog.text and not refusal(lambda: strict["k"]), "it is current", 60)
