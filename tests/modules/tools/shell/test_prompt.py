"""The program `client.py` on a terminal."""

import os
import signal
import stat
import sys
from pathlib import Path

import pytest

from raftkv.client.client import ClusterMember, NodeStatus
from raftkv.client.keys.entries import Entry
from raftkv.tools.shell.command_table import COMMANDS, parse
from raftkv.tools.shell.prompt import MAX_KEYS, CompletionWords
from tests.support.fake_cluster import FakeCluster, hang_undone
from tests.support.fake_users import FakeUsers
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses, wait_until
from tests.support.terminal import CTRL_C, CTRL_D, ENTER, TAB, UP, Terminal

ROOT = Path(__file__).resolve().parents[4]
PROMPT = "raftkv>"


def start(directory, *arguments):
    environment = {"XDG_STATE_HOME": str(directory / "state"), "HOME": str(directory)}
    return Terminal([sys.executable, str(ROOT / "client.py"), *arguments], environment, str(directory))


@pytest.fixture(scope="module")
def session(tmp_path_factory):
    """One program for all tests that leave it running, and its cluster."""
    with FakeCluster() as cluster, start(tmp_path_factory.mktemp("home"), *cluster.addresses) as terminal:
        terminal.expect(PROMPT)
        yield terminal, cluster


@pytest.fixture
def terminal(session, request):
    """The prompt, whatever the test before has left on its line or on the way."""
    terminal = session[0]
    terminal.type(CTRL_C + request.node.name[:30] + ENTER)
    terminal.expect(f"unknown command '{request.node.name[:30]}'")
    terminal.expect(PROMPT)
    return terminal


@pytest.fixture
def its_cluster(session):
    return session[1]


def say(terminal, line):
    """Type a line; what is shown between it and the next prompt."""
    terminal.type(line + ENTER)
    terminal.expect("\r\n")
    return terminal.expect(PROMPT).replace("\r", "").rstrip("\n")


def test_greeting_names_the_leader(cluster, tmp_path):
    cluster.elect(2)
    with start(tmp_path, *cluster.addresses) as terminal:
        greeting = terminal.expect(PROMPT)
    assert f"3 of 3 members respond, member 2 ({cluster.addresses[1]}) leads" in greeting
    assert "HELP" in greeting


def test_prompt_appears_without_a_server(tmp_path):
    [address] = free_addresses(1)
    with start(tmp_path, address, "--timeout", "0.3") as terminal:
        assert f"no member responds at {address}" in terminal.expect(PROMPT)
        assert "ERROR UNAVAILABLE: " in say(terminal, "GET k")


def test_commands_get_a_response(terminal):
    assert say(terminal, "SET k it's fine") == "OK"
    assert say(terminal, "GET k") == "it's fine"
    assert say(terminal, "") == ""
    assert "SETNX key value" in say(terminal, "help")
    assert "follower" in say(terminal, "STATUS")


def test_syntax_of_other_programs_gets_a_response_with_a_hint(terminal):
    assert say(terminal, "KEYS *").startswith("(KEYS takes the beginning of the keys, not a pattern")
    assert say(terminal, "SET k v EX 10").startswith("OK\n(the value is 'v EX 10': SET has no options")


@slow_test
def test_waiting_command_says_what_it_waits_for(terminal, its_cluster):
    its_cluster.members[3].kill()
    its_cluster.elect(0)
    terminal.type("SET k 1" + ENTER)
    terminal.expect("waits: the members elect a leader (Ctrl-C gives up)")
    its_cluster.members[2].kill()
    terminal.expect("waits: 1 of 3 members respond, a majority is needed (Ctrl-C gives up)")
    for member in (2, 3):
        its_cluster.members[member].start()
    its_cluster.elect(1)
    terminal.expect("\rOK\r\n")


@pytest.mark.parametrize("command", ["GET k", "MEMBER LIST"])
def test_wrong_address_is_not_taken_for_a_lost_majority(tmp_path, command):
    [address] = free_addresses(1)
    with start(tmp_path, address, *command.split()) as terminal:
        terminal.expect(f"waits: nothing responds at {address} (Ctrl-C gives up)")


def test_backup_says_that_it_waits_for_a_leader(cluster, tmp_path):
    cluster.elect(0)
    with start(tmp_path, *cluster.addresses, "BACKUP", "backup") as terminal:
        terminal.expect("waits: the members elect a leader (Ctrl-C gives up)")
        terminal.type(CTRL_C)
        terminal.expect("ERROR CANCELLED: given up by Ctrl-C; no backup was made")


def test_exit_status_tells_whether_any_command_failed(cluster, tmp_path):
    for goodbye, status in ("NONSENSE" + ENTER + "quit" + ENTER, 1), (CTRL_D, 0):
        with start(tmp_path, *cluster.addresses) as terminal:
            terminal.expect(PROMPT)
            terminal.type(goodbye)
            assert terminal.wait() == status


def test_ctrl_c_clears_the_line(terminal, its_cluster):
    terminal.type("SET k wro")
    terminal.expect("wro")
    terminal.type(CTRL_C)
    terminal.type("SET k right" + ENTER)
    terminal.expect("OK")
    assert its_cluster.machine.get(b"k") == b"right"


def test_ctrl_c_between_a_command_and_the_next_prompt_does_not_end_the_client(terminal):
    say(terminal, "SET k 1")
    for delay in range(100):
        terminal.type("GET k" + ENTER)
        terminal.expect("1\r\n")
        sum(range(2000 * delay))  # up to a few milliseconds, in which the client prepares the prompt
        terminal.type(CTRL_C + "typo" + ENTER)
        terminal.expect("unknown command 'typo'")
        terminal.expect(PROMPT)


def test_ctrl_c_interrupts_a_command(terminal, its_cluster):
    say(terminal, "SET k 0")
    its_cluster.next_calls(hang_undone)
    calls = its_cluster.leader.calls
    terminal.type("SET k 1" + ENTER)
    wait_until(lambda: its_cluster.leader.calls > calls, "the write has arrived")
    terminal.type(CTRL_C)
    terminal.expect("ERROR CANCELLED: given up by Ctrl-C; the write may have been applied")
    terminal.expect(PROMPT)
    assert say(terminal, "SET k 2") == "OK"


def test_sigterm_during_a_command_ends_the_client(cluster, with_views, tmp_path):
    with start(tmp_path, *cluster.addresses) as terminal:
        terminal.expect(PROMPT)
        terminal.type("TOP" + ENTER)
        terminal.expect("3 of 3 members respond")
        terminal.send_signal(signal.SIGTERM)
        assert terminal.wait() == 128 + signal.SIGTERM


def test_members_are_still_known_after_ctrl_c(cluster, tmp_path):
    """The only member whose address was given may be the one that has died."""
    cluster.elect(1)
    with start(tmp_path, cluster.addresses[0]) as terminal:
        terminal.expect(PROMPT)
        assert say(terminal, "SET k 1") == "OK"
        cluster.members[1].kill()
        cluster.next_calls(hang_undone)
        cluster.elect(2)
        terminal.type("SET k 2" + ENTER)
        wait_until(lambda: cluster.leader.calls >= 1, "the write has arrived")
        terminal.type(CTRL_C)
        terminal.expect("ERROR CANCELLED")
        terminal.expect(PROMPT)
        assert say(terminal, "SET k 3") == "OK"
        assert cluster.addresses[2] in say(terminal, "STATUS")


def test_history_is_kept_between_runs(cluster, tmp_path):
    with start(tmp_path, *cluster.addresses) as first:
        first.expect(PROMPT)
        say(first, "SET k remembered")
        first.type(UP)
        first.expect("SET k remembered")
        first.type(CTRL_C + CTRL_D)
        first.wait()
    history = tmp_path / "state" / "raftkv" / "history"
    assert stat.S_IMODE(history.stat().st_mode) == 0o600
    assert stat.S_IMODE(history.parent.stat().st_mode) == 0o700
    with start(tmp_path, *cluster.addresses) as second:
        second.expect(PROMPT)
        second.type(UP + UP)
        second.expect("SET k remembered")


def test_passwords_are_neither_shown_nor_kept(tmp_path):
    with (
        FakeCluster(size=1, users=FakeUsers(alice="secret-1")) as cluster,
        start(tmp_path, *cluster.addresses, "--user", "alice") as terminal,
    ):
        terminal.expect("password of alice: ")
        terminal.type("secret-1" + ENTER)
        terminal.expect(PROMPT)
        assert say(terminal, "SET k 1") == "OK"
        terminal.type("USER ADD bob" + ENTER)
        terminal.expect("new password of bob: ")
        terminal.type("secret-2" + ENTER)
        terminal.expect("once more: ")
        terminal.type("another" + ENTER)
        assert "two different passwords" in terminal.expect(PROMPT)
        say(terminal, "USER ADD bob:secret-3")
        assert "secret-1" not in terminal.shown
        assert "secret-2" not in terminal.shown
    history = (tmp_path / "state" / "raftkv" / "history").read_text()
    assert "USER ADD bob" in history
    assert "secret" not in history


@pytest.mark.parametrize("obstacle", ["file", "directory"])
def test_prompt_works_without_a_history_file(cluster, tmp_path, obstacle):
    if obstacle == "file":
        (tmp_path / "state").write_text("not a directory")
    else:
        (tmp_path / "state" / "raftkv" / "history").mkdir(parents=True)
    with start(tmp_path, *cluster.addresses) as terminal:
        terminal.expect(PROMPT)
        assert say(terminal, "SET k v") == "OK"
        terminal.type(CTRL_D)
        assert terminal.wait() == 0


def test_tab_completes_commands_and_keys(terminal):
    terminal.type("STAT" + TAB)
    terminal.expect("STATUS")
    terminal.type(ENTER)
    terminal.expect("follower")
    terminal.expect(PROMPT)
    say(terminal, "SET a-rather-long-key 1")
    terminal.type("get a-ra" + TAB)
    terminal.expect("a-rather-long-key")
    terminal.type(ENTER)
    terminal.expect("1\r\n")


def test_tab_adds_a_space_after_a_command_that_takes_arguments(terminal):
    terminal.type("ge" + TAB + "no-such-key" + ENTER)
    terminal.expect("(nil)")


def test_pasted_value_may_have_several_lines(terminal):
    terminal.type('SET k \x1b[200~{\n  "a": 1\n}\x1b[201~' + ENTER)
    terminal.expect("OK\r\n")
    terminal.expect(PROMPT)
    assert say(terminal, "GET k") == '{\n  "a": 1\n}'


def test_enter_right_after_tab_runs_the_completed_line(terminal):
    """Both come in one piece over a slow line."""
    say(terminal, "SET a-rather-long-key 1")
    terminal.type("get a-ra" + TAB + ENTER)
    terminal.expect("1\r\n")


def test_tab_completes_keys_that_were_listed_and_members(terminal, its_cluster):
    its_cluster.driver.text("SET written-by-another 1")
    assert "written-by-another" in say(terminal, "KEYS")
    terminal.type("get wri" + TAB)
    terminal.expect("written-by-another")
    terminal.type(ENTER)
    terminal.expect("1\r\n")
    terminal.expect(PROMPT)
    terminal.type("MEMBER ADD 3" + TAB)
    terminal.expect(f"MEMBER ADD 3={its_cluster.addresses[2]}")


@pytest.fixture
def known():
    """After a greeting."""
    known = CompletionWords()
    known.remember_members([NodeStatus(id, f"h:{id}", "follower") for id in (1, 2, 13)])
    return known


def learn(known, line, value):
    request = parse(line)
    assert request is not None
    known.learn(request, value)


def offered(known, text):
    typed, words = known.completions(text)
    assert text.endswith(typed)
    return words


def test_commands_are_offered_first_and_to_help(known):
    assert offered(known, "se") == ["SET", "SETNX"]
    assert offered(known, "help re") == ["RELEASE", "RESUME", "RETRY"]
    assert offered(known, "member ") == ["LIST", "ADD", "MOVE", "REMOVE"]
    assert len(offered(known, "")) == len(COMMANDS)
    assert offered(known, "nonsense ") == []


def test_words_and_options_of_the_tools_are_offered(known):
    learn(known, "RANGE", [Entry(b"jobs/1", b"", 1, 1, 1, 0)])
    learn(known, "PUT and-more v", "OK")
    assert offered(known, "watch jo") == offered(known, "RANGE jo") == offered(known, "range a jo") == ["jobs/1"]
    assert offered(known, "lease re") == ["REVOKE"]
    assert offered(known, "lease ") == ["GRANT", "KEEPALIVE", "REVOKE", "TTL", "LIST"]
    assert offered(known, "watch jobs/ --pre") == ["--prefix", "--previous"]
    assert offered(known, "txn if jobs/1 = 1 a") == ["AND", "ABSENT", "and-more"]


def test_keys_are_offered_where_a_key_stands_and_only_there(known):
    learn(known, "SET one 1", "OK")
    learn(known, "GET other", None)
    learn(known, "KEYS o", [b"of another", b"ones", "öl".encode(), b"\xffo", b"o\n", b"o p"])
    for command in ("get", "SET", "del", "CAS", "keys"):
        assert offered(known, f"{command} o") == ["one", "ones", "other"]
    assert offered(known, "get ö") == ["öl"]
    for text in ("set one o", "status o", "transfer o", "backup o"):
        assert offered(known, text) == []


def test_ids_of_members_are_not_offered_as_ids_of_jobs(known):
    assert offered(known, "transfer 1") == offered(known, "member remove 1") == ["1", "13"]
    for command in ("CANCEL", "RETRY", "DISCARD", "RELEASE"):
        assert offered(known, f"{command} mail ") == []


def test_names_that_are_no_keys_are_not_offered_as_keys(known):
    for line in ("LEASE LIST", "USER LIST", "ROLE LIST"):
        learn(known, line, [b"other"])
    assert offered(known, "get ") == []


def test_oldest_keys_are_forgotten_first(known):
    learn(known, "GET first", b"")
    learn(known, "GET last", b"")
    learn(known, "KEYS", [b"%d" % i for i in range(MAX_KEYS - 1)])
    assert offered(known, "get first") == []
    assert offered(known, "get last") == ["last"]
    learn(known, "KEYS", [b"%d" % i for i in range(2 * MAX_KEYS)])
    assert len(offered(known, "get ")) == MAX_KEYS


def test_members_are_offered_by_id_and_to_add_by_address(known):
    assert offered(known, "member remove ") == ["1", "2", "13"]
    assert offered(known, "TRANSFER 1") == ["1", "13"]
    learn(known, "MEMBER REMOVE 13", "OK")
    learn(known, "MEMBER REMOVE 2", None)  # it failed
    learn(known, "MEMBER ADD 4=h:4", "OK")
    assert offered(known, "member remove ") == ["1", "2", "4"]
    assert offered(known, "member add 1") == ["1=h:1", "13=h:13"], "who has been removed may be wanted back"
    learn(known, "MEMBERS", [ClusterMember(7, "h:7", is_learner=False, is_leader=True)])
    assert offered(known, "member remove ") == ["7"]
    learn(known, "STATUS", [NodeStatus(0, "h:7", "unreachable")])
    assert offered(known, "member remove ") == ["7"], "nobody has responded"
    assert offered(known, "member add 7") == ["7=h:7"]


def test_several_pasted_lines_are_several_commands(terminal, its_cluster):
    terminal.type("\x1b[200~SET a 1\nSET b 2\nSET c\x1b[201~ 3" + ENTER)
    wait_until(lambda: its_cluster.machine.get(b"c") == b"3", "the last has been carried out")
    assert [its_cluster.machine.get(key) for key in (b"a", b"b")] == [b"1", b"2"]


def test_text_that_is_not_ascii_can_be_typed(terminal):
    assert say(terminal, "SET straße größe") == "OK"
    assert say(terminal, "GET straße") == "größe"


def test_bytes_that_are_not_utf8_can_be_typed(terminal, its_cluster):
    os.write(terminal._fd, b"SET k \xff\r")
    terminal.expect("OK")
    assert its_cluster.machine.get(b"k") == b"\xff"
