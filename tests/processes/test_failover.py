"""Clients while nodes are killed, paused and started again."""

import itertools
import re
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import pytest

from raftkv import Client, Error, NotApplied
from raftkv.tools.shell.main import main
from tests.processes.conftest import MakeCluster
from tests.support.long_tests import LONG, long_test, merge_test, quick_test, slow_test
from tests.support.processes import Cluster, Node, unexpected_in, wait_until
from tests.support.settings import STEADY
from tests.support.ways import WAYS, Futures

pytestmark = [pytest.mark.both_transports, quick_test]

FAILOVER_SECONDS = 3.0
"""The limit from kill -9 of the leader to the next acknowledged write."""


def seconds_to_next_write(cluster: Cluster, client: Client, key: str) -> float:
    """Kill the leader, and write."""
    leader = cluster.leader()
    began = time.monotonic()
    leader.kill()
    client.set(key, "written after the kill")
    return time.monotonic() - began


@slow_test
def test_a_write_succeeds_within_three_seconds_after_the_leader_was_killed(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=5)
    cluster.start()
    with cluster.client() as client:
        for i in range(1 if not LONG else 3):
            assert seconds_to_next_write(cluster, client, f"k{i}") <= FAILOVER_SECONDS
            cluster.start()
            cluster.wait_caught_up()
            assert client.get(f"k{i}") == b"written after the kill"


def test_acknowledged_writes_survive_kill_9_of_all_nodes(make_cluster: MakeCluster) -> None:
    """All nodes are killed while the three kinds of clients write."""
    cluster: Cluster = make_cluster(size=3)
    cluster.start()
    acknowledged: dict[type[Client], list[str]] = {way: [] for way in WAYS}
    is_killed = threading.Event()

    def write(way: type[Client]) -> None:
        with way(cluster.addresses, timeout=60) as client:
            for i in itertools.count():
                client.set(f"{way.__name__}/{i}", str(i))
                acknowledged[way].append(f"{way.__name__}/{i}")
                if is_killed.is_set():
                    return

    with ThreadPoolExecutor(len(WAYS)) as writers:
        writing = [writers.submit(write, way) for way in WAYS]
        try:
            wait_until(lambda: min(map(len, acknowledged.values())) >= 100, "100 writes of each kind", 60)
        finally:
            cluster.kill()
            is_killed.set()
            cluster.start()
        for written in writing:
            written.result()
    with cluster.client() as client:
        keys = list(itertools.chain(*acknowledged.values()))
        missing = [key for key in keys if client.get(key) != key.partition("/")[2].encode()]
    assert not missing


class Chain:
    """Writes that each depend on the one before, so that one that is missing, repeated or out of order breaks the
    chain."""

    def __init__(self, client: Client, key: str) -> None:
        self.length = 0
        self.key = key
        self.never_sent: list[str] = []
        """Keys of cancelled writes that were certainly not applied."""
        self._client = client

    def lengthen_until(self, stopping: threading.Event) -> None:
        self._client.set(self.key, "0")
        while not stopping.is_set():
            done = self._in_flight(self._client) if isinstance(self._client, Futures) else [self._link(self._client)]
            assert all(done), f"{self.key} is broken after {self.length + done.index(False)}"
            self.length += len(done)

    def _link(self, client: Client) -> bool:
        return client.compare_and_set(self.key, str(self.length), str(self.length + 1))

    def _in_flight(self, client: Futures) -> list[bool]:
        """Start many writes at once, and cancel others among them, before or after they are sent."""
        links: list[Future[bool]] = []
        others: dict[str, Future[None]] = {}
        for i in range(self.length, self.length + 50):
            links.append(client.compare_and_set_async(self.key, str(i), str(i + 1)))
            others[f"{self.key}/{i}"] = client.set_async(f"{self.key}/{i}", "")
        given_up = [key for key, other in others.items() if other.cancel()]
        if client.cancelled is NotApplied:
            self.never_sent += given_up
        return [link.result(60.0) for link in links]


@merge_test
def test_writes_are_applied_once_and_in_order_when_nodes_are_killed(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3)
    cluster.start()
    with ExitStack() as opened:
        chains = [
            Chain(opened.enter_context(way(cluster.addresses, timeout=30.0)), f"chain of {way.__name__}")
            for way in WAYS
        ]
        stopping = threading.Event()
        with ThreadPoolExecutor(len(chains)) as pool:
            working = [pool.submit(chain.lengthen_until, stopping) for chain in chains]
            try:
                for fault in ("the leader", "all"):
                    lengths = [chain.length for chain in chains]
                    wait_until(
                        lambda lengths=lengths: all(c.length > n + 5 for c, n in zip(chains, lengths, strict=True)),  # type: ignore[misc]
                        f"all go on, and {fault} can be killed",
                        30.0,
                    )
                    cluster.kill([cluster.leader()] if fault == "the leader" else cluster.nodes)
                    cluster.start()
            finally:
                stopping.set()
            for done in working:
                done.result()
        with cluster.client() as client:
            assert [client.get(chain.key) for chain in chains] == [str(chain.length).encode() for chain in chains]
            there = {key.decode() for key in client.keys("chain of ")}
        assert not there & {key for chain in chains for key in chain.never_sent}


@slow_test
def test_a_cluster_works_without_a_minority_but_not_without_a_majority(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=5)
    cluster.start()
    one, two, three, four = cluster.followers()
    cluster.kill([one, two])
    with cluster.client() as client:
        client.set("k", "three of five")
        cluster.kill([three])
        with Client(cluster.addresses, timeout=1.5) as short_timeout:
            with pytest.raises(Error):
                short_timeout.set("k", "two of five")
            with pytest.raises(NotApplied):
                short_timeout.get("k")
        cluster.start()
        assert client.get("k") in (b"three of five", b"two of five")
    assert four.is_running


@merge_test
@pytest.mark.parametrize("leases", ["on", "off"] if LONG else ["on"])
def test_a_leader_that_was_paused_past_its_lease_returns_no_stale_value(make_cluster: MakeCluster, leases: str) -> None:
    """Some reads arrive while the leader is paused, so that it finds them when it resumes; others follow as fast as it
    responds."""
    cluster: Cluster = make_cluster(size=3, settings={"LEASES": leases})
    cluster.start()

    def read_at_leader():
        reply = cluster.caller((leader := cluster.leader()).address).ask("GET k", timeout=60)
        return reply.success and (leader, reply.data)

    with cluster.client(60) as client:
        for attempt in range(3 if LONG else 1):
            client.set("k", f"old {attempt}")
            paused, value = wait_until(read_at_leader, "a leader serves the read")
            assert value == f"old {attempt}"
            bound = cluster.caller(paused.address)
            paused.pause()
            reads = [bound.begin("GET k", timeout=20) for _ in range(20)]
            client.set("k", f"new {attempt}")
            paused.resume()
            until = time.monotonic() + 0.5
            while time.monotonic() < until:
                reads.append(bound.begin("GET k", timeout=20))
                reads[-1].exception(timeout=20)
            served = [
                read.result().data for read in reads if read.exception(timeout=20) is None and read.result().success
            ]
            assert set(served) <= {f"new {attempt}"}, "a stale read"
    for node in cluster.nodes:
        assert not unexpected_in(node.whole_log)


@long_test
def test_a_follower_that_was_paused_for_long_causes_no_election(make_cluster: MakeCluster) -> None:
    """Prevented by PreVote, and because followers ignore vote requests while they hear a leader."""
    cluster: Cluster = make_cluster(size=3)
    cluster.start()
    leader, away, _ = cluster.leader_first()
    before = leader.status()
    away.pause()
    with cluster.client() as client:
        until = time.monotonic() + 2.5  # longer than the longest election timeout
        while time.monotonic() < until:
            client.set("k", "v")
    away.resume()
    cluster.wait_caught_up()
    after = leader.status()
    assert before is not None
    assert after is not None
    assert (after.term, after.leader_id) == (before.term, before.leader_id)


@long_test
def test_a_restarted_member_catches_up_within_seconds(make_cluster: MakeCluster) -> None:
    """gRPC's own back-off would reach two minutes."""
    cluster: Cluster = make_cluster(size=3)
    cluster.start()
    away = cluster.followers()[0]
    away.kill()
    with cluster.client() as client:
        until = time.monotonic() + 4
        while time.monotonic() < until:
            client.set("k", "v")
    away.start()
    cluster.wait_caught_up(seconds=3)


def test_a_follower_refuses_each_command_and_names_the_leader(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=3, settings=STEADY)
    cluster.start()
    leader, follower, *_ = cluster.leader_first()
    wait_until(lambda: (s := follower.status()) and s.leader_id == leader.id, "the follower knows its leader")
    for request in ("SET k v", "GET k", "DEL k", "SETNX k v", "CAS k v w", "KEYS", "GET LEADER"):
        reply = cluster.caller(follower.address).ask(request)
        assert reply.leader_id == leader.id, request
        assert reply.success is (request == "GET LEADER"), request
    with pytest.raises(grpc.RpcError) as missing:
        cluster.caller(leader.address).ask("GET k")
    assert missing.value.code() is grpc.StatusCode.NOT_FOUND


def leader_with_the_longest_lease(cluster: Cluster, settings: dict[str, object]) -> Node:
    """A leader with these settings, while the others' leases are short or off. If an election happens meanwhile, start
    again."""
    while True:
        cluster.configure(settings)
        cluster.start()
        leader = cluster.leader()
        for node, leases in zip(cluster.followers(), ("on", "off"), strict=True):
            cluster.configure({**settings, "LEASE_DURATION": 0.1, "LEASES": leases})
            node.kill()
            node.start()
        cluster.wait_caught_up()
        if cluster.leader() is leader:
            return leader
        cluster.kill()


@long_test
def test_a_new_leader_waits_for_the_old_ones_longer_lease(make_cluster: MakeCluster) -> None:
    """The others' leases are short or off, but they have promised the old leader the longer lease."""
    lease_s = 3.0
    cluster: Cluster = make_cluster(size=3)
    leader = leader_with_the_longest_lease(cluster, {"LEASE_DURATION": lease_s, "ELECTION_TIMEOUT": 1})
    with cluster.client() as client:
        client.set("k", "old")
        leader.pause()  # its lease runs on, and it does not know that it is alone
        paused_at = time.monotonic()
        client.set("k", "new")
        waited = time.monotonic() - paused_at
    heartbeat_s = 0.1  # that much of the lease may have been gone
    assert waited >= lease_s - 2 * heartbeat_s, "the new leader has not waited for the old one's lease"
    assert "lease" in "".join(node.log for node in cluster.nodes), "nor has it said that it waits"


@slow_test
def test_status_and_doctor_say_how_long_a_new_leader_waits_for_the_old_lease(make_cluster: MakeCluster, capfd) -> None:
    cluster: Cluster = make_cluster(size=3, settings={"LEASE_DURATION": 600, "ELECTION_TIMEOUT": 3})
    cluster.start()
    cluster.wait_caught_up()
    cluster.leader().kill()
    with cluster.client() as client:
        [waiting] = wait_until(lambda: [row for row in client.status() if row.lease_wait_ms], "a new leader", 60)
    assert (waiting.role, waiting.serving) == ("leader", False)
    assert 500_000 < waiting.lease_wait_ms < 620_000
    for command, status in (("STATUS", 0), ("DOCTOR", 1)):
        assert main([*cluster.addresses, "-c", command]) == status
        assert re.search(r"leads, but waits \d{3}\.\d s more until the lease of an earlier", capfd.readouterr().out)
