"""The program `client.py` with `-c` and with piped input, as scripts and other programs use it."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftkv.tools.shell import runner as shell
from raftkv.tools.shell.command_table import COMMANDS, note, parse
from raftkv.tools.shell.main import main
from tests.support.fake_cluster import FakeCluster, hang_undone, lose_request, respond
from tests.support.fake_users import FakeUsers
from tests.support.long_tests import slow_test
from tests.support.processes import free_addresses, wait_until
from tests.support.programs import run_main, run_until_ctrl_c

ROOT = Path(__file__).resolve().parents[4]
PROGRAM = [sys.executable, str(ROOT / "client.py")]


def run(*arguments, stdin=b""):
    return run_main(main, *arguments, stdin=stdin)


@contextmanager
def started(*arguments: str):
    """The program in a process of its own, which does not outlive the test."""
    with subprocess.Popen([*PROGRAM, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture
def commands(cluster: FakeCluster):
    """Runs the program with a `-c` for each command; gives back what it printed. All of them must succeed."""

    def run_commands(*commands: str):
        done = run(*cluster.addresses, *[word for command in commands for word in ("-c", command)])
        assert (done.status, done.errors) == (0, b"")
        return done.out.decode()

    return run_commands


# ---- responses -------------------------------------------------------------------------------------------------------


def test_syntax_of_other_programs_gives_a_hint_once_on_stderr(cluster):
    done = run(*cluster.addresses, stdin=b"SET k v EX 10\nSET l v EX 20\nKEYS *\n")
    assert (done.status, done.out) == (0, b"OK\nOK\n")
    notes = done.errors.decode().splitlines()
    assert [note.partition(" ")[0] for note in notes] == ["(the", "(KEYS"]


def test_each_command_has_its_response(commands: Callable[..., str]):
    session = {
        "SET k v": "OK",
        "GET k": "v",
        "get missing": "(nil)",
        "DEL k": "1",
        "Del k ": "0",
        "SETNX k first": "1",
        "SETNX k second": "0",
        "CAS k wrong new": "0",
        "CAS k first new": "1",
        "  GET  k": "new",
        "SET a ''": "OK",
        "KEYS": "a\nk",
        "KEYS k": "k",
        "KEYS none": "",
        "GET a": "",
    }
    replies = commands(*session)
    assert replies == "".join(f"{reply}\n" for command, reply in session.items() if command != "KEYS none")


def test_command_may_follow_the_addresses(cluster):
    """As with redis-cli. The shell has split the words, so quotes and options in them mean nothing."""
    for words in (["SET", "it's", '-x  "y"'], ["get", "it's"]):
        assert run(*cluster.addresses, *words).status == 0
    assert run(cluster.addresses[0], "GET", "it's", "--json").out == b'{"ok": true, "value": "-x  \\"y\\""}\n'
    assert run("--json", cluster.addresses[0], "KEYS").out == b'{"ok": true, "value": ["it\'s"]}\n'
    assert run(cluster.addresses[0], "SET", "k", "two", "words").out.startswith(b"ERROR INVALID_ARGUMENT: expected SET")


def test_without_an_address_the_variable_overrides_the_default(cluster, monkeypatch):
    monkeypatch.setattr("raftkv.client.arguments.DEFAULT_ADDRESS", cluster.addresses[0])
    assert run("SET", "k", "v", "--timeout", "0.3").status == 1  # nothing listens at the address of tests/conftest.py
    monkeypatch.delenv("RAFTKV_ADDRESSES")
    assert run("SET", "k", "v").out == b"OK\n"
    assert run("-c", "GET k").out == run(stdin=b"GET k").out == b"v\n"


def test_hint_names_serve_if_nothing_listens_at_the_default_address(monkeypatch):
    monkeypatch.setattr("raftkv.client.arguments.DEFAULT_ADDRESS", *free_addresses(1))
    monkeypatch.delenv("RAFTKV_ADDRESSES")
    done = run("GET", "k", "--timeout", "1.5")
    assert done.errors.endswith(b" serve` starts a node)\n")
    assert (done.status, done.errors.count(b"\n")) == (1, 1)


@pytest.mark.parametrize("line_end", ["\n", "\r"])
def test_comment_lines_are_ignored(cluster, line_end):
    lines = ["# it's a comment", "SET k a # b", "  #SET k c", "GET k"]
    done = run(*cluster.addresses, stdin=line_end.join(lines).encode())
    assert (done.status, done.out, done.errors) == (0, b"OK\na # b\n", b"")


@pytest.mark.parametrize("options", [[], ["--stop-at-error"]])
def test_script_runs_nothing_after_the_first_failure(cluster, options):
    lines = ["SET a 1", "DEL missing", "FROBNICATE", "SET b 2", "# a comment", "", "NONSENSE", "EXIT", "SET c 3"]
    for done in (
        run(*cluster.addresses, *options, stdin="\n".join(lines).encode()),
        run(*cluster.addresses, *options, "-c", *lines),
    ):
        assert (done.status, [line[:5] for line in done.out.splitlines()]) == (1, [b"OK", b"0", b"ERROR"])
        assert b"so 2 commands were not run; --keep-going" in done.errors
    assert run(*cluster.addresses, "KEYS").out == b"a\n"


@pytest.mark.parametrize(("is_closed", "not_run"), [(True, "1 command was"), (False, "any further commands were")])
def test_script_stops_without_waiting_for_the_writer_of_its_pipe(cluster, monkeypatch, capsys, is_closed, not_run):
    reader, writer = os.pipe()
    with open(reader, encoding="utf-8") as commands, open(writer, "wb", buffering=0) as pipe:
        pipe.write(b"NONSENSE\nSET a 1\n")
        if is_closed:
            pipe.close()
        monkeypatch.setattr(sys, "stdin", commands)
        assert main(cluster.addresses) == 1
    assert f"so {not_run} not run" in capsys.readouterr().err
    assert run(*cluster.addresses, "KEYS").out == b""


def test_typo_does_not_end_a_typed_session_whose_output_is_piped(cluster, monkeypatch):
    monkeypatch.setattr("raftkv.tools.shell.main.is_terminal", lambda stream: stream is sys.stdin)
    done = run(*cluster.addresses, stdin=b"NONSENSE\nSET a 1\n")
    assert (done.status, done.out.splitlines()[1:]) == (1, [b"OK"])


def test_help_after_a_command_describes_it(cluster):
    for words in (["get", "--help"], [cluster.addresses[0], "GET", "-h"]):
        done = run(*words)
        assert (done.status, done.errors) == (0, b"")
        assert done.out.startswith(b"GET key ")
    assert b"raftkv restore" in run("BACKUP", "--help").out
    for name, command in COMMANDS.items():
        assert run(cluster.addresses[0], name, "--help").out.startswith(command.usage.encode()), name
    run(cluster.addresses[0], "SET", "k", "--help")
    assert run(cluster.addresses[0], "GET", "k").out == b"--help\n"


def test_command_of_another_program_gets_the_same_hint_as_an_argument(cluster, monkeypatch):
    hint = run(*cluster.addresses, "-c", "DECR n").out
    assert b"unknown command 'DECR': INCR key -1 subtracts 1" in hint
    assert run(*cluster.addresses, "DECR", "n").out == hint
    monkeypatch.setenv("RAFTKV_ADDRESSES", cluster.addresses[0])
    assert run("DECR", "n").out == hint
    assert b"unknown command 'FROBNICATE': HELP lists the commands" in run("FROBNICATE", "n").errors


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\r\n", "\r"])
def test_file_of_commands_can_have_any_usual_encoding_and_line_ends(cluster, encoding, line_end):
    done = run(cluster.addresses[0], stdin=f"SET k größe{line_end}GET k{line_end}".encode(encoding))
    assert (done.status, done.out, done.errors) == (0, "OK\ngröße\n".encode(), b"")


@pytest.mark.parametrize("text", ["\f", "\u00a0", "GET k\r\u2003"])
def test_line_of_unusual_white_space_is_an_unknown_command(cluster, text):
    done = run(cluster.addresses[0], stdin=text.encode())
    assert (done.status, done.errors) == (1, b"")
    assert done.out.startswith(b"ERROR INVALID_ARGUMENT: ")


def test_bytes_of_a_legacy_encoding_are_sent_with_a_warning(cluster):
    done = run(cluster.addresses[0], stdin=b"SET k gr\xf6\xdfe\nGET k\n")
    assert (done.status, done.out) == (0, b"OK\ngr\xf6\xdfe\n")
    assert b": line 1 is not in UTF-8, its bytes are sent as they are" in done.errors
    assert done.errors.count(b"\n") == 1


def test_damaged_file_of_commands_gives_an_error_of_one_line_and_status_1(cluster):
    done = run(cluster.addresses[0], stdin="SET k 1\n".encode("utf-16") + b"x")
    assert (done.status, done.out) == (1, b"OK\n")
    assert b": standard input is damaged, or not text: it begins like text in UTF-16\n" in done.errors


def test_piped_lines_get_a_response_in_order_without_prompt_or_banner(cluster: FakeCluster):
    done = run(cluster.addresses[0], stdin=b"SET k v\n\n   \nGET k\nGET missing")
    assert (done.status, done.out, done.errors) == (0, b"OK\nv\n(nil)\n", b"")


@slow_test
def test_response_comes_before_the_next_line_is_read(cluster: FakeCluster):
    with started(*cluster.addresses) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        for i in range(3):
            process.stdin.write(b"SET k %d\n" % i)
            process.stdin.flush()
            assert process.stdout.readline() == b"OK\n"
        process.stdin.close()
        assert process.wait(20) == 0


def test_status_prints_one_line_for_each_member(cluster: FakeCluster):
    cluster.members[3].kill()
    lines = run(*cluster.addresses, "-c", "STATUS").out.decode().splitlines()
    assert " ".join(lines[0].split()) == "id address role term leader commit applied last log keys version"
    assert [line.split()[-1] for line in lines[1:]] == ["fake", "fake", "-"]
    assert [line.split()[:4] for line in lines[1:]] == [
        ["1", cluster.addresses[0], "leader", "1"],
        ["2", cluster.addresses[1], "follower", "1"],
        ["3", cluster.addresses[2], "unreachable", "-"],
    ]


def test_status_gives_the_reason_why_members_are_unreachable():
    with FakeCluster(users=FakeUsers(alice="secret")) as cluster:
        done = run(*cluster.addresses, "-c", "STATUS")
    assert done.status == 1
    assert done.out.count(b"unreachable") == 3
    assert done.errors.startswith(b"(unreachable: user name is empty; authentication is on: give a name and a password")
    assert done.errors.count(b"user name is empty") == 1


def test_status_fails_only_if_no_member_responds(cluster: FakeCluster):
    for id, status in (3, 0), (2, 0), (1, 1):
        cluster.members[id].kill()
        done = run(*cluster.addresses, "--json", "STATUS")
        reply = json.loads(done.out)
        assert (done.status, reply["ok"]) == (status, status == 0)
        assert [row["role"] for row in reply["value"]].count("unreachable") == 4 - id
    assert (reply["code"], reply["outcome"]) == ("UNAVAILABLE", "not_applied")


def test_help_names_every_command(commands: Callable[..., str]):
    text = commands("HELP")
    for usage in ("SET key value", "GET key", "DEL key", "SETNX key value", "CAS key expected new", "KEYS [prefix]"):
        assert usage in text
    for word in ("STATUS", "HELP", "EXIT"):
        assert word in text
    assert commands("help cas").count("\n") == 1


def test_exit_skips_the_commands_after_it(commands: Callable[..., str]):
    assert commands("SET k 1", "exit", "SET k 2") == "OK\n"
    assert commands("GET k") == "1\n"


# ---- bytes and lines ----------------------------------------------------------------------------------------------


@slow_test
def test_bytes_that_are_not_utf8_are_kept(cluster: FakeCluster):
    done = run(*cluster.addresses, stdin=b"SET \xff\xfe \x80 raw \xc3\nGET \xff\xfe\nKEYS\n")
    assert done.out == b"OK\n\x80 raw \xc3\n\xff\xfe\n"
    by_argument = subprocess.run([*PROGRAM, *cluster.addresses, "-c", b"GET \xff\xfe"], capture_output=True, check=True)
    assert by_argument.stdout == b"\x80 raw \xc3\n"


def test_value_with_newlines_is_printed_as_it_is(commands: Callable[..., str]):
    assert commands("SET k 'one\ntwo'", "GET k") == "OK\none\ntwo\n"


# ---- JSON ------------------------------------------------------------------------------------------------------------


def json_replies(*arguments, stdin=b""):
    return [json.loads(line) for line in run(*arguments, "--json", stdin=stdin).out.splitlines()]


def test_json_has_one_object_for_each_response(cluster: FakeCluster):
    lines = ["SET k v", "GET k", "GET missing", "DEL k", "DEL k", "SETNX k 1", "CAS k 0 1", "KEYS", "KEYS z"]
    replies = json_replies(cluster.addresses[0], stdin="\n".join(lines).encode())
    assert replies == [{"ok": True, "value": value} for value in ["OK", "v", None, 1, 0, 1, 0, ["k"], []]]
    assert [type(reply["value"]) for reply in replies[3:7]] == [int] * 4


def test_json_writes_bytes_that_are_not_utf8_with_surrogateescape(cluster: FakeCluster):
    replies = json_replies(*cluster.addresses, stdin=b"SET \xff \x80\nGET \xff\nKEYS\n")
    assert replies[1]["value"].encode("utf-8", "surrogateescape") == b"\x80"
    assert replies[2]["value"] == ["\udcff"]


def test_json_status_lists_the_members(cluster: FakeCluster):
    cluster.members[3].kill()
    [reply] = json_replies(*cluster.addresses, "-c", "STATUS")
    rows = reply["value"]
    assert [(row["id"], row["role"]) for row in rows] == [(1, "leader"), (2, "follower"), (3, "unreachable")]
    assert rows[0]["address"] == cluster.addresses[0]
    for name in ("term", "leader_id", "commit_index", "applied_index", "last_log_index"):
        assert isinstance(rows[0][name], int)


@slow_test
def test_json_distinguishes_failure_from_unknown_outcome(cluster: FakeCluster):
    assert json_replies(*cluster.addresses, "-c", "SET k v") == [{"ok": True, "value": "OK"}]
    cluster.next_calls(respond, *[lose_request] * 100)
    unknown = json_replies(*cluster.addresses, "--timeout", "2", "-c", "SET k v")[0]
    assert (unknown["ok"], unknown["outcome"]) == (False, "unknown")
    assert unknown["code"] in ("UNAVAILABLE", "DEADLINE_EXCEEDED"), "the time may end during an attempt or after it"
    assert "may have been applied" in unknown["error"]
    definite = json_replies(free_addresses(1)[0], "--timeout", "0.3", "--keep-going", "-c", "SET k v", "GET k", "BAD")
    assert [(reply["ok"], reply["code"], reply["outcome"]) for reply in definite] == [
        (False, "UNAVAILABLE", "not_applied"),
        (False, "UNAVAILABLE", "not_applied"),
        (False, "INVALID_ARGUMENT", "not_applied"),
    ]


# ---- failures and exit statuses --------------------------------------------------------------------------------------


def test_option_c_takes_one_or_several_commands(cluster: FakeCluster):
    together = run(*cluster.addresses, "-c", "SET k 1", "GET k", "--json")
    apart = run(*cluster.addresses, "-c", "SET k 1", "-c", "GET k", "--json")
    assert together == apart
    assert together.out.decode().count('"ok": true') == 2


def test_addresses_may_follow_the_commands(cluster: FakeCluster):
    first = run(*cluster.addresses, "-c", "SET k host:1", "GET k", "--json")
    assert run("--json", "-c", "SET k host:1", "GET k", *cluster.addresses) == first
    assert run("--json", "-c", "SET k host:1", "-c", "GET k", *cluster.addresses) == first
    assert run("-c", "SET k host:1", "GET k", "--json", *cluster.addresses) == first
    assert first.out.decode().count('"ok": true') == 2


def test_keep_going_runs_the_commands_after_a_failed_one(cluster: FakeCluster):
    done = run(*cluster.addresses, "--keep-going", "-c", "SET k 1", "-c", "NONSENSE", "-c", "GET k")
    assert done.status == 1
    assert done.out.decode().splitlines() == [
        "OK",
        "ERROR INVALID_ARGUMENT: unknown command 'NONSENSE': HELP lists the commands; nothing was done",
        "1",
    ]


def test_command_in_several_words_after_option_c_gets_advice(cluster: FakeCluster):
    done = run(*cluster.addresses, "-c", "GET", "k")
    assert done.status == 1
    assert done.errors.endswith(b"after -c, put each whole command in quotes: -c 'GET key'\n")
    assert run(*cluster.addresses, "--keep-going", "-c", "BACKUP", "GET k").errors == b""


@pytest.mark.parametrize("end", ["", "EXIT\n", "GET k\n"])
def test_exit_status_tells_of_an_earlier_failure(cluster, end: str):
    lines = f"NONSENSE\n{end}"
    assert run(*cluster.addresses, "--keep-going", stdin=lines.encode()).status == 1
    assert run(*cluster.addresses, "--keep-going", "-c", *lines.splitlines()).status == 1


@pytest.mark.parametrize(("slow", "is_noted"), [(0.1, True), (1.0, False)])
def test_error_without_a_server_says_that_nothing_was_applied(monkeypatch, slow: float, is_noted: bool):
    monkeypatch.setattr(shell, "_SLOW_S", slow)
    [address] = free_addresses(1)
    done = run(address, "--timeout", "0.3", "--keep-going", "-c", "SET k 1", "SET k 2")
    assert done.status == 1
    note = f"(nothing responds at {address} yet; the client goes on trying)\n"
    assert done.errors.decode() == (note if is_noted else "")
    assert done.out.startswith(b"ERROR UNAVAILABLE: no member responds at ")
    assert done.out.endswith(b"; the write was not applied\n")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["nonsense"], "unknown command 'nonsense': HELP lists the commands; an address has the form <host>:<port>"),
        (["FROBNICATE"], "unknown command 'FROBNICATE': HELP lists the commands"),
        (["127.0.0.1:1", "KEYZ", "a", "--limit", "5"], "unknown command 'KEYZ': do you mean KEYS [prefix]?"),
        (["GTE", "a"], "do you mean GET key? (--help"),
        (["localhost", "GET", "a"], "'localhost' is not of the form <host>:<port>"),
        (["127.0.0.1:99999"], "a port lies between 1 and 65535"),
        (["127.0.0.1:1", "--timeout", "soon"], "'soon' is not a time"),
        (["127.0.0.1:1", "--timeout", "0"], "timeout must be a number of seconds above 0"),
        (["127.0.0.1:1", "--timeout", "nan"], "timeout must be a number of seconds above 0"),
        (["127.0.0.1:1", "--frobnicate"], "--frobnicate"),
        (["127.0.0.1:1", "DEL", "k", "--prefix"], "--prefix; TXN DEL a AND DEL b deletes several keys"),
        (["127.0.0.1:1", "set", "k", "v", "--ttl", "5"], "--ttl 5; SET has no options, but PUT has --ttl SECONDS"),
    ],
)
def test_wrong_usage_gives_an_error_of_one_line_and_status_2(arguments, message: str):
    done = run(*arguments)
    assert (done.status, done.out) == (2, b"")
    assert message in done.errors.decode()
    assert done.errors.count(b"\n") == 1


@slow_test
def test_closed_pipe_is_no_error(cluster: FakeCluster):
    with subprocess.Popen(
        [*PROGRAM, *cluster.addresses, *["-c", "HELP"] * 2000], stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.readline()
        process.stdout.close()
        assert process.stderr.read() == b""


@slow_test
@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="there is no /dev/full here")
def test_full_disk_gives_an_error_of_one_line_and_status_1(cluster: FakeCluster):
    with open("/dev/full", "wb") as full:
        done = subprocess.run(
            [*PROGRAM, *cluster.addresses, "-c", "HELP"], stdout=full, stderr=subprocess.PIPE, check=False
        )
    assert (done.returncode, done.stderr) == (1, b"client.py: cannot write the responses: No space left on device\n")


def test_closed_standard_input_means_no_commands(cluster: FakeCluster):
    done = subprocess.run(
        ["sh", "-c", 'exec "$@" <&-', "sh", *PROGRAM, *cluster.addresses], capture_output=True, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")


@slow_test
def test_commands_run_without_standard_output(cluster: FakeCluster):
    command = [*PROGRAM, *cluster.addresses, "-c", "SET unheard 1", "-c", "STATUS"]
    done = subprocess.run(["sh", "-c", 'exec "$@" >&-', "sh", *command], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (0, b"")
    assert run(*cluster.addresses, "-c", "GET unheard").out == b"1\n"


def test_ctrl_c_during_a_write_gives_an_unknown_outcome(cluster):
    cluster.next_calls(respond, hang_undone)
    done = run_until_ctrl_c(
        lambda: wait_until(lambda: cluster.leader.calls >= 2, "the write has arrived", 20),
        *(main, *cluster.addresses, "--json", "-c", "SET k 1", "-c", "SET k 2"),
    )
    reply = json.loads(done.out)  # which is the only one
    assert (reply["error"], reply["outcome"]) == ("given up by Ctrl-C; the write may have been applied", "unknown")
    assert done.status == 130


@pytest.mark.parametrize(
    ("command", "nothing"),
    [
        ("SET k 1", "the write was not applied"),
        ("MEMBER ADD 4=127.0.0.1:1", "nothing was done"),
        ("TRANSFER", "nothing was done"),
        ("BACKUP {tmp_path}/monday", "no backup was made"),
        ("GET k", "nothing was read"),
    ],
)
def test_ctrl_c_before_a_write_is_sent_says_that_it_was_not_applied(cluster, tmp_path, command, nothing):
    cluster.elect(0)
    done = run_until_ctrl_c(
        lambda: wait_until(lambda: cluster.members[1].status_calls > 2, "the client looks for the leader", 20),
        *(main, *cluster.addresses, "--json", "-c", command.format(tmp_path=tmp_path)),
    )
    reply = json.loads(done.out)
    assert (reply["error"], reply["outcome"]) == (f"given up by Ctrl-C; {nothing}", "not_applied")
    assert done.status == 130


@slow_test
@pytest.mark.parametrize("replies", [1, 20])
def test_ctrl_c_ends_a_script_at_any_line(cluster, replies: int):
    """In the middle of gRPC an interruption could be lost, or leave a channel that can't be closed any more."""
    with started(*cluster.addresses) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(b"SET k v\n" * 8000)
        process.stdin.flush()
        for _ in range(replies):
            assert process.stdout.readline() == b"OK\n"
        process.send_signal(signal.SIGINT)
        out, _ = process.communicate(timeout=20)
    assert process.returncode == 130
    assert out.count(b"OK\n") < 8000 - replies


def test_script_imports_neither_prompt_nor_tables_nor_storage(cluster: FakeCluster):
    """They would take more time than the commands."""
    look = (
        "from raftkv.tools.shell.main import main; main(); import sys; "
        "print({'rich', 'prompt_toolkit', 'raftkv.core.storage'} & set(sys.modules))"
    )
    done = subprocess.run(
        [sys.executable, "-c", look, *cluster.addresses, "-c", "SET k v", "-c", "GET k"],
        capture_output=True,
        cwd=ROOT,
        check=True,
    )
    assert done.stdout == b"OK\nv\nset()\n"


def test_no_error_message_gets_into_stdout_if_stderr_is_closed(cluster):
    command = ["sh", "-c", 'exec "$@" 2>&-', "sh", *PROGRAM, *cluster.addresses]
    done = subprocess.run(command, input=b"SET k gr\xf6\xdfe\n", stdout=subprocess.PIPE, check=False)
    assert (done.returncode, done.stdout) == (0, b"OK\n")


def test_user_and_files_come_from_options_or_the_environment(tmp_path, monkeypatch):
    with FakeCluster(size=1, users=FakeUsers(alice="se:cret")) as cluster:
        address = cluster.addresses[0]
        (tmp_path / "password").write_text("se:cret\n")
        for options in (
            ["--user", "alice:se:cret"],
            ["--user=alice", "--password=se:cret"],
            ["--user", "alice", "--password-file", str(tmp_path / "password")],
        ):
            assert run(address, *options, "SET", "status", "1").out == b"OK\n"
            assert run(address, "GET", "status", *options).out == b"1\n"
        done = run(address, "--user", "alice", "GET", "status")
        assert done.status == 2
        assert b"no password is given for user alice" in done.errors
        done = run(address, "--user", "alice:other", "GET", "status")
        assert done.status == 1
        assert b"ERROR UNAUTHENTICATED: " in done.out + done.errors
        assert b"other" not in done.out + done.errors
        monkeypatch.setenv("RAFTKV_USER", "alice:old")
        assert run(address, "--password=se:cret", "GET", "status").out == b"1\n"
        monkeypatch.setenv("RAFTKV_USER", "alice")
        monkeypatch.setenv("RAFTKV_PASSWORD_FILE", str(tmp_path / "password"))
        assert run(address, "GET", "status").out == b"1\n"
        monkeypatch.setenv("RAFTKV_CACERT", str(tmp_path / "missing"))
        done = run(address, "GET", "status")
        assert (done.status, done.errors.count(b"\n")) == (2, 1)


@pytest.mark.parametrize(("line", "has_note"), [("SET k v ", True), ("setnx k v\t", True), ('SET k "v " ', False)])
def test_unquoted_value_that_ends_in_a_blank_gets_a_note(line, has_note):
    assert ("ends in a blank" in note(line, parse(line), "OK")) == has_note
