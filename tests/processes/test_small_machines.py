"""With default settings, a cluster's own data exhausts neither 256 MiB of memory nor 1 GiB of disk."""

import contextlib
import itertools
import os
import shutil
import sys
from collections import deque
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import NotApplied
from raftkv.tools.doctor.diagnosis import diagnose
from tests.support.hung_disks import node_with_hanging_disk
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import ROOT, run, wait_until
from tests.support.releases import RELEASES, program_of
from tests.support.small_machines import (
    MIB,
    PAGE,
    SMALL_DISK,
    SMALL_MEMORY,
    SmallMachines,
    enlarge_disk,
    findings,
    in_container,
    limit_of,
    memory_of,
    pipelined,
    small_disk,
    write_pages,
)

pytestmark = slow_test

GIB = 1 << 30


class LargeValues:
    rewrites = 4000

    def write(self, client, numbers, version):
        return pipelined((client.set_async(f"data/{n}", PAGE + version) for n in numbers), 100)

    def has(self, client, count, version):
        return client.get(f"data/{count - 1}") == PAGE + version


class SmallKeys:
    rewrites = 500_000
    ttl = None

    def write(self, client, numbers, version):
        return pipelined((client.set_async(f"data/{n}", b"value %b" % version, self.ttl) for n in numbers), 1000)

    def has(self, client, count, version):
        return client.get(f"data/{count - 1}") == b"value %b" % version


class KeysWithTtl(SmallKeys):
    ttl = 3600


@pytest.mark.parametrize(
    ("load", "memory"),
    [
        pytest.param(LargeValues(), SMALL_MEMORY, id="large values"),
        pytest.param(LargeValues(), {}, id="large values, limited by the disk"),
        pytest.param(SmallKeys(), SMALL_MEMORY, id="small keys", marks=long_test),
        pytest.param(KeysWithTtl(), SMALL_MEMORY, id="ttls", marks=long_test),
    ],
)
@pytest.mark.timeout(900)
def test_a_full_cluster_goes_through_all_its_procedures(make_cluster, tmp_path, load, memory):
    cluster = make_cluster(size=3)
    with SmallMachines(cluster, memory, SMALL_DISK) as machines:
        cluster.start()
        client = cluster.client(timeout=60)
        assert write_pages(client, 3000, keys=10)[1] is None  # fills the history
        stored, refusal = load.write(client, itertools.count(), b"0")
        assert ("memory" if memory else "disk space") in str(refusal)
        assert "MAX_STATE_BYTES" not in str(refusal)
        assert limit_of(cluster) > (65 if memory else 200) * MIB
        print(f"holds {stored} keys, limit {limit_of(cluster) / MIB:.0f} MiB")
        stored -= 1000 if stored > 10_000 else 100  # the last ones may have been refused

        def rewrite(version):
            numbers = itertools.islice(itertools.cycle(range(stored)), max(load.rewrites, stored))
            assert load.write(client, numbers, version)[1] is None

        rewrite(b"1")
        with client.lock("lock"):
            client.transfer_leadership()
        leader, behind, _ = cluster.leader_first()
        behind.pause()
        last = leader.status(60).last_log_index
        rewrite(b"2")
        while leader.status(60).first_log_index <= last + 100:
            rewrite(b"2")
        behind.resume()
        cluster.wait_caught_up(120)
        assert ("lacks the memory to load it" in behind.whole_log) == bool(memory)
        assert client.backup(tmp_path / "backup.raftkv").keys >= stored
        machines.check()
        cluster.kill()
        cluster.start()
        assert load.has(client, stored, b"2")
        client.delete_prefix("data/1")
        assert load.write(client, range(stored + 1000, stored + 1010), b"3") == (10, None)
        machines.check()


@long_test
@pytest.mark.timeout(900)
def test_workers_empty_a_queue_that_has_filled_the_memory(make_cluster, tmp_path):
    cluster = make_cluster(size=3)
    with SmallMachines(cluster, SMALL_MEMORY, SMALL_DISK) as machines:
        cluster.start()
        client = cluster.client(timeout=60)
        queue = client.queue("jobs")
        write_pages(client, 1000, keys=10)
        cluster.wait_caught_up()
        behind = cluster.followers()[0]
        behind.pause()
        batches = (client.transaction([], [queue.putting("x" * 100) for _ in range(100)]) for _ in itertools.count())
        with pytest.raises(NotApplied, match="memory"):
            deque(batches, maxlen=0)
        jobs = queue.count()
        print(f"holds {jobs} jobs")
        client.backup(tmp_path / "backup.raftkv")
        behind.resume()
        cluster.wait_caught_up(120)
        client.transfer_leadership()
        for _ in range(3000):
            queue.take(timeout=30).ack()
        cluster.kill()
        cluster.start()
        assert queue.count() == jobs - 3000
        queue.put("fits again")
        machines.check()


def test_a_stalled_backup_does_not_make_a_full_node_run_out_of_disk_space(make_cluster, tmp_path):
    """The backup holds its snapshot open, as does a transfer to a follower that does not respond."""
    cluster = make_cluster(size=1)
    with SmallMachines(cluster, disk={1: 1024}) as machines:
        cluster.start()
        client = cluster.client(timeout=30)
        stored = write_pages(client, 5000, keys=5000)[0] - 100  # the last ones may have been refused
        write_pages(client, 1000, keys=stored)  # fills the history
        rewrites = [4 * stored]

        def stall(received, _):
            if received and rewrites:
                assert write_pages(client, rewrites.pop(), keys=stored)[1] is None

        with contextlib.suppress(NotApplied):  # whether the backup has to give way depends on the speed of the saves
            cluster.client(timeout=60).backup(tmp_path / "stalled.raftkv", progress=stall)
        assert not rewrites
        machines.check()
        assert client.backup(tmp_path / "repeated.raftkv").keys >= stored


def test_a_neighbour_fills_the_disks_and_frees_them(make_cluster):
    cluster = make_cluster(size=3, settings={"SNAPSHOT_LOG_BYTES": GIB})  # no save changes the free space meanwhile
    with SmallMachines(cluster, disk=SMALL_DISK) as machines:
        cluster.start()
        client = cluster.client(timeout=60)
        write_pages(client, 600, keys=500)
        old = client.entry("pages/200")
        client.set("pages/200", "new")
        cluster.wait_caught_up(60)
        for node in cluster.nodes:
            with open(node.data_dir / "neighbour", "wb") as file:
                os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(node.data_dir).free - 40 * MIB)
                os.unlink(file.name)  # so it is none of the node's files
                machines._stack.callback(os.close, descriptor := os.dup(file.fileno()))
                node.neighbour = descriptor
        wait_until(lambda: limit_of(cluster) < 60 * MIB, "the limit falls")
        _, refusal = write_pages(client, 100, keys=100, prefix="more/")
        assert "disk space" in str(refusal)
        assert "disk space" in findings(client, "state_full")[0].problem
        with client.lock("lock"):
            assert client.delete("pages/499")
        # No snapshot would fit even without the history, so the history stays.
        assert client.range(prefix="pages/200", revision=old.revision)[0].value == old.value
        for node in cluster.nodes:
            os.ftruncate(node.neighbour, 0)
        wait_until(lambda: write_pages(client, 100, keys=100, prefix="more/")[1] is None, "writes resume")
        machines.check()


def test_the_limits_follow_a_majority_and_doctor_names_the_smaller_member(make_cluster):
    cluster = make_cluster(size=3)
    with SmallMachines(cluster, {1: 512, 2: 512, 3: 256}):
        cluster.start()
        client = cluster.client(timeout=60)
        wait_until(lambda: 150 * MIB < limit_of(cluster) < 256 * MIB, "the limit is that of 512 MiB")
        assert findings(client, "member_too_small") == []
        assert write_pages(client, 1400, keys=1400)[1] is None
        [finding] = wait_until(lambda: findings(client, "member_too_small"), "DOCTOR reports the member")
        assert "the memory of member 3 is too small" in finding.problem
        before = limit_of(cluster)
        cluster.kill([cluster.leader()])
        client.set("after", "the election")
        assert limit_of(cluster) == before
        assert [node.whole_log.count("uses MAX_STATE_BYTES = ") for node in cluster.nodes] == [1, 1, 1]


@pytest.fixture
def client_accepts_old_nodes(monkeypatch):
    """Plain writes work there, which is enough to fill a directory of 1.7.0."""
    monkeypatch.setattr("raftkv.client.discovery.search.is_too_old", lambda _: False)


@long_test
@pytest.mark.usefixtures("client_accepts_old_nodes")
def test_a_node_that_is_upgraded_with_1_gb_on_2_gib_keeps_accepting_writes(make_cluster, tmp_path):
    cluster = make_cluster(size=1, is_forked=False)
    new, cluster.program = cluster.program, [str(program_of(RELEASES["1.7.0"], tmp_path / "old"))]
    cluster.start()
    write_pages(cluster.client(timeout=60), 10_000, keys=10_000)
    cluster.stop()
    cluster.program = new
    with SmallMachines(cluster, {1: 1950}) as machines:  # about what such a machine reports
        cluster.start()
        client = cluster.client(timeout=60)
        wait_until(lambda: limit_of(cluster) < 2 * GIB, "the limit falls")
        assert write_pages(client, 500, keys=500, prefix="more/") == (500, None)
        assert write_pages(client, 12_000, keys=10_000) == (12_000, None)
        machines.check()


def test_a_change_of_the_leader_does_not_double_the_memory(make_cluster):
    settings = {"MAX_HISTORY_BYTES": "1 MiB", "SNAPSHOT_LOG_BYTES": "4 GiB"}  # a save takes memory too
    cluster = make_cluster(size=3, settings=settings, is_forked=False)
    cluster.start()
    client = cluster.client(timeout=60)

    def memory_after_writes():
        pipelined((client.set_async(f"pages/{n % 1000}", PAGE) for n in range(2000)), 10)
        return max(map(memory_of, cluster.nodes))

    before = memory_after_writes()
    client.transfer_leadership()
    assert memory_after_writes() < before + 50


def test_doctor_warns_of_a_history_that_does_not_fit_beside_the_keys(make_cluster):
    cluster = make_cluster(size=1, settings={"MAX_HISTORY_BYTES": "128 MiB"})
    with SmallMachines(cluster, {1: 256}):
        cluster.start()
        assert "MAX_HISTORY_BYTES = 128 MiB" in findings(cluster.client(), "small_memory")[0].problem


def test_a_read_of_a_whole_full_store_is_refused_and_works_in_parts(make_cluster):
    cluster = make_cluster(size=1)
    with SmallMachines(cluster, {1: 256}) as machines:
        cluster.start()
        client = cluster.client(timeout=60)
        write_pages(client, 1500, keys=700)
        with pytest.raises(NotApplied, match="does not fit into the member's memory"):
            client.range(prefix="pages/")
        assert len(client.range(prefix="pages/", limit=100)) == 100
        keys = client.keys("pages/")
        with ThreadPoolExecutor() as pool:
            readers = [pool.submit(cluster.client(timeout=120).get_many, keys) for _ in range(3)]
        assert all(all(reader.result()) for reader in readers)
        machines.check()


def test_a_follower_that_restarts_for_a_snapshot_catches_up_while_writes_go_on(make_cluster):
    cluster = make_cluster(size=3)
    with SmallMachines(cluster, SMALL_MEMORY) as machines:
        cluster.start()
        client = cluster.client(timeout=60)
        write_pages(client, 1200, keys=700)
        cluster.wait_caught_up(60)
        leader, behind, _ = cluster.leader_first()
        behind.pause()
        last = leader.status(60).last_log_index
        while leader.status(60).first_log_index <= last + 100:
            write_pages(client, 800, keys=700)
        behind.resume()

        def is_close_behind():
            index = leader.status(60).last_log_index
            for n in range(20):
                client.set(f"pages/{n}", PAGE)
            return (status := behind.status(0.05)) and status.applied_index >= index

        wait_until(is_close_behind, "the follower catches up", 120)
        print("restarts:", behind.whole_log.count("lacks the memory to load it"))
        assert "lacks the memory to load it" in behind.whole_log
        machines.check()


def test_a_limit_that_is_set_applies_and_doctor_warns_of_it(make_cluster):
    cluster = make_cluster(size=1, settings={"MAX_STATE_BYTES": 2 * GIB})
    with SmallMachines(cluster, {1: 256}):
        cluster.start()
        [finding] = findings(cluster.client(), "small_memory")
        assert "256 MiB of memory, which is too little for its settings MAX_STATE_BYTES = 2 GiB" in finding.problem
        assert "too little for its settings MAX_STATE_BYTES = 2 GiB" in cluster[1].log
        assert limit_of(cluster) == 2 * GIB


def test_the_file_of_settings_leaves_the_limits_to_the_machine(make_cluster):
    cluster = make_cluster(size=1)
    shutil.copy(ROOT / "config.ini", cluster.config)
    with SmallMachines(cluster, {1: 256}, {1: 1024}):
        cluster.start()
        wait_until(lambda: limit_of(cluster) < 100 * MIB, "the limit falls")
        names = {finding.name for finding in diagnose(cluster.client()).findings}
        assert names & {"small_memory", "disk_full", "member_too_small"} == set()


@pytest.mark.usefixtures("client_accepts_old_nodes")
def test_a_directory_of_1_7_that_has_filled_its_disk_recovers(make_cluster, tmp_path):
    cluster = make_cluster(size=1, is_forked=False)
    node, new = cluster[1], cluster.program
    with SmallMachines(cluster, disk={1: 512}) as machines:
        cluster.program = [str(program_of(RELEASES["1.7.0"], tmp_path / "old"))]
        cluster.start()
        client = cluster.client(timeout=3)
        written = 0
        while node.is_running and client.set_async(f"pages/{written % 10}", PAGE + b"%d" % written).exception() is None:
            written += 1
        assert "No space left" in node.wait().stderr
        enlarge_disk(node.data_dir, 512 + 65)
        cluster.program = new
        node.start()
        wait_until(lambda: shutil.disk_usage(node.data_dir).free > 300 * MIB, "a snapshot frees the disk")
        client = cluster.client(timeout=60)
        assert client.get(f"pages/{(written - 1) % 10}") == PAGE + b"%d" % (written - 1)
        assert write_pages(client, 8000, keys=10)[1] is None
        machines.check()


def test_a_directory_that_has_outgrown_its_memory_recovers_by_the_steps_in_the_warning(make_cluster):
    cluster = make_cluster(size=1)
    node = cluster[1]
    cluster.start()
    write_pages(cluster.client(timeout=60), 3000, keys=10)
    node.stop()
    with SmallMachines(cluster, {1: 256}):
        node.start()
        assert "start the members once with more memory and RAFTKV_MAX_HISTORY_BYTES=16MiB" in node.log
    cluster.launcher = lambda _: ["env", "RAFTKV_MAX_HISTORY_BYTES=16MiB"]
    node.start()
    wait_until(lambda: "has shrunk its files" in node.log, "the node saves the shorter history")
    node.stop()
    with SmallMachines(cluster, {1: 256}) as machines:
        node.start()
        assert cluster.client(timeout=60).get("pages/9") == PAGE + b"02999"
        machines.check()


def test_a_node_returns_the_memory_of_deleted_large_values(make_cluster):
    cluster = make_cluster(size=1, settings={"MAX_HISTORY_BYTES": "1 MiB"})
    cluster.start()
    client = cluster.client(timeout=60)
    empty = memory_of(cluster[1])
    pipelined((client.set_async(f"data/{n}", bytes(100_000)) for n in range(2000)), 100)
    client.set("last", bytes(100_000))  # it keeps the end of the heap in use
    full = memory_of(cluster[1])
    client.delete_prefix("data/")
    wait_until(lambda: memory_of(cluster[1]) < empty + (full - empty) / 3, "the memory falls")


def test_a_node_keeps_only_some_tens_of_mib_of_deleted_small_keys_and_reuses_them(make_cluster):
    """This is the promise of sizing.md. A few live objects keep Python's arenas, and chance decides how many: the same
    objects keep between 30 and 80 MiB."""

    def fill():
        pipelined((client.set_async(f"data/{n}", bytes(100)) for n in range(500_000)), 1000)
        client.set("last", bytes(100_000))  # it keeps the end of the heap in use

    # A forked node would begin with the free memory of its parent.
    cluster = make_cluster(size=1, settings={"MAX_HISTORY_BYTES": "1 MiB"}, is_forked=False)
    cluster.start()
    node, client = cluster[1], cluster.client(timeout=60)
    empty = memory_of(node)
    fill()
    full = memory_of(node)
    assert full > empty + 120
    client.delete_prefix("data/")
    wait_until(lambda: memory_of(node) < empty + 100, "the memory falls")
    fill()
    wait_until(lambda: memory_of(node) < full + 15, "the same keys take no more memory than before")


def test_a_node_returns_the_memory_of_a_deletion_that_it_has_replayed(make_cluster):
    cluster = make_cluster(size=1, settings={"MAX_HISTORY_BYTES": "1 MiB"}, is_forked=False)
    usual, cluster.program = cluster.program, node_with_hanging_disk(sync_s=3600, only="new-snapshot")
    cluster.start()
    node, client = cluster[1], cluster.client(timeout=60)
    empty = memory_of(node)
    write_pages(client, 2000, keys=2000)
    client.set("last", PAGE)  # it keeps the end of the heap in use
    client.delete_prefix("pages/")
    client.set("after", "1")  # its record tells the restarted node that the deletion is committed
    node.kill()
    cluster.program = usual
    node.start()
    assert client.get("last") == PAGE
    peak = memory_of(node, "VmHWM")
    assert peak > empty + 150
    wait_until(lambda: memory_of(node) < empty + (peak - empty) / 3, "the memory falls")
    wait_until(lambda: "has shrunk its files" in node.log, "the node saves a snapshot")
    node.kill()
    node.start()
    assert client.get("last") == PAGE
    assert memory_of(node, "VmHWM") < empty + (peak - empty) / 3


def test_restore_warns_of_a_backup_that_exceeds_the_memory(make_cluster, tmp_path):
    cluster = make_cluster(size=1)
    cluster.start()
    client = cluster.client(timeout=60)
    write_pages(client, 1600, keys=1600)
    client.backup(backup := tmp_path / "backup.raftkv")

    def restore(megabytes):
        arguments = ["restore", str(backup), "1", "127.0.0.1:1", "--data-dir", str(tmp_path / str(megabytes))]
        done = run([*in_container(megabytes), sys.executable, str(ROOT / "client.py"), *arguments], tmp_path)
        assert done.status == 0, done.stderr
        return done.stderr

    assert "of keys and history, but 256 MiB of memory hold only" in restore(256)
    assert "of memory" not in restore(512)


def test_members_on_one_disk_do_not_run_out_of_it(make_cluster):
    cluster = make_cluster(size=3)
    volume = cluster[1].data_dir.with_name("volume")
    with small_disk(volume, 1024):
        for node in cluster.nodes:
            (volume / str(node.id)).mkdir(mode=0o700)
            node.data_dir.symlink_to(volume / str(node.id))
        cluster.start()
        client = cluster.client(timeout=60)
        stored, refusal = write_pages(client, 5000, keys=5000)
        assert "disk space" in str(refusal)
        assert stored > 600
        assert write_pages(client, 6 * stored, keys=stored - 100)[1] is None
        cluster.kill()
        cluster.start()
        assert client.get("pages/0").startswith(PAGE)
        cluster.kill()


@long_test
@pytest.mark.timeout(900)
def test_large_values_after_deleted_small_keys_do_not_exhaust_the_memory(make_cluster):
    cluster = make_cluster(size=1)
    with SmallMachines(cluster, {1: 256}) as machines:
        cluster.start()
        client = cluster.client(timeout=60)
        for size in 400, 300:
            keys = (f"{'sessions' if n % 10 else 'users'}/{size}/{n}" for n in itertools.count())
            pipelined((client.set_async(key, bytes(size)) for key in keys), 1000)
            client.delete_prefix("sessions/")
        stored, refusal = write_pages(client, 5000, keys=5000)
        assert "rolling restart" in str(refusal)
        write_pages(client, 2 * stored, keys=stored)
        machines.check()
        cluster.stop()
        cluster.start()
        wait_until(lambda: limit_of(cluster) > 65 * MIB, "the limit rises again")
