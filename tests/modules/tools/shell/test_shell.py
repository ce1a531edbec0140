"""The interactive client: Ctrl-C during a command, and the line that says what a command waits for."""

import io
import os
import signal
import threading

import pytest

from raftkv import Client
from raftkv.client.backup_file import BackupInfo
from raftkv.client.internal import reopened
from raftkv.common.system.progress import TransientLine
from raftkv.tools.shell.runner import Shell
from tests.support.fake_cluster import hang_undone
from tests.support.processes import wait_until


def press_ctrl_c():
    os.kill(os.getpid(), signal.SIGINT)


def test_second_ctrl_c_leaves_a_client_that_works(cluster, monkeypatch):
    def successor(client):
        press_ctrl_c()
        return reopened(client)

    def interrupt():
        wait_until(lambda: cluster.leader.calls > calls, "the write has arrived")
        press_ctrl_c()

    monkeypatch.setattr("raftkv.tools.shell.runner.reopened", successor)
    shell = Shell(Client(cluster.addresses), io.TextIOWrapper(io.BytesIO()), as_json=False)
    shell.run("SET k 1")
    calls = cluster.leader.calls
    cluster.next_calls(hang_undone)
    thread = threading.Thread(target=interrupt)
    thread.start()
    with pytest.raises(KeyboardInterrupt):
        shell.run("SET k 2")
    thread.join()
    shell.run("SET k 3")
    shell.close()
    assert cluster.machine.get(b"k") == b"3"


def test_ctrl_c_at_the_end_of_a_backup_does_not_claim_that_nothing_was_done(cluster, monkeypatch):
    def backup(cluster, path, progress, saving, compress):
        press_ctrl_c()
        return BackupInfo(1, 1, 1, 1, b"")

    monkeypatch.setattr("raftkv.tools.shell.commands.backups.make_backup", backup)
    out = io.TextIOWrapper(io.BytesIO())
    shell = Shell(Client(cluster.addresses), out, as_json=False)
    with pytest.raises(KeyboardInterrupt):
        shell.run("BACKUP monday")
    shell.close()
    assert out.buffer.getvalue() == b"ERROR CANCELLED: given up by Ctrl-C; the backup may have been made\n"


def test_command_fails_if_no_thread_can_start_and_the_next_one_works(cluster, monkeypatch):
    def start(thread):
        raise RuntimeError("can't start new thread")

    out = io.TextIOWrapper(io.BytesIO())
    shell = Shell(Client(cluster.addresses), out, as_json=False)
    with monkeypatch.context() as patched:
        patched.setattr("threading.Thread.start", start)
        shell.run("SET k 1")
    shell.run("SET k 2")
    with monkeypatch.context() as patched:
        patched.setattr("threading.Thread.start", start)
        shell.close()
    assert out.buffer.getvalue() == b"ERROR RESOURCE_EXHAUSTED: can't start new thread; nothing was done\nOK\n"


def test_wait_notice_is_erased_together_with_the_echo_of_ctrl_c(monkeypatch):
    terminal = io.StringIO()
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    line = TransientLine(terminal)
    line.show("waits")
    terminal.write("^C")
    line.close()
    shown = ""
    for text in terminal.getvalue().split("\r"):
        shown = text + shown[len(text) :]
    assert not shown.strip()
