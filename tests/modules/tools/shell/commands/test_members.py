"""ADD with a taken id, and MOVE."""

import pytest

from raftkv import Client
from tests.modules.tools.shell.test_client import PROGRAM, run
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, free_addresses, wait_until
from tests.support.settings import STEADY
from tests.support.terminal import ENTER, Terminal

pytestmark = slow_test


@pytest.fixture
def nodes(tmp_path):
    with Cluster(tmp_path, 3, STEADY, is_forked=True) as nodes:
        nodes.start()
        yield nodes


def test_add_with_a_taken_id_says_so_and_clients_find_the_member_at_its_old_address(nodes):
    (leader, follower, _), [new] = nodes.leader_first(), free_addresses(1)
    words = follower.address, "--timeout=60"
    done = run(*words, "MEMBER", "ADD", f"{leader.id}={new}")
    assert done.out == b"OK\n"
    assert f"is at {leader.address} already, so MEMBER ADD has moved it" in str(done.errors)
    nodes.wait_caught_up(60)
    with Client([follower.address], 60) as client:
        wait_until(lambda: all(row.role != "unreachable" for row in client.status()), "all members are found")
        client.set("k", "v")
    for command in "MOVE", "ADD":
        done = run(*words, "MEMBER", command, f"{leader.id}={leader.address}")
        assert (done.out, bool(done.errors)) == (b"OK\n", False)
    nodes.wait_caught_up(60)
    wait_until(lambda: not any(each.former_addresses for each in follower.status(60).members), "it has responded")
    assert b"there is no member 4" in run(*words, "MEMBER", "MOVE", f"4={new}").out


def test_prompt_asks_before_add_moves_a_member(nodes, tmp_path):
    with Terminal([*PROGRAM, *nodes.addresses], {"XDG_STATE_HOME": str(tmp_path)}, str(tmp_path)) as terminal:
        terminal.expect("raftkv>")
        terminal.type(f"MEMBER ADD 3={free_addresses(1)[0]}{ENTER}")
        terminal.expect("Go on? [y/N]")
        terminal.type(ENTER)
        terminal.expect("nothing was done")
    assert [each.address for each in nodes.client(60).members()] == nodes.founders
