"""Deleted keys come back from the history or from a backup."""

import doctest
import json
import logging
import os
import re
import shlex
import subprocess
import sys
import tarfile
import threading
import time
from base64 import b64decode
from types import SimpleNamespace
from unittest.mock import ANY

import pytest

from raftkv import Delete
from raftkv.client import backup_file
from raftkv.core.state.machine import StateMachine
from raftkv.testing import RaftCluster
from raftkv.tools.console.program import Failed
from raftkv.tools.datadir.restore import read_backup
from raftkv.tools.shell.commands import backups
from raftkv.tools.shell.main import main
from tests.support.long_tests import slow_test, slow_variants
from tests.support.processes import ROOT, Cluster, free_addresses, wait_until
from tests.support.programs import run_main
from tests.support.terminal import CTRL_C, ENTER, Terminal

PROGRAM = [sys.executable, str(ROOT / "client.py")]


def fill(client, count, value="v"):
    for future in [client.set_async(f"app/{n}", value) for n in range(count)]:
        future.result()
    return client.range(prefix="app/", limit=1).revision


def revision_in(done):
    return int(re.search(rb"the revision before is (\d+)", done.errors)[1])


def exported(done):
    assert done.status == 0, done
    return {line.pop("key"): line for line in map(json.loads, done.out.splitlines())}


def without_cluster(*words):
    return run_main(main, *free_addresses(1), *words)


@pytest.fixture(params=["history", "backup", "history of a backup"])
def lose(request, run, tmp_path):
    """Deletes app/, and returns a function that exports what it had."""

    def delete():
        path = tmp_path / "backup"
        if request.param == "backup":
            path.write_bytes(run("BACKUP", "--stdout").out)
        source = ["--revision", revision_in(run("DELPREFIX", "app/"))]
        if request.param == "history":
            return lambda *words: run("EXPORT", "app/", *source, *words)
        if request.param == "backup":
            source = []
        else:
            run("BACKUP", path)
        return lambda *words: without_cluster("EXPORT", "app/", "--backup", path, *source, *words)

    return delete


@slow_test
def test_steps_of_the_manual_bring_the_keys_back(run, node, client, tmp_path):
    page = (ROOT / "docs/operating/undo.md").read_text("utf-8").replace("4711", str(fill(client, 250)))
    before, steps = client.items(), re.findall(r"^\$ (.*)\n((?:[^$`].*\n)*)", page, re.MULTILINE)
    assert len(steps) == 7
    for command, shown in steps:
        script = f'exec 2>&1; raftkv() {{ {shlex.join([*PROGRAM, *node.addresses])} "$@"; }}; {command}'
        done = subprocess.run(["bash", "-c", script], cwd=tmp_path, capture_output=True, text=True, check=True)
        assert doctest.OutputChecker().check_output(shown, done.stdout, doctest.ELLIPSIS), done.stdout
    assert client.items() == before


@slow_variants
def test_keys_return_and_later_writes_stay(run, client, lose):
    fill(client, 1100)
    client.set(b"app/\xff", b"\xfe" * 700_000), client.set("app0", "outside"), client.set("app/timed", "", ttl=5000)
    before = dict(client.items("app/"))
    export = lose()
    client.set("app/7", "later"), client.delete("app0")
    assert run("IMPORT", "--missing", stdin=export().out).out == b"OK: 1101 keys; 1 existed already\n"
    assert dict(client.items()) == before | {b"app/7": b"later"}
    assert (client.ttl("app/0"), client.ttl("app/timed")) == (None, pytest.approx(4700, abs=300))


def test_locks_holders_and_jobs_are_left_out(client, lose):
    client.set("app/data", "1"), client.queue("app/queue").put("job")
    with client.lease(600) as lease:
        client.put("app/service", "", lease=lease), client.put(f"app/lock/{lease.id:x}", "", lease=lease)
        done = lose()()
    assert exported(done) == {"app/data": {"value": "1"}}
    assert b"1 key of jobs (--jobs includes them), 2 keys of locks and other holders" in done.errors


def test_jobs_return_on_request_with_their_order_priorities_and_delays(run, client, lose):
    queue = client.queue("app/queue")
    for id, options in {"z": {}, "delayed": {"delay": 5000}, "a": {}, "urgent": {"priority": 5}, "m": {}}.items():
        queue.put(id, id=id, **options)
    done = lose()("--jobs")
    run("IMPORT", "--missing", stdin=done.out)
    for expected in "urgent", "z", "a", "m":
        with queue.take() as job:
            assert job.id == expected
    assert b"waiting 0 running 0 delayed 1" in run("QUEUES").out


def test_times_to_live_keep_running_in_the_history(run, client):
    client.set("app/long", "", ttl=5000)
    revision = client.put("app/short", "", ttl=1)
    client.delete_prefix("app/")
    words = "EXPORT", "--revision", revision
    wait_until(lambda: b"1 key whose time to live is over" in run(*words).errors, "the key has expired")
    assert exported(run(*words)) == {"app/long": {"value": "", "ttl": pytest.approx(4700, abs=299), "deadline": ANY}}


def test_time_since_a_backup_counts(run, client, tmp_path, monkeypatch):
    client.set("long", "", ttl=5000), client.set("short", "", ttl=1000)
    client.backup(tmp_path / "backup")
    monkeypatch.setattr("raftkv.tools.shell.commands.old_keys.time", SimpleNamespace(time=lambda: time.time() + 2000))
    done = without_cluster("EXPORT", "--backup", tmp_path / "backup")
    assert exported(done) == {"long": {"value": "", "ttl": pytest.approx(2900, abs=200), "deadline": ANY}}


@pytest.mark.parametrize(
    "path", sorted(ROOT.glob("tests/modules/core/storage/samples/*/data.tar.xz")), ids=lambda p: p.parent.name
)
def test_backups_of_all_formats_are_read(path, tmp_path):
    with tarfile.open(path) as archive:
        (tmp_path / "backup").write_bytes(archive.extractfile("backup.raftkv").read())
    done = without_cluster("EXPORT", "--backup", tmp_path / "backup", "--jobs")
    found = {
        tuple(line[name].encode() if name in line else b64decode(line[f"{name}_base64"]) for name in ("key", "value"))
        for line in map(json.loads, done.out.splitlines())
    }
    state = StateMachine()
    state.restore(read_backup(str(tmp_path / "backup"), lambda *_: None).state)
    assert len(found) > len(state) / 2
    assert found <= {(key, state.get(key)) for key in state.all_keys()}
    assert sum(map(int, re.findall(rb"\d+", done.errors))) == len(state)


def test_missing_value_that_only_etcds_api_takes_is_imported(run, client):
    client.set("a", "kept")
    lines = "\n".join(json.dumps({"key": key, "value": "v" * 1_400_000, "ttl": 5000}) for key in "ab")
    assert run("IMPORT", "--missing", stdin=lines.encode()).out == b"OK: 1 key; 1 existed already\n"
    assert (client.get("a"), len(client.get("b"))) == (b"kept", 1_400_000)


def test_evicted_keys_return_once_the_quota_has_room(run, client):
    fill(client, 10, bytes(859))
    done = run("QUOTA", "app/", "4KiB", "--evict")
    assert done.out == b"OK\n"
    assert b"up to 6 KiB of the 10 KiB under 'app/', about 6 of 10 keys" in done.errors
    wait_until(lambda: len(client.keys()) == 4, "the keys are evicted")
    lines = run("EXPORT", "--revision", revision_in(done)).out
    client.set_quota("app/", "6KiB")
    assert run("IMPORT", "--missing", stdin=lines).out.startswith(
        b"ERROR RESOURCE_EXHAUSTED: 2 of 10 keys are imported"
    )
    client.set_quota("app/", None)
    assert run("IMPORT", "--missing", stdin=lines).out == b"OK: 4 keys; 6 existed already\n"


@pytest.mark.parametrize(("count", "level"), [(99, logging.INFO), (100, logging.WARNING)])
def test_library_logs_the_revision(run, client, caplog, count, level):
    revision = fill(client, count)
    with caplog.at_level(logging.INFO, "raftkv.client.keys"):
        client.delete_prefix("app/"), client.delete_prefix("app/")
    [record] = [each for each in caplog.records if "deleting" in each.message]
    assert record.levelno == level
    assert f"the revision before is {revision}," in record.message


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("EXPORT --revision 999999999", b"the latest is"),
        ("EXPORT --revision x", b"whole number"),
        ("EXPORT --jobs", b"needs --revision"),
        ("EXPORT --backup no-such-file", b"check the name"),
        ("EXPORT --backup /dev/null", b"regular file"),
        ("BACKUP --stdout --keep 2", b"need a path"),
        ("BACKUP --stdout file", b"or BACKUP --stdout"),
        ("BACKUP --stdout two words", b"expected BACKUP"),
        ("BACKUP -", b"give --stdout"),
        ("BACKUP /dev/stdout", b"give --stdout"),
    ],
)
def test_error_is_one_line_and_not_among_the_data(run, line, advice):
    done = run("-c", line)
    assert (done.status, done.out, done.errors.count(b"\n")) == (1, b"", 1)
    assert advice in done.errors


def test_import_of_a_backup_says_how_to_convert_it(run, client, tmp_path):
    client.backup(tmp_path / "backup")
    done = run("IMPORT", tmp_path / "backup")
    assert done.status == 1
    assert b"EXPORT --backup" in done.out


def test_wrong_file_is_refused_before_it_is_read(tmp_path):
    (tmp_path / "video").write_bytes(bytes(100_000))
    steps = []
    with pytest.raises(Failed, match="this is not a snapshot"):
        read_backup(str(tmp_path / "video"), lambda step, done, size: steps.append(step))
    assert "checking" not in steps


def test_prefix_of_a_plain_export_may_begin_with_dashes(say):
    assert say("SET --r 1", "EXPORT --r") == 'OK\n{"key": "--r", "value": "1"}\n'


def test_standard_output_has_nothing_but_the_backup(run, client, tmp_path):
    client.backup(tmp_path / "backup")
    done = run("--json", "-c", "BACKUP --stdout", "GET a")
    assert [json.loads(line)["ok"] for line in done.errors.splitlines()] == [True, True]
    assert b" in %d bytes" % len(done.out) in done.errors
    done = run("-c", "GET a", "BACKUP --stdout")
    assert (done.status, done.out) == (1, b"(nil)\n")
    (tmp_path / "cut").write_bytes((tmp_path / "backup").read_bytes()[:-1])
    done = without_cluster("EXPORT", "--backup", tmp_path / "cut")
    assert (done.status, done.out, done.errors.count(b"\n")) == (1, b"", 1)


@pytest.mark.parametrize(("redirection", "advice"), [("> out 2>&1", b"2> LOG"), (">> old 2> out", b"not empty")])
def test_backup_is_refused_if_its_file_would_hold_anything_else(node, tmp_path, redirection, advice):
    (tmp_path / "old").write_bytes(b"yesterday")
    command = ["sh", "-c", f'exec "$@" {redirection}', "sh", *PROGRAM, *node.addresses, "BACKUP", "--stdout"]
    assert subprocess.run(command, cwd=tmp_path, check=False).returncode == 1
    [line] = (tmp_path / "out").read_bytes().splitlines()
    assert advice in line
    assert (tmp_path / "old").read_bytes() == b"yesterday"


@slow_test
@pytest.mark.parametrize(("redirection", "status"), [("2>&1 | cat > out", 1), ("> /dev/null 2>&1", 0), ("> out", 0)])
def test_backup_may_share_only_a_device_with_stderr(node, tmp_path, redirection, status):
    command = ["bash", "-o", "pipefail", "-c", f'"$@" {redirection}', "bash", *PROGRAM, *node.addresses]
    assert subprocess.run([*command, "BACKUP", "--stdout"], cwd=tmp_path, check=False).returncode == status


def test_backup_is_received_while_its_reader_pauses(run, client, monkeypatch):
    def receive(*arguments, original=backup_file.stream_backup, **options):
        made = original(*arguments, **options)
        received.set()
        return made

    def write_late(data, original=backups._write_unbuffered):
        assert received.wait(60)
        original(data)

    received = threading.Event()
    monkeypatch.setattr(backups, "stream_backup", receive)
    monkeypatch.setattr(backups, "_write_unbuffered", write_late)
    client.set("large", bytes(1_000_000))
    done = run("BACKUP", "--stdout")
    assert done.errors.endswith(b" in %d bytes\n" % len(done.out))


@slow_test
def test_backup_fails_if_its_reader_has_gone(node):
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        done = subprocess.run(
            [*PROGRAM, *node.addresses, "BACKUP", "--stdout"], stdout=pipe, stderr=subprocess.PIPE, check=False
        )
    assert done.returncode == 1
    assert done.stderr == b"ERROR FAILED_PRECONDITION: standard output: Broken pipe; no backup was made\n"


@slow_test
def test_only_the_prompt_asks(run, node, client, tmp_path):
    fill(client, 20)
    with Terminal([*PROGRAM, *node.addresses], {"XDG_STATE_HOME": str(tmp_path)}, str(tmp_path)) as terminal:
        for line, answer, response in [
            ("DELPREFIX app/", ENTER, "nothing was done"),
            ("QUOTA app/ 1KiB --evict", CTRL_C, "nothing was done"),
            ("DELPREFIX app/1", "y" + ENTER, "\n11\r"),
        ]:
            terminal.expect("raftkv>")
            terminal.type(line + ENTER)
            terminal.expect("Go on? [y/N]")
            terminal.type(answer)
            terminal.expect(response)
    assert (len(client.keys()), client.quotas()) == (9, [])
    for words, status in (["DELPREFIX", "app/"], 0), (["BACKUP", "--stdout"], 1):
        with Terminal([*PROGRAM, *node.addresses, *words], {}, str(tmp_path)) as terminal:
            assert terminal.wait() == status
    assert client.keys() == []


SIGNALS_GO_TO_ANOTHER_THREAD = """
import signal, threading
from raftkv.tools.shell.main import main
threading.Thread(target=threading.Event().wait, daemon=True).start()
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
main()
"""


@slow_test
def test_ctrl_c_ends_the_question_even_if_it_interrupts_no_read(node, client, tmp_path):
    """A signal that arrives just before a read interrupts it as little as one that another thread gets."""
    fill(client, 20)
    (program := tmp_path / "program.py").write_text(SIGNALS_GO_TO_ANOTHER_THREAD)
    command = [sys.executable, str(program), *node.addresses]
    with Terminal(command, {"XDG_STATE_HOME": str(tmp_path)}, str(tmp_path)) as terminal:
        terminal.expect("raftkv>")
        terminal.type("DELPREFIX app/" + ENTER)
        terminal.expect("Go on? [y/N]")
        terminal.type(CTRL_C)
        terminal.expect("nothing was done")
    assert len(client.keys()) == 20


def test_deletion_beyond_the_history_says_that_only_a_backup_helps(tmp_path, caplog):
    with Cluster(tmp_path, 1, {"MAX_HISTORY_BYTES": 4096}, is_forked=True) as node:
        node.start()
        with node.client() as client, caplog.at_level(logging.INFO, "raftkv.client.keys"):
            for count, value, says in (2, "v", "stays readable"), (2, "v" * 5000, "needs an earlier backup"):
                fill(client, count, value)
                caplog.clear()
                client.delete_prefix("app/")
                assert says in caplog.text
            fill(client, 100)
        done = run_main(main, *node.addresses, "DELPREFIX", "app/")
        assert (done.status, done.out) == (0, b"100\n")
        assert re.search(rb"(?s)needs an earlier backup.*is compacted already", done.errors)
        assert b"to undo this" not in done.errors
        done = run_main(main, *node.addresses, "EXPORT", "--revision", revision_in(done))
        assert (done.status, done.out) == (1, b"")
        assert b"use --backup" in done.errors


@slow_test
def test_user_is_logged_and_undoes_only_within_its_rights():
    with RaftCluster(1, users={}, tls=True) as cluster:
        root = cluster.client()
        root.users.add("ann", "secret"), root.users.add_role("ann"), root.users.grant("ann", "ann")
        root.users.allow("ann", "readwrite", prefix="app/")
        fill(root, 100)
        ann = main, *cluster.addresses, "--cacert", cluster.ca, "--user", "ann:secret"
        revision = revision_in(run_main(*ann, "DELPREFIX", "app/"))
        lines = run_main(*ann, "EXPORT", "app/", "--revision", revision).out
        assert run_main(*ann, "IMPORT", "--missing", stdin=lines).out.startswith(b"OK: 100 keys")
        for words in ["EXPORT", "--revision", revision], ["BACKUP", "--stdout"]:
            done = run_main(*ann, *words)
            assert (done.status, done.out) == (1, b"")
            assert done.errors.startswith(b"ERROR PERMISSION_DENIED")
        root.transaction(then=Delete(prefix="app/"))
        wait_until(lambda: "user 'root' has deleted 100 keys" in cluster.logs(), "it is logged")
        assert "user 'ann' begins to delete 100 keys" in cluster.logs()
