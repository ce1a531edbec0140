"""The commands LOCK and ELECT, and the programs that they run."""

import json
import os
import shlex
import signal
import subprocess
import sys
import threading

import pytest

from raftkv.tools.console.words import UsageError
from raftkv.tools.shell.commands.locks import elect
from raftkv.tools.shell.main import main
from tests.modules.server.api.auth.members import members_with_users
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import ROOT, free_port, wait_until
from tests.support.programs import printed, run_main, run_until_ctrl_c
from tests.support.terminal import CTRL_C, ENTER, Terminal

PROGRAM = [sys.executable, str(ROOT / "client.py")]


def shell(script):
    return ["--", "sh", "-c", script]


@pytest.fixture
def is_free(client):
    """Whether a lock has neither a holder nor a waiter."""
    return lambda name: not client.keys(f"{name}/")


def test_program_runs_while_the_lock_is_held(run, capfd, is_free, client):
    script = 'echo "$RAFTKV_LOCK"; echo "$RAFTKV_LOCK_KEY" "$RAFTKV_LOCK_TOKEN" >&2; exit 3'
    with client.lock("nightly") as before:
        token = before.token
    done = run("LOCK", "nightly", *shell(script))
    assert (done.status, done.out, done.errors) == (3, b"", b"")
    out, errors = capfd.readouterr()
    key, its_token = errors.split()
    assert out == "nightly\n"
    assert key.startswith("nightly/")
    assert int(its_token) > token
    assert is_free("nightly")


def test_program_can_write_only_while_the_lock_is_held(node, run, say):
    arguments = 'TXN IF "$RAFTKV_LOCK_KEY" REVISION "$RAFTKV_LOCK_TOKEN" THEN SET done yes >/dev/null'
    assert run("lock", "import", *shell(f"{shlex.join(PROGRAM)} {arguments}")).status == 0
    assert say("GET done") == "yes\n"


def test_addresses_may_come_from_the_environment(node, monkeypatch):
    monkeypatch.setenv("RAFTKV_ADDRESSES", ", ".join(node.addresses))
    assert run_main(main, "lock", "nightly", "--ttl", "5", "--", "false").status == 1
    assert run_main(main, "-c", "SET k 1").out == b"OK\n"


def test_json_has_the_exit_status_and_leaves_the_output_to_standard_error(run, capfd):
    done = run("--json", "LOCK", "nightly", *shell("echo hello; exit 4"))
    reply = json.loads(done.out)
    assert (done.status, reply["ok"], reply["value"], reply["outcome"]) == (4, False, 4, "unknown")
    assert capfd.readouterr() == ("", "hello\n")


def test_grpcio_adds_nothing_to_the_output_or_environment_of_the_program(node):
    command = [*PROGRAM, *node.addresses, "LOCK", "nightly", *shell("echo hello$GRPC_ENABLE_FORK_SUPPORT")]
    environment = os.environ | {"RAFTKV_TRANSPORT": "grpcio"}
    environment.pop("GRPC_ENABLE_FORK_SUPPORT", None)  # the workers of pytest-xdist inherit it from tests/conftest.py
    done = subprocess.run(command, env=environment, capture_output=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"hello\n", b"")


def test_program_does_not_read_the_commands_from_a_pipe(run, say):
    assert run(stdin=b"LOCK a -- cat\nSET k 1\n").out == b"OK\n"


def test_lock_that_is_not_free_in_time_gives_status_124(run, client, monkeypatch):
    monkeypatch.setattr(
        "raftkv.client.coordination.holds.waiting._RESPONSE_S", 30.0
    )  # a later response gives status 125
    with client.lock("nightly"):
        for timeout in ("0", "100ms"):
            done = run("LOCK", "nightly", "--timeout", timeout, "--", "true")
            assert (done.status, done.out) == (124, b"")
            assert done.errors == b"ERROR DEADLINE_EXCEEDED: the lock was not free in time; nothing was done\n"


@pytest.mark.parametrize("command", [["LOCK", "nightly"], ["ELECT", "nightly", "me"]])
@slow_variants
def test_cluster_that_does_not_respond_is_not_taken_for_another_holder(command):
    done = run_main(main, f"127.0.0.1:{free_port()}", *command, "--timeout", "100ms", "--", "true")
    assert (done.status, done.out) == (125, b"")
    assert b"\nERROR UNAVAILABLE: no member responds" in done.errors


def test_missing_program_is_refused(run, is_free):
    """As in `LOCK nightly -- $JOB` if JOB is empty."""
    done = run("LOCK", "nightly", "--")
    assert (done.status, done.out) == (2, b"")
    assert b"a program must follow --" in done.errors
    assert b"a program must follow --" in run("-c", "LOCK nightly --").out
    assert is_free("nightly")


def test_option_is_not_taken_for_the_name_of_a_lock(run):
    for command in ("LOCK", "ELECT"):
        done = run(command, "--helpp", "--", "true")
        assert (done.status, done.out) == (125, b"")
        assert done.errors.startswith(b"ERROR INVALID_ARGUMENT")


def test_program_may_follow_without_a_separator(run, capfd):
    """As with `etcdctl lock`."""
    assert run("lock", "nightly", "--ttl", "5", "echo", "--json", "--", "-c").status == 0
    assert run("lock", "nightly", "--json", "echo", "x").out == b'{"ok": true, "value": 0}\n'
    assert run("-c", "LOCK nightly sh -c 'exit 3'").status == 3
    assert capfd.readouterr() == ("--json -- -c\n", "x\n")


@pytest.mark.parametrize("command", [["LOCK", "nightly"], ["ELECT", "nightly", "me"]])
def test_missing_right_is_not_taken_for_a_program_that_can_not_be_started(command, monkeypatch):
    monkeypatch.setenv("RAFTKV_PASSWORD", "bob")
    with members_with_users() as members:
        done = run_main(main, members.addresses[1], "--user", "bob", *command, "--", "true")
    assert (done.status, done.out) == (125, b"")
    assert done.errors.startswith(b"ERROR PERMISSION_DENIED")
    assert b"user 'bob' may not " in done.errors


@pytest.mark.parametrize(("program", "status"), [("no-such-program", 127), ("/", 126)])
def test_program_that_can_not_be_started_gives_the_status_of_a_shell(run, is_free, program, status):
    done = run("LOCK", "nightly", "--", program)
    assert (done.status, done.out) == (status, b"")
    assert done.errors.startswith(b"ERROR ")
    assert done.errors.count(b"\n") == 1
    assert is_free("nightly")


def test_signals_reach_all_processes_of_the_program(node, is_free, tmp_path):
    script = "trap 'echo usr >> log' USR1; trap 'echo term >> log; exit 7' TERM; sleep 1000 & touch up; "
    script += "while true; do wait $!; done"
    command = [*PROGRAM, *node.addresses, "LOCK", "signals", *shell(script)]
    with subprocess.Popen(command, start_new_session=True, cwd=tmp_path) as process:
        wait_until((tmp_path / "up").exists, "the program runs")
        process.send_signal(signal.SIGUSR1)
        wait_until((tmp_path / "log").exists, "it has got the signal")
        process.send_signal(signal.SIGTERM)
        assert process.wait(20) == 7
    assert (tmp_path / "log").read_text() == "usr\nterm\n"
    assert is_free("signals")


def test_program_is_killed_when_the_client_is_killed_just_after_starting_it(node, tmp_path):
    client = """
import os, subprocess, sys
from raftkv.tools.shell import main as client
from raftkv.tools.shell.commands import programs

def start(*arguments, **options):
    process = subprocess.Popen(*arguments, **options)
    if "env" in options:
        print(process.pid, flush=True)
        os._exit(1)
    return process

programs.Popen = start
sys.exit(client.main())
"""
    command = [sys.executable, "-c", client, *node.addresses, "LOCK", "killed early", *shell("exec sleep 60")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT, start_new_session=True) as process:
        pid = int(process.stdout.readline())
    wait_until(lambda: not is_running(pid), "the program has ended")


@slow_test
def test_program_is_killed_when_the_client_is_killed(node, tmp_path):
    script = f"echo $$ > {tmp_path}/pid; mv {tmp_path}/pid {tmp_path}/up; sleep 1000; true"
    command = [*PROGRAM, *node.addresses, "LOCK", "killed", *shell(script)]
    with subprocess.Popen(command, start_new_session=True) as process:
        wait_until((tmp_path / "up").exists, "the program runs")
        process.kill()
    pid = int((tmp_path / "up").read_text())
    wait_until(lambda: not is_running(pid), "the program has ended")


def is_running(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_program_is_ended_when_the_lock_is_lost(run, client, tmp_path):
    def revoke():
        wait_until((tmp_path / "up").exists, "the program runs")
        [entry] = client.range(prefix="lost/")
        client._portal.run(client._portal.store.revoke(entry.lease))

    thread = threading.Thread(target=revoke)
    thread.start()
    done = run("LOCK", "lost", "--ttl", "6", *shell(f"touch {tmp_path}/up; sleep 1000; true"))
    thread.join()
    assert done.status == 125
    assert done.errors == (
        b"ERROR FAILED_PRECONDITION: the program got a signal to end, because the lease was not renewed in time or was "
        b"revoked, or the key of the lock or election was deleted\n"
    )


def test_lock_without_a_program_is_held_until_ctrl_c(node, client, is_free):
    def held():
        wait_until(lambda: b"nightly/" in printed(), "the lock is held")
        assert not client.lock("nightly").acquire(blocking=False)

    done = run_until_ctrl_c(held, main, *node.addresses, "LOCK", "nightly")
    assert (done.status, done.out.count(b"\n")) == (130, 1)
    assert is_free("nightly")


def test_ctrl_c_gives_up_the_wait_for_a_lock(node, client):
    def waits():
        wait_until(lambda: len(client.keys("nightly/")) == 2, "the client waits")

    with client.lock("nightly"):
        done = run_until_ctrl_c(waits, main, *node.addresses, "LOCK", "nightly", "--", "true")
        assert (done.status, done.out) == (130, b"")
        assert done.errors == b"ERROR CANCELLED: given up by Ctrl-C; nothing was done\n"
        assert len(client.keys("nightly/")) == 1


def test_keys_of_a_terminal_reach_the_program(node, client, tmp_path):
    environment = {"HOME": str(tmp_path), "XDG_STATE_HOME": ""}
    with Terminal([*PROGRAM, *node.addresses], environment, str(tmp_path)) as terminal:
        terminal.expect("raftkv>")
        terminal.type("LOCK keys -- sh -c 'echo $((6*7)); read word; echo [$word]; exec sleep 1000'" + ENTER)
        terminal.expect("42")
        terminal.type("typed" + ENTER)
        terminal.expect("[typed]")
        terminal.type(CTRL_C)
        terminal.expect("raftkv>")
        terminal.type(f"WATCH watched --revision {client.put('watched', '1')}" + ENTER)
        terminal.expect("SET watched 1")
        terminal.type(CTRL_C)
        terminal.expect("raftkv>")
        assert "CANCELLED" not in terminal.shown


@pytest.mark.parametrize("command", ["LOCK job", "LOCK job -- sh -c 'echo job/; exec sleep 1000'"])
def test_sigterm_during_a_lock_ends_the_interactive_client(node, tmp_path, command):
    environment = {"HOME": str(tmp_path), "XDG_STATE_HOME": ""}
    with Terminal([*PROGRAM, *node.addresses], environment, str(tmp_path)) as terminal:
        terminal.expect("raftkv>")
        terminal.type(command + ENTER)
        terminal.expect("\njob/")
        terminal.send_signal(signal.SIGTERM)
        assert terminal.wait() == 128 + signal.SIGTERM


def test_candidate_leads_while_its_program_runs(run, client, capfd):
    done = run("ELECT", "scheduler", "host-7", *shell('echo "$RAFTKV_ELECTION"'))
    assert (done.status, capfd.readouterr().out) == (0, "scheduler\n")
    assert client.election("scheduler").leader() is None


def test_option_of_etcdctl_is_not_taken_for_the_name_of_an_election(refusal):
    assert "ELECT name, without a value, shows who leads" in refusal("ELECT -l scheduler")


def test_program_of_a_candidate_without_a_value_is_refused(client):
    with pytest.raises(UsageError, match="ELECT name value -- program"):
        elect(client, b"scheduler", program=[b"true"])


def test_election_without_a_value_shows_who_leads(node, client):
    with client.election("scheduler") as election:
        election.campaign("host-7")

        def shown():
            wait_until(lambda: b"host-7" in printed(), "the leader is shown")

        done = run_until_ctrl_c(shown, main, *node.addresses, "ELECT", "scheduler")
    assert (done.status, done.out) == (130, b"host-7\n")
