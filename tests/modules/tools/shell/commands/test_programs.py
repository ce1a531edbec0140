"""Programs that run under a lock or a lease: how they start, and how they are ended when it is lost. The tests control
the time that the lease has left."""

import errno
import signal
import threading
from types import SimpleNamespace

import pytest

from raftkv import Client
from raftkv.client.errors import NotApplied, NotHeld
from raftkv.tools.shell.commands.programs import Held, environment_of, run_program
from tests.support.certificates import Authority
from tests.support.processes import wait_until

WAIT = "until test $((n += 1)) = 500; do sleep 0.01; done"
"""At least 5 seconds."""


@pytest.fixture
def lease():
    return SimpleNamespace(remaining=9.0, lost=threading.Event())


@pytest.fixture
def run_script(lease, tmp_path):
    """Runs a shell script in a directory of its own. `then` is called with that directory in another thread."""

    def run_it(script, then=lambda path: None):
        held = Held(lease, 9, lambda: None, [b"sh", b"-c", f"cd {tmp_path}; {script}".encode()], {})
        thread = threading.Thread(target=then, args=[tmp_path])
        thread.start()
        try:
            return run_program(held, None, None)
        finally:
            thread.join()

    return run_it


def test_program_gets_sigterm_first_and_sigkill_when_the_time_is_over(lease, run_script, tmp_path):
    def let_it_run_out(path):
        wait_until((path / "up").exists, "the program runs")
        lease.remaining = 3.1
        lease.remaining = 2.9
        wait_until((path / "told").exists, "it was told")
        lease.remaining = 0.0

    with pytest.raises(NotHeld, match="got a signal to end, because the lease was not renewed in time or was revoked"):
        run_script(f"trap 'touch told' TERM; touch up; {WAIT}; touch survived", let_it_run_out)
    assert not (tmp_path / "survived").exists()


def test_program_that_ends_because_the_lease_was_lost_counts_as_failed(lease, run_script):
    def warn(path):
        wait_until((path / "up").exists, "the program runs")
        lease.remaining = 1.0

    with pytest.raises(NotHeld):
        run_script(f"trap 'exit 0' TERM; touch up; {WAIT}", warn)


def test_program_that_was_told_to_end_has_not_succeeded_although_the_lease_was_renewed(lease, run_script):
    """Its status does not tell whether it has finished its work, or has stopped early and tidied up."""

    def warn_and_renew(path):
        wait_until((path / "up").exists, "the program runs")
        lease.remaining = 1.0
        wait_until((path / "told").exists, "it was told")
        lease.remaining = 9.0
        (path / "end").touch()

    with pytest.raises(NotHeld, match="the program got a signal to end"):
        run_script("trap 'touch told' TERM; touch up; until test -e end; do sleep 0.01; done", warn_and_renew)


def test_short_disturbance_does_not_end_the_program(lease, run_script):
    def disturb(path):
        wait_until((path / "up").exists, "the program runs")
        lease.remaining = 3.1
        (path / "end").touch()

    assert run_script("touch up; until test -e end; do sleep 0.01; done; exit 5", disturb) == (5, [])


def test_helper_that_watches_over_the_program_starts_first(run_script, monkeypatch):
    def reach_limit(command, **_):
        raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")

    monkeypatch.setattr("raftkv.tools.shell.commands.programs.Popen", reach_limit)
    with pytest.raises(NotApplied, match="cannot start /bin/sh: Resource temporarily unavailable"):
        run_script("touch up")


def test_program_runs_although_no_thread_can_start(lease, monkeypatch):
    def start(thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", start)
    assert run_program(Held(lease, 9, lambda: None, [b"sh", b"-c", b"exit 5"], {}), None, None) == (5, [])


def test_status_of_a_program_that_a_signal_has_ended(run_script):
    assert run_script("kill -KILL $$") == (128 + signal.SIGKILL, [])


def test_signal_to_this_process_ends_the_program_and_is_remembered(run_script):
    def end(path):
        wait_until((path / "up").exists, "the program runs")
        signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)

    assert run_script("touch up; exec sleep 10", end) == (128 + signal.SIGTERM, [signal.SIGTERM])


def test_program_can_run_raftkv_with_the_same_access(tmp_path):
    authority = Authority(tmp_path)
    password = tmp_path / "password"
    password.write_text("secret\n")
    with Client(["127.0.0.1:1"], ca=authority.ca, user="alice", password=password) as client:
        assert environment_of(client) == {
            "RAFTKV_ADDRESSES": "https://127.0.0.1:1",
            "RAFTKV_CACERT": str(authority.ca),
            "RAFTKV_USER": "alice",
            "RAFTKV_PASSWORD_FILE": str(password),
        }
    with Client(["127.0.0.1:1"]) as client:
        assert environment_of(client) == {"RAFTKV_ADDRESSES": "127.0.0.1:1"}


@pytest.mark.parametrize("used", ["RAFTKV_PASSWORD", "RAFTKV_PASSWORD_FILE"])
def test_program_inherits_no_password_that_the_client_did_not_use(lease, monkeypatch, used):
    monkeypatch.setenv("RAFTKV_PASSWORD", "old")
    monkeypatch.setenv("RAFTKV_PASSWORD_FILE", "old")
    script = 'test "$RAFTKV_PASSWORD$RAFTKV_PASSWORD_FILE" = "$0"'

    def run_with(expected, environment):
        program = [b"sh", b"-c", script.encode(), expected]
        return run_program(Held(lease, 9, lambda: None, program, environment), None, None)

    assert run_with(b"new", {used: "new"}) == (0, [])
    assert run_with(b"oldold", {}) == (0, []), "the client has no user"


def test_program_gets_the_new_password_after_the_user_has_changed_it():
    with Client(["127.0.0.1:1"], user="alice", password="first") as client:
        client._cluster.access.password_changed("bob", "other")
        assert environment_of(client)["RAFTKV_PASSWORD"] == "first"
        client._cluster.access.password_changed("alice", "second")
        assert environment_of(client)["RAFTKV_PASSWORD"] == "second"
