"""All members get new addresses at once: `raftkv set-addresses`."""

from dataclasses import replace

import pytest

from raftkv.client.client import Client
from raftkv.common.protocol.addresses import parse_members
from raftkv.core.raft.configuration import encode_configuration
from raftkv.core.raft.types import Configuration, Entry, EntryKind, HardState
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import read_identity
from raftkv.tools.datadir.main import main
from tests.support.long_tests import slow_test
from tests.support.nodes import QUICK, Members
from tests.support.processes import free_addresses, wait_until

MEMBERS = {1: "10.0.0.1:1", 2: "10.0.0.2:1", 3: "10.0.0.3:1"}
MOVED = ["10.9.0.1:1", "10.9.0.2:1", "10.9.0.3:1"]
CLUSTER = b"c" * 16


@pytest.fixture
def directory(tmp_path):
    storage = Storage(tmp_path / "node-2", member_id=2, members=MEMBERS)
    storage.change_identity(replace(storage.identity, cluster_id=CLUSTER))
    storage.persist(HardState(7, voted_for=3, longest_promise_ms=900), [], 0)
    storage.close()
    return str(tmp_path / "node-2")


@slow_test
def test_cluster_goes_on_at_its_new_addresses_and_its_log_learns_them(tmp_path, capsys):
    members = Members(tmp_path, 3, replace(QUICK, snapshot_log_entries=20, kept_log_bytes=1))
    members.start()
    members.leader()
    with Client(list(members.addresses.values())) as client:
        for i in range(60):
            client.set(f"k{i}", "v")
    # So the old addresses are in the snapshots, too.
    wait_until(lambda: all(node._storage.snapshot for node in members.nodes.values()), "all have a snapshot")
    members.wait_until_equal()
    members.stop()

    members.addresses = dict(enumerate(free_addresses(3), start=1))
    for id in members.addresses:
        assert main(["set-addresses", str(tmp_path / str(id)), *members.addresses.values()]) == 0
    members.start()

    def is_settled():
        nodes = members.nodes.values()
        return all(not n._storage.identity.new_addresses for n in nodes)

    wait_until(is_settled, "the new addresses are committed everywhere")
    for node in members.nodes.values():
        assert node._replica.raft.log.configurations.latest.addresses == members.addresses
    with Client([members.addresses[1]]) as client:
        assert client.get("k0") == b"v"
        assert {member.id: member.address for member in client.members()} == members.addresses
        # From now on the log counts, so one member may move again.
        client.add_member(3, "127.0.0.1:1")
        assert {member.id: member.address for member in client.members()}[3] == "127.0.0.1:1"
    members.close()
    assert not any(members.failures.values())


def test_vote_and_promises_stay(directory, capsys):
    before = read_identity(directory)
    assert main(["set-addresses", directory, *MOVED, "--cluster-id", CLUSTER.hex()]) == 0
    after = read_identity(directory)
    assert after.members == dict(enumerate(MOVED, 1))
    assert (after.incarnation, after.cluster_id, after.address) == (before.incarnation, CLUSTER, MOVED[1])
    storage = Storage(directory, member_id=2, members=after.members)
    assert storage.hard_state == HardState(7, voted_for=3, longest_promise_ms=900)
    storage.close()


def test_commands_for_the_others_and_for_the_start_are_printed(directory, capsys):
    assert main(["set-addresses", directory, *MOVED]) == 0
    lines = capsys.readouterr().out.splitlines()
    words = "1=10.9.0.1:1 2=10.9.0.2:1 3=10.9.0.3:1"
    assert lines[2] == f"  raftkv set-addresses DIRECTORY {words} --cluster-id {CLUSTER.hex()}"
    assert lines[4] == f"  raftkv-node 2 {words} --data-dir {directory}"


def test_only_member_that_has_joined_later_is_started_with_its_own_address(tmp_path, capsys):
    directory = str(tmp_path / "joined")
    Storage(directory, member_id=4, members=None, cluster_id=CLUSTER, address="10.0.0.4:1", joined=9).close()
    assert main(["set-addresses", directory, "4=10.9.0.4:1"]) == 0
    assert capsys.readouterr().out.splitlines()[-1] == f"  raftkv-node 4 --join 10.9.0.4:1 --data-dir {directory}"


@pytest.mark.parametrize(
    ("words", "status", "says"),
    [
        ([*MOVED, "--cluster-id", "d" * 32], 1, "belongs to another cluster, 6363"),
        ([*MOVED[:2]], 1, r"knows member 3 too; give the addresses of all members"),
        (["1=10.9.0.1:1", "3=10.9.0.3:1"], 1, "knows member 2 too"),
        (["0.0.0.0:1", *MOVED[1:]], 2, "0.0.0.0:1 means every address of a machine"),
        ([MOVED[0], MOVED[0]], 2, "is given twice"),
    ],
)
def test_list_that_does_not_fit_the_directory_changes_nothing(directory, capsys, words, status, says):
    before = read_identity(directory)
    assert main(["set-addresses", directory, *words]) == status
    assert says in capsys.readouterr().err
    assert read_identity(directory) == before


def test_removed_founding_member_gets_another_address_if_a_member_has_its_own(directory, capsys):
    """Otherwise the list of founding members, which the node is started with, would have the address twice."""
    left = {member: MEMBERS[member] for member in (1, 2)}
    removal = Configuration(frozenset(left), addresses=left)
    storage = Storage(directory, member_id=2, members=MEMBERS)
    storage.persist(None, [Entry(1, 7, EntryKind.CONFIGURATION, encode_configuration(removal))], 0)
    storage.close()
    before = read_identity(directory)
    assert main(["set-addresses", directory, MEMBERS[3], MOVED[1]]) == 1
    assert "give it any other address (3=<address>)" in capsys.readouterr().err
    assert read_identity(directory) == before
    assert main(["set-addresses", directory, MEMBERS[3], MOVED[1], f"3={MOVED[2]}"]) == 0
    _, _, *founders, _, _ = capsys.readouterr().out.splitlines()[-1].split()
    assert parse_members(founders) == {1: MEMBERS[3], 2: MOVED[1], 3: MOVED[2]}


def test_running_node_and_strange_directory_are_refused(directory, tmp_path, capsys):
    storage = Storage(directory, member_id=2, members=MEMBERS)
    assert main(["set-addresses", directory, *MOVED]) == 1
    assert "its node is running; stop it first" in capsys.readouterr().err
    storage.close()
    assert main(["set-addresses", str(tmp_path), *MOVED]) == 1
    assert "holds no identity of a node" in capsys.readouterr().err
    assert [path.name for path in tmp_path.iterdir()] == ["node-2"]


def test_address_of_an_unknown_member_points_to_member_add(directory, capsys):
    assert main(["set-addresses", directory, *MOVED, "10.9.0.4:1"]) == 0
    assert "knows no member 4, and this command adds none: MEMBER ADD" in capsys.readouterr().out
