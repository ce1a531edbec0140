"""Members that return with an empty disk, or with an outdated one."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.client.client import Client
from raftkv.core.raft.member import Follower
from raftkv.core.raft.messages import RequestVoteReply
from raftkv.core.raft.types import EntryKind
from raftkv.core.replica.inputs import Unreachable
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import read_identity
from raftkv.server.node.node import NodeRuntime
from raftkv.server.node.startup import bind_ports
from raftkv.tools.page_checks import page_checks
from tests.support.long_tests import slow_test
from tests.support.nodes import Members
from tests.support.places import find_place
from tests.support.processes import wait_until

OLD, NEW = b"o" * 16, b"n" * 16


@pytest.mark.parametrize(("incarnation", "role"), [(OLD, "candidate"), (NEW, "pre-candidate")])
def test_incarnation_stored_by_an_earlier_version_has_the_vote_until_the_log_names_one(
    steady, tmp_path, incarnation, role
):
    with closing(Storage(tmp_path / "1", member_id=1, members=steady.addresses)) as storage:
        storage.change_identity(replace(storage.identity, peers={2: (0, OLD)}))
    node = steady.open(1)
    stand(node)

    node.host.submit(RequestVoteReply(2, 1, 1, granted=True, pre_vote=True, incarnation=incarnation))

    assert node.status().role == role


# ---- an old directory that returns -----------------------------------------------------------------------------------


@slow_test
def test_removed_member_that_returns_has_no_vote(steady: Members, tmp_path: Path) -> None:
    """It lacks an entry that its successor has acknowledged, and could elect a leader that lacks it too."""
    steady.start()
    leader = steady.elect(1)
    with Client([steady.addresses[1]]) as client:
        client.set("a", "1")
        steady.stop(2)  # its machine is given up
        client.remove_member(2)
        client.add_member(2, steady.addresses[2])
        join(steady, 2, tmp_path / "the new 2")
        wait_until(lambda: steady.nodes[3].status().membership_of(2) == "voter", "the new member has a vote")
        steady.stop(3)
        client.set("a", "2")
    # The end of the client's session is one more entry, for which nobody has waited yet.
    last = leader.status().last_log_index
    wait_until(lambda: steady.nodes[2].status().last_log_index >= last, "the new member 2 has all entries")
    steady.stop()

    steady.start(2, 3)  # the old member 2
    stand(steady.nodes[3])
    wait_until(lambda: 2 in steady.nodes[3].status().wiped, "node 3 has a response of the old member")
    assert steady.nodes[3].status().role != "leader"
    steady.stop(2)

    join(steady, 2, tmp_path / "the new 2")
    assert steady.ask(steady.elect(2), "GET a").data == "2"


def join(members: Members, id: int, directory: Path) -> None:
    """Start a node as `--join` does."""
    fail = members.failures[id].append
    place = find_place(id, read_identity(directory), members.addresses.values())
    sockets = bind_ports(members.config, place.address)
    storage = Storage(
        directory, member_id=id, members=None, cluster_id=place.cluster_id, address=place.address, joined=place.joined
    )
    node = members.nodes[id] = NodeRuntime(members.config, storage, sockets, None, fail, page_checks)
    node.start()


def stand(node: NodeRuntime) -> None:
    """Let the node ask for votes now."""
    role = node._replica.raft.role
    assert isinstance(role, Follower)
    role.election_deadline = 0.0
    node.host.submit(Unreachable(node.host.membership.me))  # any input will do


def test_each_process_begins_a_term_with_another_entry_and_keeps_the_cluster(tmp_path):
    """So even a member that is put back to a copy, and leads the same term again, can be told from its former self."""
    with closing(Members(tmp_path, 1)) as members:
        clusters = set()
        for _ in range(3):
            members.start()
            clusters.add(members.leader().state.cluster_id)
            members.stop()
    with closing(Storage(tmp_path / "1", member_id=1, members=members.addresses)) as storage:
        entries = storage.entries(1, storage.last_index(), 1 << 20)
        assert clusters == {storage.identity.cluster_id}
    assert len({entry.payload for entry in entries if entry.kind is EntryKind.NO_OP}) == 3
