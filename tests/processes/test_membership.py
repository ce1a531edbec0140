"""Membership changes of real clusters."""

import random
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

import pytest

from raftkv import Client, Error, NotApplied
from tests.harness.linearizability.checker import check
from tests.harness.linearizability.history import Outcome, Recorder
from tests.harness.nemesis.workload import LibraryWorker, keys_of, read_everything
from tests.processes.conftest import MakeCluster
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import ROOT, Cluster, Node, free_addresses, run, unexpected_in, wait_until
from tests.support.settings import STEADY

QUICK = {"ELECTION_TIMEOUT": 0.3, "HEARTBEAT_INTERVAL": 0.05, "LEASE_DURATION": 0.2}


@contextmanager
def load(client: Client) -> Iterator[list[str]]:
    """One client writes during the block. Yields the acknowledged keys. A failed call fails the test."""
    acknowledged: list[str] = []
    errors: list[Error] = []
    stop = threading.Event()

    def write() -> None:
        while not stop.is_set():
            key = f"k{len(acknowledged)}"
            try:
                client.set(key, key)
            except Error as error:
                errors.append(error)
                return
            acknowledged.append(key)

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    wait_until(lambda: acknowledged, "a write is acknowledged")
    yield acknowledged
    stop.set()
    thread.join()
    assert not errors, errors


def ids(client: Client) -> list[int]:
    return [member.id for member in client.members()]


def check_logs(cluster: Cluster) -> None:
    for node in cluster.nodes:
        assert not unexpected_in(node.whole_log), node.whole_log


@contextmanager
def recorded_load(addresses: Sequence[str]) -> Iterator[Recorder]:
    """Four clients, two of which share a connection, use the same few keys during the block."""
    recorder, stop, began = Recorder(), threading.Event(), time.monotonic()
    errors: list[BaseException] = []

    def work(worker: LibraryWorker) -> None:
        try:
            while not stop.is_set():
                worker.work(recorder, time.monotonic() - began)
        except BaseException as error:
            errors.append(error)

    with ExitStack() as opened:
        clients = [opened.enter_context(Client(addresses)) for _ in range(3)]
        workers = [LibraryWorker(f"c{i}", random.Random(i), client) for i, client in enumerate([*clients, clients[0]])]
        threads = [threading.Thread(target=work, args=(worker,), daemon=True) for worker in workers]
        for thread in threads:
            thread.start()
        yield recorder
        stop.set()
        for thread in threads:
            thread.join()
    assert not errors, errors


@long_test
@pytest.mark.parametrize("leases", ["on", "off"])
def test_all_members_are_replaced_without_a_failed_call(make_cluster: MakeCluster, leases: str) -> None:
    """All founding members are replaced one by one, the leader too, while clients work. No read is stale."""
    cluster: Cluster = make_cluster(size=3, settings={"LEASES": leases})
    cluster.start()
    with cluster.client() as client, recorded_load(cluster.addresses) as recorder:
        cluster.join(client)
        cluster.join(client)
        assert ids(client) == [1, 2, 3, 4, 5]
        for old in (1, 2, 3):
            client.remove_member(old)
            cluster[old].stop()
            if old == 1:
                cluster.join(client)  # so that never fewer than four are there
        cluster.leader()
        assert ids(client) == [4, 5, 6]
        before = len(recorder.history())
        wait_until(lambda: len(recorder.history()) > before + 400, "some hundred more operations")
    failed = [operation for operation in recorder.history() if operation.outcome is not Outcome.OK]
    assert not failed, f"{len(failed)} calls failed, the first: {failed[0]} ({failed[0].note})"
    read_everything(cluster.addresses[3:], keys_of(recorder.history()), recorder, "after")
    verdict = check(recorder.history())
    assert verdict.linearizable, str(verdict)
    check_logs(cluster)


@slow_test
def test_added_members_restart_with_their_old_command_lines(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=1, settings=QUICK)
    cluster.start()
    with cluster.client() as client:
        cluster.join(client)
        cluster.join(client)
        client.set("k", "v")
        cluster.kill()
    cluster.start()  # those that have joined ask around, find nobody, and go on with what they know
    with cluster.client() as client:
        assert client.get("k") == b"v"
        assert ids(client) == [1, 2, 3]
    check_logs(cluster)


def test_a_member_moves_to_another_address(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3, settings=STEADY)
    cluster.start()
    with cluster.client() as client:
        moving = cluster.followers()[0]
        (address,) = free_addresses(1)
        client.add_member(moving.id, address)
        wait_until(lambda: f"has the new address {address}" in moving.log, "it is told to move")
        moving.stop()
        moving.address = address

        moving.start()  # with the founding members' addresses, its old one among them

        assert f"ready on {address}\n" in moving.output
        cluster.wait_caught_up()
        moving.stop()
        (address,) = free_addresses(1)
        client.add_member(moving.id, address)  # while it is away
        moving.address, moving.joins = address, True
        moving.start()
        client.set("k", "v")
        cluster.wait_caught_up()
        assert {m.id: m.address for m in client.members()}[moving.id] == address
        assert "has the new address" not in moving.log, "it listens there already"
    check_logs(cluster)


@slow_test
def test_a_member_that_was_down_when_its_address_changed_learns_the_new_one(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3, settings=STEADY)
    cluster.start()
    with cluster.client() as client:
        moving = cluster.followers()[0]
        moving.kill()
        for address in free_addresses(2):  # and nobody has ever been at the first of them
            client.add_member(moving.id, address)
        moving.start(wait=False)
        wait_until(lambda: f"has the new address {address}" in moving.log, "it is told to move")
        client.set("k", "v")
        cluster.wait_caught_up()
        moving.stop()
        moving.address = address
        moving.start()
        client.set("k", "w")
        cluster.wait_caught_up()
    check_logs(cluster)


@slow_test
def test_a_member_learns_its_new_address_from_a_snapshot(
    make_cluster: MakeCluster,
) -> None:
    forgetful = {"SNAPSHOT_LOG_ENTRIES": 20, "SNAPSHOT_LOG_BYTES": 1_000_000, "KEPT_LOG_BYTES": 1}
    cluster: Cluster = make_cluster(size=3, settings={**STEADY, **forgetful, "SEGMENT_BYTES": 65536})
    cluster.start()
    with cluster.client() as client:
        moving = cluster.followers()[0]
        moving.kill()
        (address,) = free_addresses(1)
        client.add_member(moving.id, address)
        for n in range(100):
            client.set(f"k{n}", "v" * 4000)
        wait_until(lambda: "has saved its state" in cluster.leader().log, "the leader has forgotten the first entries")
        moving.start(wait=False)
        wait_until(lambda: f"has the new address {address}" in moving.log, "it is told to move")


@slow_test
@pytest.mark.parametrize("is_alive", [False, True])
def test_a_member_is_replaced_under_its_id_at_another_address(make_cluster: MakeCluster, is_alive: bool) -> None:
    cluster: Cluster = make_cluster(size=3, settings=STEADY)
    cluster.start()
    with cluster.client() as client:
        client.set("k", "v")
        old = cluster.followers()[0]
        if not is_alive:
            old.kill()
        client.remove_member(old.id)
        new = Node(cluster, old.id, *free_addresses(1))
        new.joins, new.data_dir = True, new.data_dir.parent / "the second"
        cluster.nodes.append(new)
        client.add_member(new.id, new.address)
        new.start()
        wait_until(lambda: (status := new.status()) is not None and status.membership == "voter", "it gets the vote")


def program(cluster: Cluster, *commands: str) -> str:
    words = [word for command in commands for word in ("-c", command)]
    return run([sys.executable, str(ROOT / "client.py"), *cluster.addresses, *words], cluster.directory).stdout


@slow_test
def test_the_client_program_adds_and_removes_members(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=1, settings=STEADY)
    cluster.start()
    node = Node(cluster, 2, *free_addresses(1))
    node.joins = True
    cluster.nodes.append(node)

    assert program(cluster, f"MEMBER ADD 2={node.address}") == "OK\n"
    node.start()
    wait_until(lambda: "2  " + node.address + "  voter" in program(cluster, "MEMBERS"), "it is a voter")
    assert program(cluster, "MEMBER REMOVE 7") == "ERROR FAILED_PRECONDITION: there is no member 7; nothing was done\n"
    assert program(cluster, "MEMBER REMOVE 1", "MEMBER LIST").splitlines()[0] == "OK"
    assert [line.split()[0] for line in program(cluster, "MEMBERS").splitlines()[1:]] == ["2"]


def refused(node: Node, *words: str) -> str:
    """Start a node that can't run. Returns what it writes to stderr."""
    done = subprocess.run(node.command(*words), capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 1
    assert not node.data_dir.exists()
    return done.stderr


@slow_test
def test_a_node_that_was_not_added_can_not_join(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=1, settings=QUICK)
    cluster.start()
    cluster.leader()
    node = Node(cluster, 2, *free_addresses(1))
    node.joins = True
    line = refused(node)
    assert line == (
        f"raft_node.py: cannot join the cluster: node 2 is not one of its members (1={cluster[1].address}) "
        "[status=not-added]; add it first, with the client's command MEMBER ADD 2=<address>\n"
    )


@slow_test
def test_an_added_member_may_restart_with_the_list_of_members(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=1, settings=QUICK)
    cluster.start()
    with cluster.client() as client:
        node = cluster.join(client)
    node.stop()
    node.joins = False
    cluster.founders.append(node.address)
    node.start()
    with cluster.client() as client:
        client.set("k", "needs both members")


@slow_test
def test_a_removed_member_causes_no_election(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3, settings=STEADY)
    cluster.start()
    leader, gone, *_ = cluster.leader_first()
    with cluster.client() as client:
        client.remove_member(gone.id)
        wait_until(lambda: "is no member of the cluster any more" in gone.log, "it knows", 60)
        term = leader.status(60)
        gone.stop()
        cluster.configure(QUICK)  # it would stand for election long before the others
        gone.start()
        status = gone.status(60)
        assert status is not None
        assert status.membership == "none"
        with load(client) as acknowledged:
            wait_until(lambda: len(acknowledged) > 300, "300 writes", 60)
        now = leader.status(60)
        assert term is not None
        assert now is not None
        assert (now.term, now.role) == (term.term, "leader")
        with Client([gone.address], timeout=1.0) as lost, pytest.raises(NotApplied):
            lost.remove_member(99)
    check_logs(cluster)


@slow_test
def test_without_repair_a_wiped_member_has_no_vote_until_it_is_added_again(
    make_cluster: MakeCluster,
) -> None:
    cluster: Cluster = make_cluster(size=3, settings={**QUICK, "REPAIR": "off"})
    cluster.start()
    leader, wiped, other = cluster.leader_first()
    with cluster.client() as client:
        client.set("k", "v")
        cluster.wait_caught_up()
        wiped.kill()
        shutil.rmtree(wiped.data_dir)
        wiped.start()  # as if nothing had happened

        wait_until(
            lambda: f"node {wiped.id} has come back without its disk" in leader.log + other.log, "the leader notices"
        )
        wait_until(lambda: any(m.is_wiped for m in client.members()), "MEMBERS tells")
        assert f"{wiped.id}  {wiped.address}  wiped" in program(cluster, "MEMBERS")
        other.kill()
        with Client(cluster.addresses, timeout=1.5) as short_timeout, pytest.raises(Error):
            short_timeout.set("k", "by one member alone")
        wait_until(lambda: "has an empty data directory, and no vote" in wiped.log, "it is told")
        assert not any((status := node.status()) and status.serving for node in (leader, wiped))

        other.start()
        client.remove_member(wiped.id)
        wiped.kill()
        shutil.rmtree(wiped.data_dir)
        client.add_member(wiped.id, wiped.address)
        wiped.joins = True
        wiped.start()
        cluster.wait_voter(client, wiped)
        assert not any(m.is_wiped for m in client.members())
        assert client.get("k") in (b"v", b"by one member alone")
    check_logs(cluster)
