"""The command TOP, as a person and as a script use it."""

import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from raftkv import Client
from raftkv.common.protocol.versions import TOO_OLD
from raftkv.testing import RaftCluster
from raftkv.tools.shell.top.live import ClusterObserver, is_quit
from raftkv.wire.raft_pb2 import Member
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import free_addresses, wait_until
from tests.support.settings import STEADY
from tests.support.terminal import CTRL_C, Terminal

CLIENT = str(Path(__file__).resolve().parents[5] / "client.py")


@pytest.fixture(scope="module")
def real():
    with RaftCluster(3, STEADY) as cluster:
        yield cluster


def run(*arguments):
    return subprocess.run([sys.executable, CLIENT, *arguments], capture_output=True, text=True, timeout=60)


@slow_test
def test_script_gets_one_picture(real):
    wait_until(lambda: "3 of 3 members respond" in run("top", real.addresses[0]).stdout, "all members in time")
    done = run("top", real.addresses[0])
    assert (done.returncode, done.stderr) == (0, "")
    assert all(address in done.stdout for address in real.addresses)
    assert "has the votes of a majority" in done.stdout


def test_json_output_has_the_observed_state_of_the_cluster(real):
    reply = json.loads(run("--json", "top", real.addresses[0]).stdout)
    assert [member["id"] for member in reply["value"]["members"]] == [1, 2, 3]


@pytest.mark.parametrize("key", ["q", "\x1b", CTRL_C])
@slow_variants
def test_terminal_shows_the_cluster_until_a_key_is_pressed(real, tmp_path, key):
    with Terminal([sys.executable, CLIENT, "top", real.addresses[0]], {"LINES": "30"}, str(tmp_path)) as terminal:
        for _ in range(3):
            terminal.expect("3 of 3 members respond")
        terminal.type(key)
        assert terminal.wait() == 0


@pytest.mark.parametrize("options", [[], ["--once"]])
@slow_variants
def test_terminal_without_a_size_shows_the_cluster(real, tmp_path, options):
    no_size = {"COLUMNS": "", "LINES": ""}  # a new pseudo-terminal reports 0 by 0
    with Terminal([sys.executable, CLIENT, real.addresses[0], "top", *options], no_size, str(tmp_path)) as terminal:
        terminal.expect("members respond")


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (b"qq", True),
        (b"\x1b[Aq", True),
        (b"\x1b\x1b", True),
        (b"", True),
        (b"\x1b[A", False),
        (b"\x1bOB", False),
        (b"x", False),
        (b"\n", False),
    ],
)
def test_key_that_quits_is_recognized_among_others(keys, expected):
    assert is_quit(keys) == expected


@slow_test
def test_members_older_than_the_oldest_peer_release_are_shown_with_how_to_upgrade(cluster):
    assert TOO_OLD in run("top", "--once", *cluster.addresses).stdout


def test_member_is_followed_to_its_new_address(cluster, with_views):
    with Client(cluster.addresses) as client, closing(ClusterObserver(client)) as observed:
        observed.observe()
        cluster.members[2].move()

        def places():
            return [member["address"] for member in observed.observe()["members"] if member["state"] == "up"]

        wait_until(lambda: places() == cluster.addresses, "all members respond")


def test_members_are_asked_at_forwarded_ports(cluster, with_views, monkeypatch):
    listed = [Member(id=id, address=address) for id, address in enumerate(free_addresses(3), 1)]
    monkeypatch.setattr(cluster, "named_members", lambda: listed)
    with Client(cluster.addresses) as client, closing(ClusterObserver(client)) as observed:
        members = observed.observe()["members"]
        assert [(member["address"], member["error"]) for member in members] == [(m.address, "") for m in listed]

        cluster.members[2].kill()
        wait_until(lambda: observed.observe()["members"][1]["error"], "member 2 is unreachable")
        cluster.members[2].start()
        wait_until(lambda: not observed.observe()["members"][1]["error"], "member 2 responds again")


@slow_test
def test_unreachable_cluster_is_an_error():
    done = run("top", *free_addresses(1))
    assert (done.returncode, done.stdout.partition(":")[0]) == (1, "ERROR UNAVAILABLE")
