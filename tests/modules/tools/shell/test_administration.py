"""The commands about the members and the leader."""

import json
import sys

import grpc
import pytest

from raftkv.client.administration import ClusterMember, NodeStatus
from raftkv.tools.shell.responses import TextPrinter
from tests.modules.tools.shell.test_client import json_replies, run
from tests.support.addresses import IPV6_HOSTS
from tests.support.fake_cluster import FakeCluster

# ---- the program -----------------------------------------------------------------------------------------------------


def test_members_command_lists_the_members(cluster: FakeCluster):
    cluster.learners.add(3)
    done = run(*cluster.addresses, "-c", "MEMBERS")
    assert [line.split() for line in done.out.decode().splitlines()] == [
        ["id", "address", "role"],
        ["1", cluster.addresses[0], "leader"],
        ["2", cluster.addresses[1], "voter"],
        ["3", cluster.addresses[2], "learner"],
    ]
    done = run(*cluster.addresses, "--json", "-c", "MEMBERS")
    rows = json.loads(done.out)["value"]
    assert rows[2] == {
        "id": 3,
        "address": cluster.addresses[2],
        "is_learner": True,
        "is_leader": False,
        "is_wiped": False,
        "member_address": "",
    }


def test_table_labels_the_client_address_and_the_peer_address(capsys):
    TextPrinter(sys.stdout).value([ClusterMember(1, "a:2379", False, True, member_address="a:2380")])
    headings, row = capsys.readouterr().out.splitlines()
    assert headings.index("client address") == row.index("a:2379")
    assert headings.index("member address") == row.index("a:2380")


def test_table_shows_ipv6_addresses_unchanged(capsys):
    addresses = [f"{host}:1" for host in IPV6_HOSTS]
    TextPrinter(sys.stdout).value([ClusterMember(1, address, False, False) for address in addresses])
    assert [line.split()[1] for line in capsys.readouterr().out.splitlines()[1:]] == addresses


def test_status_does_not_call_a_node_unreachable_that_waits_for_init(capsys):
    TextPrinter(sys.stdout).value([NodeStatus(0, "h:1", "unreachable", awaits_users=waits) for waits in (True, False)])
    _, *rows, reason = capsys.readouterr().out.splitlines()
    assert [row.split()[2] for row in rows] == ["waiting", "unreachable"]
    assert "raftkv init" in reason


def test_add_and_remove_commands_change_the_members(cluster: FakeCluster):
    done = run(*cluster.addresses, "-c", "MEMBER ADD 4=[::1]:50051", "-c", "MEMBER remove 2")
    assert done.out.decode() == "OK\nOK\n"
    added, removed = cluster.changes
    assert (added.add.id, added.add.address, removed.remove) == (4, "[::1]:50051", 2)


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("MEMBER ADD 4", "expected MEMBER ADD id=address; nothing was done"),
        ("MEMBER ADD four=h:1", "'four' is not a member's id: an id is a whole number from 1 on; nothing was done"),
        ("MEMBER ADD 4=h:0", "'h:0': a port lies between 1 and 65535; nothing was done"),
        ("MEMBER ADD", "expected MEMBER ADD id=address; nothing was done"),
        ("MEMBER REMOVE x", "'x' is not a member's id: an id is a whole number from 1 on; nothing was done"),
    ],
)
def test_invalid_change_of_members_gives_an_error_of_one_line(cluster: FakeCluster, command: str, error: str):
    done = run(*cluster.addresses, "-c", command)
    assert done.out.decode() == f"ERROR INVALID_ARGUMENT: {error}\n"
    assert done.status == 1
    assert not cluster.changes


# ---- the program -----------------------------------------------------------------------------------------------------


def test_transfer_command_says_who_leads(cluster: FakeCluster):
    done = run(*cluster.addresses, "-c", "TRANSFER 3", "-c", "transfer 2")
    assert done.out.decode() == "node 3 leads\nnode 2 leads\n"
    assert done.status == 0


def test_transfer_command_needs_no_target(cluster: FakeCluster):
    assert json_replies(*cluster.addresses, "-c", "TRANSFER") == [{"ok": True, "value": "node 2 leads"}]


def test_refused_transfer_gives_an_error_of_one_line(cluster: FakeCluster):
    refusal = (grpc.StatusCode.FAILED_PRECONDITION, "node 9 is not a voting member; nothing has been done")
    cluster.transfer_script = [refusal, refusal]
    done = run(*cluster.addresses, "-c", "TRANSFER 9")
    [reply] = json_replies(*cluster.addresses, "-c", "TRANSFER 9")
    assert done.out.decode() == "ERROR FAILED_PRECONDITION: node 9 is not a voting member; nothing has been done\n"
    assert done.status == 1
    assert (reply["code"], reply["outcome"]) == ("FAILED_PRECONDITION", "not_applied")


@pytest.mark.parametrize(
    "line", ["TRANSFER three", "TRANSFER 0", "TRANSFER -1", "TRANSFER 1 2", "TRANSFER " + 5000 * "9"]
)
def test_transfer_command_refuses_an_invalid_id(cluster: FakeCluster, line: str):
    done = run(*cluster.addresses, "-c", line)
    assert done.out.decode().startswith("ERROR INVALID_ARGUMENT: expected TRANSFER [id]")
    assert cluster.transfers == []
