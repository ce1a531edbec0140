"""A node joins a copy of a cluster while the original still runs.

The first entries that the node receives have the original's addresses, and the original has the same cluster id."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import grpc
import pytest

from raftkv import Client
from raftkv.core.raft.messages import AppendEntries
from raftkv.core.replica.inputs import Input
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import read_identity
from raftkv.server.node.node import NodeRuntime
from raftkv.server.node.startup import bind_ports
from raftkv.server.peers.bootstrap.drivers.founding import StartMode
from raftkv.tools.datadir.main import main as admin
from raftkv.tools.page_checks import page_checks
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.raft_pb2_grpc import RaftNodeStub
from tests.support.etcd_calls import Calls
from tests.support.nodes import STEADY, Members
from tests.support.places import find_place
from tests.support.processes import free_addresses, wait_until


class SlowNode(NodeRuntime):
    """Receives no entry after `last_index`."""

    last_index = 0

    def start(self) -> None:
        rounds = self._rounds
        self.lock.attach(
            Mock(wraps=rounds, run_round=lambda inputs, now: rounds.run_round([*map(self._shortened, inputs)], now))
        )
        super().start()

    def _shortened(self, item: Input) -> Input:
        if not isinstance(item, AppendEntries):
            return item
        return replace(item, entries=tuple(entry for entry in item.entries if entry.index <= self.last_index))


@pytest.fixture
def original(tmp_path: Path) -> Iterator[Members]:
    """Nodes 1 and 2 are voters, and the last entry is a configuration with their addresses."""
    with closing(Members(tmp_path / "original", 2, STEADY)) as members:
        members.start()
        members.elect(1)
        with Client([members.addresses[1]]) as client:
            client.add_member(3, *free_addresses(1))
            client.remove_member(3)
        yield members
    assert not any(members.failures.values())


@pytest.fixture
def copy(tmp_path: Path) -> Iterator[Members]:
    with closing(Members(tmp_path / "copy", 2, STEADY)) as members:
        yield members
    assert not any(members.failures.values())


def remove_node_2(original: Members) -> None:
    with Client([original.addresses[1]]) as client:
        client.remove_member(2)
    original.stop(2)


def join_a_copy(original: Members, copy: Members, directory: Path, last_index: int) -> SlowNode:
    """Copy node 1 and run both. Then let a new node 2 join the copy, and receive the entries up to `last_index`."""
    original.stop()
    shutil.copytree(directory / "original/1", directory / "copy/1")
    assert admin(["set-addresses", str(directory / "copy/1"), *copy.addresses.values()]) == 0
    original.start(1)
    copy.start(1)
    with Client([copy.addresses[1]]) as client:
        client.add_member(2, copy.addresses[2])
    place, fail = find_place(2, None, [copy.addresses[1]]), copy.failures[2].append
    sockets = bind_ports(STEADY, place.address)
    storage = Storage(
        directory / "copy/2",
        member_id=2,
        members=None,
        cluster_id=place.cluster_id,
        address=place.address,
        joined=place.joined,
    )
    copy.nodes[2] = node = SlowNode(STEADY, storage, sockets, None, fail, page_checks, mode=StartMode(is_placed=True))
    node.last_index = last_index
    node.start()
    wait_until(lambda: node.status().applied_index == last_index, "node 2 has the original's entries")
    return node


def once_served(call: Callable[[], Any]) -> Any:
    """A node refuses most calls of etcd's API until it has noticed that its log names it as a voter."""

    def respond() -> Any:
        with suppress(grpc.RpcError):
            return call()

    return wait_until(respond, "node 2 serves the call")


def catch_up(node: SlowNode, copy: Members) -> None:
    node.last_index = 1 << 62
    copy.ask_leader("SET k v")  # so the leader notices at once that the node lacks entries
    wait_until(
        lambda: not node.status().configuration.learners and node.status().configuration.incarnations, "it votes"
    )


def test_node_that_replaces_a_voter_forwards_writes_only_to_the_copy(
    original: Members, copy: Members, tmp_path: Path
) -> None:
    last_index = original.leader().status().last_log_index
    remove_node_2(original)
    node = join_a_copy(original, copy, tmp_path, last_index)
    with Calls(copy.addresses[2]) as calls:
        node.apis.gate.tick()  # it looks at its log only ten times a second
        for call in (calls.Cluster.MemberList, lambda: calls.KV.Put(key=b"early", value=b"v")):
            with pytest.raises(grpc.RpcError) as refused:
                call()
            assert refused.value.code() is grpc.StatusCode.UNAVAILABLE, "so the client tries another member"
        assert original.ask_leader("KEYS").data == ""
        identity = read_identity(tmp_path / "copy/2")
        assert identity is not None
        assert identity.address == copy.addresses[2], "it would listen there after a restart"

        catch_up(node, copy)
        once_served(lambda: calls.KV.Put(key=b"late", value=b"v"))
    assert copy.ask_leader("GET late").data == "v"


def test_joining_node_directs_clients_only_to_the_copy(original: Members, copy: Members, tmp_path: Path) -> None:
    remove_node_2(original)
    node = join_a_copy(original, copy, tmp_path, original.leader().status().last_log_index)
    stub = RaftNodeStub(copy.channel_to(node))  # type: ignore[no-untyped-call]

    def named() -> tuple[str, list[str]]:
        """The leader's address in a redirect, and the addresses in Status."""
        members = stub.Status(wire.StatusRequest()).members
        return copy.ask(node, "SET k v").leader_address, [member.address for member in members]

    assert named() == ("", [copy.addresses[2]])
    catch_up(node, copy)
    wait_until(lambda: named() == (copy.addresses[1], [*copy.addresses.values()]), "it names the copy's members")
