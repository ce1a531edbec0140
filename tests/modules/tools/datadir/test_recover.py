"""What `raftkv recover` does to a directory while no member runs."""

import errno
import gc
import os
import shutil
import stat
from contextlib import closing, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from raftkv.common.protocol.cluster_ids import is_marked_as_copy, share_origin
from raftkv.core.raft.configuration import encode_configuration
from raftkv.core.raft.types import Configuration, HardState
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import encode, meta_of
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import read_identity
from raftkv.core.storage.disk import OS_DISK
from raftkv.core.storage.replacement import complete_replacement
from raftkv.server.peers.bootstrap.drivers.joining import RemotePeers
from raftkv.tools.datadir import main as admin
from raftkv.tools.datadir import recover
from raftkv.tools.datadir.restore import read_survivor
from raftkv.tools.shell import main as client
from tests.support.long_tests import slow_test
from tests.support.programs import run_main
from tests.support.snapshots import file_with
from tests.support.state_driver import SETTINGS, Driver, set_

MEMBERS = {1: "a:1", 2: "b:1", 3: "c:1"}
CONFIGURATION = encode_configuration(Configuration(frozenset(MEMBERS), addresses=MEMBERS))
DATA = Path("data")


@pytest.fixture(autouse=True)
def asked(monkeypatch):
    addresses = set()
    monkeypatch.setattr(RemotePeers, "statuses", lambda self, some: addresses.update(some) or {})
    return addresses


@pytest.fixture(autouse=True)
def log(tmp_path, monkeypatch):
    """Member 2 has ten keys, and the file `backup` has them too."""
    monkeypatch.chdir(tmp_path)
    for name, value in {"ID": "2", "JOIN": "a:1 b:1 c:1", "DATA_DIR": "data"}.items():
        monkeypatch.setenv(f"RAFTKV_{name}", value)
    driver = Driver()
    for number in range(10):
        driver.batch(set_(b"key-%d" % number, b"v" * 100))
    with opened() as storage:
        storage.persist(HardState(7), [], 0)
        for entry in driver.log:
            storage.persist(None, [entry], entry.index - 1)
        storage.mark_committed(storage.last_index())
        storage.change_identity(replace(storage.identity, cluster_id=SETTINGS.cluster_id))
    Path("backup").write_bytes(b"".join(encode(driver.machine.freeze(), CONFIGURATION)))
    return driver.log


def opened(members=MEMBERS):
    return closing(Storage(DATA, member_id=2, members=members, segment_bytes=700))


class Command:
    def __init__(self, capsys):
        self._capsys = capsys

    def __call__(self, *words, status=0):
        self._capsys.readouterr()
        found, (out, err) = recover.main(words), self._capsys.readouterr()
        assert (found, err.count("\n")) == (status, bool(status)), err
        return out + err

    def token(self, *words):
        return f"--confirm={self(*words).split()[-1]}"

    def confirmed(self, *words):
        return self(*words, self.token(*words))


@pytest.fixture
def run(capsys):
    return Command(capsys)


def files(folder=DATA):
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.is_file() and path.stat().st_size}


def state():
    return read_survivor("data").state


def damage(key):
    [path] = [each for each in DATA.glob("log-*") if key in each.read_bytes()]
    path.write_bytes(path.read_bytes().replace(key, key.upper()))


def test_report_changes_no_data_and_its_token_recovers_once(run, log):
    before = files()
    assert f"ends with entry {log[-1].index} of term {log[-1].term}" in run()
    token = run.token()
    assert (run.token(), files()) == (token, before)
    run(token)
    assert (files(DATA / "replaced-1"), len(state().records)) == (before, 10)
    assert state().ancestors == read_identity(DATA).ancestors == (SETTINGS.cluster_id,)
    run()
    assert "used up" in run(token, status=1)
    assert "the member that was recovered" in run("--set-aside", status=1)


@pytest.mark.parametrize("other", ["--set-aside", "--backup=backup", "--backup=missing", "--address=d:1", "3"])
def test_token_with_other_options_is_refused_and_used_up(run, other):
    before, token = files(), run.token()
    run(token, other, status=1)
    assert "used up" in run(token, status=1)
    assert files() == before


def test_token_is_used_up_beside_a_running_node_and_ends_when_the_log_grows(run, log):
    token = run.token()
    with opened():
        assert "stop its node" in run(token, status=1)
    assert "used up" in run(token, status=1)
    token = run.token()
    with opened() as storage:
        storage.persist(None, [replace(log[-1], index=log[-1].index + 1)], storage.commit_index)
    assert "another end of the log" in run(token, status=1)


def test_token_for_an_empty_volume_fits_no_later_one_and_no_revision_is_used_twice(run, monkeypatch):
    revisions, token = [], "--confirm="
    for seconds in 2e9, 2e9 + 60:
        monkeypatch.setattr("time.time", lambda seconds=seconds: seconds)
        shutil.rmtree(DATA)
        run("--backup=backup")
        run("--backup=backup", token, status=1)
        run("--backup=backup", token := run.token("--backup=backup"))
        revisions.append(state().revision)
    assert revisions[1] >= revisions[0] + 60 * 10**6
    monkeypatch.setattr("time.time", lambda: 0.0)
    run.confirmed("--backup=backup")
    assert state().revision >= revisions[1] + 10**9


def test_superseded_directory_is_recovered_only_on_request(run):
    (DATA / "superseded").write_text("gives way")
    assert "--even-if-superseded" in run(status=1)
    run.confirmed("--even-if-superseded")
    assert "superseded" in files(DATA / "replaced-1").keys() - files().keys()


def test_damaged_log_is_offered_up_to_the_damage(run, log):
    damage(b"key-6")
    assert f"lost the committed entries {log[-4].index} to {log[-1].index}" in run()
    run.confirmed()
    assert sorted(state().records) == [b"key-%d" % number for number in range(6)]


def test_damage_that_the_snapshot_covers_loses_nothing(run, log):
    machine = StateMachine()
    for entry in log[:-2]:
        machine.apply(entry)
    frozen = machine.freeze()
    with opened() as storage:
        writer = file_with(storage, b"".join(encode(frozen, CONFIGURATION)))
        storage.adopt_snapshot(meta_of(frozen, CONFIGURATION), writer, 1)
    damage(b"key-0")
    assert "warning" not in run()
    run.confirmed()
    assert len(state().records) == 10


@pytest.mark.parametrize("option", ["--set-aside", "--backup=backup"])
@pytest.mark.parametrize("name", ["identity", "metadata"])
def test_unreadable_directory_can_still_be_replaced(run, name, option):
    (DATA / name).write_text("damaged")
    before = files()
    assert "give --backup" in run(status=1)
    run.confirmed(option)
    with opened(None):
        assert files(DATA / "replaced-1") == before


@pytest.mark.parametrize("option", ["--set-aside", "--backup=backup"])
def test_directory_with_a_damaged_snapshot_can_still_be_replaced(run, option):
    run.confirmed()
    [path] = DATA.glob("snapshot-*")
    data = bytearray(path.read_bytes())
    data[100] ^= 0x40
    path.write_bytes(data)
    assert "give --backup" in run(status=1)
    run.confirmed(option)
    assert files(DATA / "replaced-2")[path.name] == data


def fail_to_read(path, number, patch):
    original, inode = OS_DISK.open, path.stat().st_ino

    def open(name, **options):
        if os.stat(name).st_ino == inode:
            raise OSError(number, os.strerror(number))
        return original(name, **options)

    patch.setattr(OS_DISK, "open", open)


def test_log_is_offered_up_to_a_segment_that_the_disk_cannot_read(run, log, monkeypatch):
    path = max(DATA.glob("log-*"))
    lost = path.read_bytes().count(b"key-")
    fail_to_read(path, errno.EIO, monkeypatch)
    assert f"lost the committed entries {log[-lost].index} to {log[-1].index}" in run()
    run.confirmed()
    assert len(state().records) == 10 - lost


def test_file_that_the_disk_cannot_read_is_set_aside(run, monkeypatch):
    fail_to_read(DATA / "metadata", errno.EIO, monkeypatch)
    run.confirmed("--set-aside")
    assert not files()


def test_missing_permission_is_no_damage(run, monkeypatch):
    fail_to_read(max(DATA.glob("log-*")), errno.EACCES, monkeypatch)
    assert "no data is lost" in run(status=1)


def test_setting_aside_warns_of_the_only_copy_and_later_reports_name_it(run):
    assert "only voter" not in run("--set-aside")
    run.confirmed()
    with opened(None) as storage:
        storage.persist(HardState(8, voted_for=2), [], storage.commit_index)
    assert "only voter" in run("--set-aside")
    run.confirmed("--set-aside")
    assert "set aside in replaced-1, replaced-2" in run(status=1)


def test_restore_can_pass_the_revisions_of_a_recovered_cluster(run, monkeypatch):
    monkeypatch.setattr("time.time", lambda: 2e9)
    run.confirmed()
    assert not admin.main(["restore", "backup", "2", "2=b:1", "--data-dir=new", f"--bump-revision={state().revision}"])
    assert read_survivor("new").state.revision > state().revision


def test_backup_from_before_a_move_warns_of_its_address(run, monkeypatch):
    shutil.rmtree(DATA)
    for name, value in {"JOIN": "a:1 c:1", "CLIENT_LISTEN": ":2", "CLIENT_ADVERTISE": "B:2"}.items():
        monkeypatch.setenv(f"RAFTKV_{name}", value)
    assert "has moved" not in run("--backup=backup")
    monkeypatch.setenv("RAFTKV_CLIENT_ADVERTISE", "new:2")
    assert "has moved since, add --address HOST:PORT --replaces-original" in run("--backup=backup")
    report = run.confirmed("--backup=backup", "--address=new:1", "--replaces-original")
    assert ("it is a copy" in report, read_identity(DATA).own_address) == (False, "new:1")


@pytest.mark.parametrize(("listen", "address"), [(":1", "d:1"), ("10.0.0.4:1", "10.0.0.4:1"), ("[::]:1", "d:1")])
def test_machine_that_the_backup_does_not_name_is_offered_the_options_of_a_successor(run, monkeypatch, listen, address):
    shutil.rmtree(DATA)
    for name, value in {"ID": "4", "LISTEN": listen, "CLIENT_LISTEN": ":2", "CLIENT_ADVERTISE": "d:2"}.items():
        monkeypatch.setenv(f"RAFTKV_{name}", value)
    offered = run("--backup=backup", status=2).partition(", add ")[2].partition(" (")[0].split()
    run.confirmed("--backup=backup", *offered)
    made = read_identity(DATA)
    assert (made.own_address, is_marked_as_copy(made.cluster_id)) == (address, False)
    assert share_origin(made.cluster_id, SETTINGS.cluster_id)


def test_copy_with_the_settings_of_another_site_never_contacts_the_original(run, asked):
    staging = "2", "x:1", "y:1", "z:1"
    assert "--address y:1 --replaces-original" in run(*staging, status=1)
    assert "it is a copy" in run.confirmed(*staging, "--address=y:1")
    run.confirmed(*staging, "--backup=backup")
    assert {*asked, *read_identity(DATA).former_peers} == {*staging[1:]}


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
@pytest.mark.parametrize(("user", "mode"), [(10001, 0o700), (0, 0o2770)], ids=["owner", "fsGroup"])
def test_root_leaves_files_that_the_node_can_use(run, user, mode):
    shutil.rmtree(DATA)
    DATA.mkdir()
    os.chown(DATA, user, 10001)
    DATA.chmod(mode)
    run.confirmed("--backup=backup")
    found = [path.stat() for path in DATA.iterdir()]
    assert {(each.st_uid, each.st_gid, bool(each.st_mode & stat.S_IWGRP)) for each in found} == {
        (user, 10001, not user)
    }


class Crash(BaseException):
    pass


def fail_from(step, error, patch):
    """Let all changes of files fail from this one on. Returns the list of attempts."""
    calls = []
    for name in "replace", "mkdir", "rmdir", "remove", "unlink", "pwrite", "fsync":

        def call(*arguments, name=name, original=getattr(os, name), **options):  # noqa: B008
            calls.append(name)
            if len(calls) > step:
                raise error
            return None if name == "fsync" else original(*arguments, **options)

        patch.setattr(os, name, call)
    return calls


@slow_test
@pytest.mark.parametrize("error", [Crash(), OSError(errno.ENOSPC, "No space left on device")], ids=["crash", "full"])
@pytest.mark.parametrize("options", [(), ("--set-aside",)], ids=["recover", "set aside"])
def test_failure_at_any_step_leaves_the_old_state_or_the_new_one(run, monkeypatch, error, options):
    before, token, outcomes = files(), run.token(*options), []
    DATA.rename("original")
    for step in count():
        shutil.copytree("original", DATA)
        with monkeypatch.context() as patch, suppress(Crash):
            calls = fail_from(step, error, patch)
            assert recover.main([*options, token]) == (len(calls) > step)
        complete_replacement(DATA)
        outcomes.append(is_new := files() != before)
        if is_new:
            assert files(DATA / "replaced-1") == before
            assert not files() if options else (len(state().records), len(state().ancestors)) == (10, 1)
        with opened(None):
            shutil.rmtree(DATA)
        if len(calls) <= step:
            break
    assert outcomes == sorted(outcomes)
    assert (outcomes[0], outcomes[-2]) == (False, True)


def exported(path):
    done = run_main(client.main, "EXPORT", "--backup", str(path))
    return done.status, done.out.count(b'"key"'), (done.out + done.errors).decode()


def test_kept_files_are_read_with_their_log_and_stay_as_they_are(run):
    run.confirmed("--set-aside")
    kept = DATA / "replaced-1"
    before = files(kept), sorted(os.listdir(kept))
    assert "name its folder replaced-1" in exported(DATA)[2]
    assert exported(kept)[:2] == (0, 10)
    assert "warning" not in run(f"--backup={kept}") + exported(kept)[2]
    run.confirmed(f"--backup={kept}")
    assert len(state().records) == 10
    assert (files(kept), sorted(os.listdir(kept))) == before


def test_state_of_the_directory_is_freed_before_a_backup_is_read(run, monkeypatch):
    def count_machines():
        return sum(type(each) is StateMachine for each in gc.get_objects())

    counts = []
    read = recover.read_source
    monkeypatch.setattr(recover, "read_source", lambda *given: counts.append(count_machines()) or read(*given))
    gc.collect()
    gc.disable()  # a store of few large values causes no collection by itself
    try:
        before = count_machines()
        run("--backup=backup")
    finally:
        gc.enable()
    assert counts[0] <= before


def test_own_directory_as_the_backup_is_a_plain_recovery(run):
    assert run("--backup=data") == run()


def test_directory_as_a_backup_must_be_stopped_and_its_damage_is_named(run):
    elsewhere = "--backup=data", "--data-dir=new"
    with opened():
        assert "its node is running" in run(*elsewhere, status=1)
        assert exported(DATA)[:2] == (1, 0)
    token = run.token(*elsewhere)
    damage(b"key-7")
    assert "other options" in run(*elsewhere, token, status=1)
    assert exported(DATA)[:2] == (0, 7)
    for text in exported(DATA)[2], run(*elsewhere):
        assert "warning: data: the rest of its log can't be read" in text


def test_snapshot_within_a_data_directory_gets_a_warning(run):
    run.confirmed()
    [snapshot] = DATA.glob("snapshot-*")
    for text in exported(snapshot)[2], run(f"--backup={snapshot}"):
        assert f"name the directory {DATA.resolve()}" in text
    assert "warning" not in exported(shutil.copy(snapshot, "."))[2]


def test_folder_of_backups_lists_the_newest(run):
    Path("hourly").mkdir()
    for name in "2029.raftkv", "2026.raftkv", "2028.raftkv.zst", "2027.raftkv", "raftkv.part":
        Path("hourly", name).touch()
    for text in exported("hourly")[2], run("--backup=hourly", status=1):
        assert "newest are hourly/2029.raftkv, hourly/2028.raftkv.zst, hourly/2027.raftkv" in text


@pytest.mark.parametrize("bump", [None, 0, 1000])
@pytest.mark.parametrize("words", ["restore backup 2 2=b:1", f"force-new-cluster data {admin.CONFIRMATION}"])
def test_other_commands_raise_the_revision_by_default_and_warn_otherwise(words, bump, capsys, monkeypatch):
    monkeypatch.setattr("time.time", lambda: 1_767_225_600 + 5000)  # 5000 s into 2026
    assert not admin.main([*words.split(), "--data-dir=new", *([] if bump is None else [f"--bump-revision={bump}"])])
    assert ("revisions are used twice" in capsys.readouterr().out) == (bump == 0)
    assert read_survivor("new").state.revision == (5000 * 10**6 if bump is None else state().revision + bump)
