"""Nodes without free file descriptors, or with too many waiting calls."""

import contextlib
import os
import resource
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

import pytest

from raftkv import Error
from tests.processes.conftest import MakeCluster
from tests.support.long_tests import slow_test
from tests.support.plain_caller import PlainCaller
from tests.support.platforms import needs_linux, needs_loopback_addresses
from tests.support.processes import Cluster, unexpected_in
from tests.support.settings import STEADY


def open_files(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/fd"))


@slow_test
@needs_linux
def test_a_node_raises_its_limit_of_file_descriptors(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=1, is_forked=False)  # so that it inherits the limit
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    usable = min(hard, 1 << 20)
    resource.setrlimit(resource.RLIMIT_NOFILE, (usable - 1, hard))
    try:
        cluster.start()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert resource.prlimit(cluster[1].pid, resource.RLIMIT_NOFILE) == (usable, hard)


@pytest.mark.builtin_transport  # grpcio does not close idle connections
@needs_linux
@slow_test
def test_a_node_without_free_file_descriptors_loses_nothing_and_recovers(
    make_cluster: MakeCluster,
) -> None:
    """Idle connections use them up. The node ends some of them for new ones, and serves the old ones. It gives
    leadership away and gets it back, which it has to write to its disk."""
    cluster: Cluster = make_cluster(size=3, settings=STEADY)
    cluster.start()
    leader = cluster.leader()
    with cluster.client() as client:
        client.set("before", "v")
        soft, hard = resource.prlimit(leader.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(leader.pid, resource.RLIMIT_NOFILE, (open_files(leader.pid) + 8, hard))
        host, _, port = leader.address.rpartition(":")
        with contextlib.ExitStack() as connections:
            for _ in range(40):
                connection = connections.enter_context(socket.socket())
                connection.setblocking(False)
                connection.connect_ex((host, int(port)))
            for i in range(20):
                client.set(f"during-{i}", "v")
            for _ in range(2):
                former = cluster.leader()
                assert client.transfer_leadership() != former.id
        assert leader.is_running, leader.log
        resource.prlimit(leader.pid, resource.RLIMIT_NOFILE, (soft, hard))
        cluster.wait_caught_up()
        assert len(client.keys()) == 21
    for node in cluster.nodes:
        assert not unexpected_in(node.whole_log)


@slow_test
def test_flood_of_calls_waits_and_causes_no_election(make_cluster: MakeCluster) -> None:
    """At most 50 of them are worked on at a time. The flood outlasts the election timeout."""
    settings = {"MAX_WAITING_CALLS": 50, "CLIENT_THREADS": 16, "ELECTION_TIMEOUT": 3, "PEER_TIMEOUT": 10}
    cluster: Cluster = make_cluster(size=3, settings=settings)
    cluster.start()
    leader = cluster.leader()
    before = leader.status(60)
    assert before is not None
    counts: list[int] = []

    def flood() -> None:
        until = time.monotonic() + 3.5
        caller = PlainCaller(leader.address)
        with caller.channel:
            while time.monotonic() < until:
                calls = [caller.begin("SET k v", timeout=240) for _ in range(60)]
                counts.append(len([call.result() for call in calls]))

    with ThreadPoolExecutor(4) as pool:
        for done in [pool.submit(flood) for _ in range(4)]:
            done.result()
    after = leader.status(60)
    assert after is not None
    assert (after.term, after.role) == (before.term, "leader"), "the flood has caused an election"
    assert after.revision - before.revision == sum(counts)


@slow_test
def test_calls_of_several_clients_at_once_all_succeed(make_cluster: MakeCluster) -> None:
    """Each client begins as many as a node announces to take."""
    cluster: Cluster = make_cluster(size=3, settings=STEADY)
    cluster.start()
    leader = cluster.leader()
    before = leader.status(60)
    assert before is not None
    callers = [PlainCaller(leader.address) for _ in range(3)]
    with callers[0].channel, callers[1].channel, callers[2].channel:
        for call in [caller.begin("SET k v", timeout=240) for _ in range(900) for caller in callers]:
            call.result()
    after = leader.status(60)
    assert after is not None
    assert (after.term, after.role, after.revision - before.revision) == (before.term, "leader", 2700)


@slow_test
def test_many_values_of_the_largest_size_are_replicated(make_cluster: MakeCluster) -> None:
    """gRPC limits messages to 4 MiB by default, in each direction."""
    cluster: Cluster = make_cluster(size=3)
    cluster.start()
    value = os.urandom(1024 * 1024)
    with cluster.client(timeout=30) as client:
        with ThreadPoolExecutor(8) as pool:
            for done in [pool.submit(client.set, f"k{i}", value) for i in range(12)]:
                done.result()
        assert all(client.get(f"k{i}") == value for i in range(12))
        try:
            client.set("k", value + b"x")
        except Error as error:
            assert error.code == "INVALID_ARGUMENT"  # noqa: PT017  (the class is the library's to choose)
        else:
            raise AssertionError("one byte more was taken")
    cluster.wait_caught_up()
    cluster.kill()
    cluster.start()
    with cluster.client() as client:
        assert client.get("k11") == value


@slow_test
@pytest.mark.builtin_transport  # grpcio does not count connections
@needs_loopback_addresses
@needs_linux
def test_one_address_leaves_connections_to_others_if_there_are_few(make_cluster: MakeCluster) -> None:
    cluster: Cluster = make_cluster(size=1, is_forked=False)
    cluster[1].start(open_files=200)  # half of them are for connections
    cluster.leader()

    def watch(opened: contextlib.ExitStack) -> bytes:
        connection = HTTPConnection(cluster[1].address, timeout=10, source_address=("127.0.0.2", 0))
        opened.callback(connection.close)
        connection.request("POST", "/v3/watch", '{"create_request": {"key": "YQ=="}}')
        return connection.getresponse().readline()

    with contextlib.ExitStack() as opened:
        responses = [watch(opened) for _ in range(100)]
        assert responses[-1] == b"90 connections from 127.0.0.2 are in use (MAX_CONNECTIONS_PER_ADDRESS)\n"
        with cluster.client() as client:
            client.set("k", "v")
