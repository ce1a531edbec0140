"""What `raftkv-etcd` does with the files that it finds in its data directory, up to the start of the node."""

import os
import shutil
import subprocess
import sys
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import pytest

from raftkv.__main__ import main as raftkv_main
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import read_identity
from raftkv.core.storage.disk import OS_DISK
from raftkv.core.storage.interface import DirectoryMoved
from raftkv.tools.datadir import main as admin
from raftkv.tools.datadir.member_directory import MemberDirectory
from raftkv.tools.datadir.restore import UNFINISHED, opened_storage, read_survivor
from tests.harness.etcd.snapshots import SAMPLES, unpacked
from tests.modules.tools.etcd.test_flags import etcd  # noqa: F401 (a fixture)
from tests.support.etcd_program import ETCD_35, needs_etcd_35
from tests.support.long_tests import slow_test, slow_variants
from tests.support.programs import run_main
from tests.support.releases import LAST_RELEASE, program_of

# ruff: noqa: F811

DATA = Path("data")
FILES = DATA / "member/raftkv"
START = "--data-dir=data"
IMPORT = """
import pathlib, sys, types
from raftkv.tools.etcd import recovery
flags = types.SimpleNamespace(is_set=lambda name: False)
recovery.import_restored(recovery.MemberDirectory(pathlib.Path(sys.argv[1])), flags, "")
"""
THREE = "a=http://127.0.0.1:1,b=http://127.0.0.1:2,c=http://127.0.0.1:3"


@pytest.fixture(autouse=True)
def snapshot(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("etcd.db").write_bytes(unpacked(SAMPLES[-1])["snapshot"])


def contents(directory):
    files = [path for path in directory.rglob("*") if path.is_file() and path.name != "lock"]
    return {str(path.relative_to(directory)): path.read_bytes() for path in files}


def earlier_directory(*addresses):
    """The files are in the directory itself, as earlier versions and `raftkv-node` keep them."""
    assert run_main(raftkv_main, "restore", "etcd.db", START, "1", *addresses or ["localhost:2380"]).status == 0
    return contents(DATA)


def etcdutl_restore(directory, name="", token="first"):
    words = [ETCD_35 / "etcdutl", "snapshot", "restore", "etcd.db", f"--data-dir={directory}"]
    if name:
        url = dict(item.split("=") for item in THREE.split(","))[name]
        words += [f"--name={name}", f"--initial-cluster={THREE}", f"--initial-advertise-peer-urls={url}"]
    subprocess.run([*words, f"--initial-cluster-token={token}"], check=True, capture_output=True)


class Crash(BaseException):
    pass


class CrashingDisk:
    def __init__(self, steps):
        self.steps = steps

    def __getattr__(self, name):
        self.steps -= 1
        if self.steps < 0:
            raise Crash
        return getattr(OS_DISK, name)


def crashes_at_each_step(action):
    """Run the action on the same directory, with a later crash each time. Yields after each crash."""
    shutil.copytree(DATA, "original")
    for steps in count():
        with suppress(Crash):
            action(MemberDirectory(DATA, CrashingDisk(steps)))
            assert steps > 10
            return
        yield
        shutil.rmtree(DATA)
        shutil.copytree("original", DATA)


def open_directory(directory):
    with directory.locked():
        pass


def test_replacement_is_not_decided_in_a_directory_that_is_mounted_meanwhile():
    def write_and_mount(path):
        DATA.rename("hidden")
        Path("real").rename(DATA)
        os.makedirs(path)

    FILES.mkdir(parents=True)
    Path("real/member/raftkv").mkdir(parents=True)
    Path("real/member/raftkv/identity").write_bytes(b"real")
    directory = MemberDirectory(DATA)
    with pytest.raises(DirectoryMoved), directory.locked():
        directory.replace(write_and_mount)
    open_directory(MemberDirectory(DATA))
    assert contents(FILES) == {"identity": b"real"}


def test_installers_files_stay_whatever_their_names(etcd):
    (DATA / "member").mkdir(parents=True)
    theirs = dict.fromkeys([".profile", "config", "metadata", "log-1", "lock.tmp"], b"theirs")
    for name, content in theirs.items():
        (DATA / name).write_bytes(content)
    assert etcd(START).addresses == ["localhost:2380"]
    assert {name: content for name, content in contents(DATA).items() if "/" not in name} == theirs


def test_launchers_find_the_signs_of_a_member(etcd):
    assert etcd(START).id == etcd(START).id == 1
    assert (DATA / "member/wal").is_dir()
    assert etcd("--data-dir=k0s/etcd").id == etcd("--data-dir=k0s/etcd").id == 1
    assert Path("k0s/etcd/member/snap/db").is_file()


def test_placeholder_is_no_backup_and_hides_no_database(etcd):
    etcd(START)
    with pytest.raises(IsADirectoryError):
        shutil.copy(DATA / "member/snap/db", "backup")
    shutil.copy("etcd.db", DATA / "member/snap/db")
    assert "holds etcd's data" in etcd(START, status=1)


@slow_test
def test_migration_survives_a_crash_at_each_step():
    before = earlier_directory()
    (DATA / ".profile").touch()
    for _ in crashes_at_each_step(open_directory):
        open_directory(MemberDirectory(DATA))
        assert contents(FILES) == before
    assert sorted(os.listdir(DATA)) == [".profile", "member"]


def test_earlier_directory_without_its_identity_is_not_taken_for_an_empty_one(etcd):
    before = earlier_directory()
    (DATA / "identity").unlink()
    etcd(START)
    assert contents(FILES).keys() == before.keys() - {"identity"}


def test_restore_that_did_not_end_is_not_taken_for_an_empty_member(etcd):
    earlier_directory()
    DATA.rename(UNFINISHED)
    DATA.mkdir()
    shutil.move(UNFINISHED, DATA)
    assert "an interrupted restore" in etcd(START, status=1)
    assert os.listdir(DATA) == [UNFINISHED]
    for path in (DATA / UNFINISHED).iterdir():
        shutil.move(path, DATA)
    assert etcd(START).addresses == etcd(START).addresses == ["1=localhost:2380"]


def test_files_of_a_running_node_are_not_moved(etcd):
    earlier_directory()
    with opened_storage("data"):
        assert "in use by another process" in etcd(START, status=1)
    assert read_identity(DATA)
    etcd(START)
    with opened_storage("data"):
        assert "its node is running" in etcd(START, "--force-new-cluster", status=1)


def test_two_sets_of_files_are_refused(etcd):
    earlier_directory()
    with closing(Storage(FILES, member_id=1, members={1: "localhost:2380"})):
        pass
    before = contents(DATA)
    assert "those of another" in etcd(START, status=1)
    assert contents(DATA) == before


def test_tools_take_the_directory_that_the_flag_names(etcd):
    DATA.mkdir()
    (DATA / ".profile").touch()
    restore = ["restore", "etcd.db", "--name=default", START]
    assert run_main(admin.main, *restore).status == 0
    assert b"holds the data of a member" in run_main(admin.main, *restore).errors
    assert b"localhost:2380" in run_main(admin.main, "dump", "data").out
    assert run_main(admin.main, "set-addresses", "data", "127.0.0.1:9").status == 0
    assert run_main(admin.main, "force-new-cluster", "data", "--data-dir=new", admin.CONFIRMATION).status == 0
    assert etcd(START).addresses == etcd("--data-dir=new").addresses == ["1=127.0.0.1:9"]


@slow_test
def test_replacement_survives_a_crash_at_each_step(etcd):
    old = earlier_directory()
    etcd(START)

    def write(path):
        os.mkdir(path)
        Path(path, "identity").write_bytes(b"new")

    for _ in crashes_at_each_step(lambda directory: directory.replace(write)):
        open_directory(MemberDirectory(DATA))
        found = [contents(path) for path in [FILES, *DATA.glob("member/replaced-*/raftkv")]]
        assert found in ([old], [{"identity": b"new"}, old])


def test_force_new_cluster_acts_once_until_a_start_without_it(etcd):
    old = earlier_directory("127.0.0.1:1", "127.0.0.1:2")
    records = dict(read_survivor("data").state.records.items())
    token_key = read_survivor("data").state.auth.token_key
    assert etcd(START, "--force-new-cluster").addresses == ["1=127.0.0.1:1"]
    assert read_survivor("data").state.auth.token_key != token_key
    assert dict(read_survivor("data").state.records.items()) == records
    assert contents(DATA / "member/replaced-1/raftkv") == old
    forced = read_identity(FILES)
    assert etcd(START, ETCD_FORCE_NEW_CLUSTER="true").warnings[0].startswith("ignores ETCD_FORCE_NEW_CLUSTER")
    assert read_identity(FILES) == forced
    etcd(START)
    etcd(START, "--force-new-cluster")
    assert read_identity(FILES).cluster_id != forced.cluster_id


def test_force_new_cluster_that_was_there_from_the_first_start_is_ignored(etcd):
    assert etcd(START, "--force-new-cluster").warnings == []
    with closing(Storage(FILES, member_id=1, members={1: "a:1", 2: "b:1"})):
        pass
    assert etcd(START, "--force-new-cluster").addresses == ["1=a:1", "2=b:1"]


@needs_etcd_35
def test_members_of_one_restore_get_one_cluster_id_and_the_same_state(etcd):
    for name in "abc":
        etcdutl_restore(name, name)
    etcdutl_restore("later", "a", token="second")
    written = contents(Path("b/member"))
    assert [etcd(f"--data-dir={name}").id for name in ("a", "b", "c", "later")] == [1, 2, 3, 1]
    assert contents(Path("b/member/replaced-1")) == written
    a, b, c, later = (read_survivor(name).state for name in ("a", "b", "c", "later"))
    assert a.cluster_id == b.cluster_id == c.cluster_id != later.cluster_id
    assert a.auth == b.auth == c.auth
    assert a.auth.token_key != later.auth.token_key
    assert etcd("--data-dir=b").warnings == []


@needs_etcd_35
@slow_test
def test_members_of_one_restore_get_the_same_key_for_tokens_from_the_last_release(etcd, tmp_path):
    released = program_of(LAST_RELEASE, tmp_path / "released").parent
    for name in "ab":
        etcdutl_restore(name, name)
    etcd("--data-dir=a")
    subprocess.run([sys.executable, "-c", IMPORT, Path("b").absolute()], cwd=released, check=True)
    a, b = (read_survivor(name).state for name in "ab")
    assert (a.cluster_id, a.auth) == (b.cluster_id, b.auth)


@needs_etcd_35
def test_each_restore_of_a_single_member_gets_another_key_for_tokens(etcd):
    for name in "first", "second":
        etcdutl_restore(name)
        etcd(f"--data-dir={name}")
    assert read_survivor("first").state.auth.token_key != read_survivor("second").state.auth.token_key


@needs_etcd_35
def test_restore_that_is_copied_over_a_member_replaces_it(etcd):
    old = earlier_directory()
    etcdutl_restore("restored")
    shutil.copytree("restored", DATA, dirs_exist_ok=True)
    assert etcd(START, "--initial-advertise-peer-urls=http://127.0.0.1:9").addresses == ["1=127.0.0.1:9"]
    assert contents(DATA / "member/replaced-1/raftkv") == old


@needs_etcd_35
def test_restore_with_force_new_cluster_makes_one_member(etcd):
    etcdutl_restore("data", "b")
    assert etcd(START, "--force-new-cluster").addresses == ["2=127.0.0.1:2"]


@needs_etcd_35
@pytest.mark.parametrize("damage", ["no log", "short log", "another database", "short database"])
@slow_variants
def test_incomplete_restore_is_refused_and_untouched(etcd, damage):
    etcdutl_restore("data", "a")
    [wal], database = DATA.glob("member/wal/*.wal"), DATA / "member/snap/db"
    if damage == "no log":
        wal.unlink()
    elif damage == "another database":
        database.write_bytes(unpacked(SAMPLES[-1])["db"])
    else:
        os.truncate(wal if damage == "short log" else database, 200)
    before = contents(DATA)
    assert "etcd" in etcd(START, status=1)
    assert contents(DATA) == before


def test_hidden_files_in_the_placeholders_are_no_data_of_etcd(etcd):
    etcd(START)
    for folder in "snap", "snap/db", "wal":
        (DATA / "member" / folder / ".DS_Store").touch()
    assert etcd(START).warnings == []


@pytest.mark.parametrize(("name", "beside"), [("new.etcd", "other"), ("data", "safe_guard")])
def test_etcdbrctl_cannot_take_a_member_for_damaged(etcd, name, beside):
    """That tool stops if stat fails for another reason than a missing file. In all other cases it would delete."""
    Path(beside).touch()
    for _ in range(2):
        assert etcd(f"--data-dir={name}").warnings == []
        with pytest.raises(OSError, match="Too many levels of symbolic links"):
            os.stat(f"{name}/member/wal")
