"""The file operations that the storage uses. The real disk and the simulated one behave the same."""

import errno
import os
import shutil
import subprocess
import sys
import textwrap
from contextlib import closing
from pathlib import Path, PurePosixPath

import pytest

from raftkv.common.system import machine
from raftkv.core.storage import disk as disk_module
from raftkv.core.storage.disk import OsDisk, replace_file, share_access
from tests.support.memory_disk import MemoryDisk
from tests.support.platforms import needs_linux, needs_posix

ROOT = Path(__file__).parents[4]


@pytest.fixture
def tmp_path(request, tmp_path):
    """A directory on the test's disk."""
    is_in_memory = "disk" in request.fixturenames and request.node.callspec.params["disk"] == "memory"
    return PurePosixPath("/data/node") if is_in_memory else tmp_path


@pytest.fixture(params=["os", "memory"])
def disk(request, tmp_path):
    if request.param == "os":
        return OsDisk()
    memory = MemoryDisk()
    for path in [tmp_path, *tmp_path.parents][-2::-1]:
        memory.make_directory(str(path))
    return memory


# ---- both disks ------------------------------------------------------------------------------------------------------


def test_written_bytes_are_read_and_truncated(disk, tmp_path):
    file = disk.create(str(tmp_path / "file"))
    file.write(0, b"hello, world")
    file.begin_sync()
    file.write(7, b"there")
    file.sync()
    file.truncate(10)
    assert file.size() == 10
    assert file.read(7, 100) == b"the"
    assert file.read(10, 1) == b""
    file.write(12, b"!")
    assert file.read(0, 100) == b"hello, the\0\0!"
    file.close()
    opened = disk.open(str(tmp_path / "file"))
    assert opened.read(0, 5) == b"hello"
    opened.close()
    disk.create(str(tmp_path / "file")).close()
    assert disk.open(str(tmp_path / "file")).size() == 0


def test_file_is_shortened_by_a_number_of_bytes(disk, tmp_path):
    path = str(tmp_path / "file")
    file = disk.create(path)
    file.write(0, b"0123456789")
    assert disk.shorten(path, 4) == 6
    assert file.read(0, 100) == b"012345"
    assert disk.shorten(path, 7) == 0
    assert file.size() == 0
    with pytest.raises(FileNotFoundError):
        disk.shorten(str(tmp_path / "missing"), 1)


@needs_posix
def test_replaced_file_stays_readable_while_it_is_open(disk, tmp_path):
    old, new = disk.create(str(tmp_path / "old")), disk.create(str(tmp_path / "new"))
    old.write(0, b"old")
    new.write(0, b"new")
    disk.replace(str(tmp_path / "new"), str(tmp_path / "old"))
    disk.sync_directory(str(tmp_path))
    assert disk.names(str(tmp_path)) == ["old"]
    assert (old.read(0, 3), new.read(0, 3)) == (b"old", b"new")
    assert disk.open(str(tmp_path / "old")).read(0, 3) == b"new"
    disk.remove(str(tmp_path / "old"))
    disk.make_directory(str(tmp_path / "new"))
    disk.remove_directory(str(tmp_path / "new"))
    assert disk.names(str(tmp_path)) == []


def test_open_file_stays_readable_when_it_is_renamed_and_deleted(disk, tmp_path):
    every_byte = bytes(range(256)) + b"\r\n\x1a"
    replace_file(disk, str(tmp_path / "old"), every_byte).close()
    with closing(disk.open(str(tmp_path / "old"))) as reader:
        disk.replace(str(tmp_path / "old"), str(tmp_path / "new"))
        disk.remove(str(tmp_path / "new"))
        assert reader.read(0, 1000) == every_byte
    assert disk.names(str(tmp_path)) == []


ERRORS = [
    (FileNotFoundError, lambda disk, path: disk.names(f"{path}/none")),
    (FileNotFoundError, lambda disk, path: disk.open(f"{path}/none")),
    (FileNotFoundError, lambda disk, path: disk.create(f"{path}/none/file")),
    (FileNotFoundError, lambda disk, path: disk.remove(f"{path}/none")),
    (FileNotFoundError, lambda disk, path: disk.make_directory(f"{path}/none/directory")),
    (FileNotFoundError, lambda disk, path: disk.lock(f"{path}/none", shared=True)),
    (FileNotFoundError, lambda disk, path: disk.remove_directory(f"{path}/none")),
    (OSError, lambda disk, path: disk.remove_directory(path)),
    (FileExistsError, lambda disk, path: disk.make_directory(path)),
    (FileExistsError, lambda disk, path: disk.make_directory("/")),
    (NotADirectoryError, lambda disk, path: disk.names(f"{path}/file")),
    (NotADirectoryError, lambda disk, path: disk.open(f"{path}/file/x")),
    (IsADirectoryError, lambda disk, path: disk.create(path)),
]


def test_errors_have_the_documented_types_and_name_the_file(disk, tmp_path):
    disk.create(f"{tmp_path}/file").close()
    for error, call in ERRORS:
        with pytest.raises(error) as raised:
            call(disk, str(tmp_path))
        assert raised.value.filename


def test_lock_excludes_all_others_and_a_shared_one_only_exclusive_ones(disk, tmp_path):
    path = str(tmp_path / "lock")
    lock = disk.lock(path)
    for shared in (False, True):
        with pytest.raises(BlockingIOError):
            disk.lock(path, shared=shared)
    lock.release()
    readers = [disk.lock(path, shared=True), disk.lock(path, shared=True)]
    with pytest.raises(BlockingIOError):
        disk.lock(path)
    for reader in readers:
        reader.release()
    disk.lock(path).release()


# ---- the real disk ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("error", [OSError(errno.EINVAL, "not supported"), AttributeError("no such function")])
def test_file_is_synced_where_the_system_cannot_start_writing(tmp_path, monkeypatch, error):
    def refuse(*_):
        raise error

    synced = []
    monkeypatch.setattr(os, "posix_fadvise", refuse, raising=False)
    monkeypatch.setattr(disk_module, "_datasync", synced.append)
    file = OsDisk().create(str(tmp_path / "file"))
    file.begin_sync()
    assert len(synced) == 1
    file.close()


@needs_posix
def test_files_are_private_whatever_the_umask_and_the_mode_of_an_older_file(tmp_path):
    (tmp_path / "older").touch(0o666)
    before = os.umask(0)
    try:
        OsDisk().make_directory(str(tmp_path / "directory"))
        for name in ("new", "older"):
            OsDisk().create(str(tmp_path / name)).close()
        OsDisk().lock(str(tmp_path / "lock")).release()
    finally:
        os.umask(before)
    modes = {path.name: path.stat().st_mode & 0o777 for path in tmp_path.iterdir()}
    assert modes == {"directory": 0o700, "new": 0o600, "older": 0o600, "lock": 0o600}


def test_partial_writes_and_reads_are_completed(tmp_path, monkeypatch):
    system = disk_module._system
    pread, pwrite = system.pread, system.pwrite
    monkeypatch.setattr(system, "pwrite", lambda fd, data, offset: pwrite(fd, data[:3], offset))
    monkeypatch.setattr(system, "pread", lambda fd, length, offset: pread(fd, min(length, 4), offset))
    file = OsDisk().create(str(tmp_path / "file"))
    file.write(0, b"hello, world")
    assert file.read(0, 12) == b"hello, world"
    assert file.read(5, 100) == b", world"
    file.close()


def run(program, *command):
    """Run a Python program, by that command if there is one."""
    command = [*command, sys.executable, "-c", textwrap.dedent(program)]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (0, "full full"),
        (errno.ENOTSUP, "full fsync full fsync"),
        (errno.EIO, "full EIO full EIO"),
    ],
)
@needs_posix
def test_files_and_directories_get_a_full_sync_where_the_system_has_one(tmp_path, error, expected):
    program = f"""
        import errno, fcntl, os

        def control(descriptor, command):
            print("full" if command == fcntl.F_FULLFSYNC else command)
            if {error}:
                raise OSError({error}, "refused")

        fcntl.F_FULLFSYNC, fcntl.fcntl = 51, control
        os.fsync = os.fdatasync = lambda descriptor: print("fsync")
        from raftkv.core.storage.disk import OS_DISK

        os.chdir({str(tmp_path)!r})
        for sync in (OS_DISK.create("file").sync, lambda: OS_DISK.sync_directory(".")):
            try:
                sync()
            except OSError as error:
                print(errno.errorcode[error.errno])
    """
    done = run(program)
    assert done.stdout.split() == expected.split(), done.stderr


@pytest.mark.skipif(shutil.which("strace") is None, reason="needs strace")
@needs_posix
def test_batch_is_one_pwrite_and_one_fdatasync(tmp_path):
    program = f"""
        from raftkv.core.raft.types import Entry, EntryKind, HardState
        from raftkv.core.storage import Storage
        storage = Storage({str(tmp_path / "node")!r}, member_id=1, members={{1: "h:1"}})
        storage.persist(HardState(1), [], 0)
        storage.persist(None, [Entry(n, 1, EntryKind.TEXT, b"BEGIN") for n in range(1, 9)], 0)
        storage.persist(None, [Entry(9, 1, EntryKind.TEXT, b"END")], 0)
    """
    trace = tmp_path / "trace"
    calls = "trace=pwrite64,fdatasync,fsync,openat,rename"
    done = run(program, "strace", "-f", "-o", str(trace), "-s", "400", "-e", calls)
    if "ptrace" in done.stderr:
        pytest.skip("strace may not trace here")
    assert done.returncode == 0, done.stderr
    calls = [line.split(maxsplit=1)[1] for line in trace.read_text().splitlines()]
    begin = next(number for number, call in enumerate(calls) if "BEGIN" in call)
    assert [call.split("(")[0] for call in calls[begin : begin + 4]] == ["pwrite64", "fdatasync"] * 2


@needs_posix
def test_vote_is_stored_when_connections_have_used_up_the_file_descriptors(tmp_path):
    program = f"""
        import os, resource
        from raftkv.core.raft.types import HardState
        from raftkv.core.storage import Storage
        from raftkv.core.storage.disk import OS_DISK

        resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
        OS_DISK.reserve_descriptors(4)
        storage = Storage({str(tmp_path / "data")!r}, member_id=1, members={{1: "h:1"}})
        taken = []
        try:
            while True:
                taken.append(os.open(os.devnull, os.O_RDONLY))
        except OSError:
            pass
        for term in range(1, 20):
            storage.persist(HardState(term, voted_for=1), [], 0)
        for descriptor in taken:
            os.close(descriptor)
        storage.persist(HardState(30), [], 0)
        print("reserved again:", len(OS_DISK._reserved))
    """
    done = run(program)
    assert done.stdout == "reserved again: 4\n", done.stderr


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no modes")
@pytest.mark.parametrize(("of_volume", "of_file"), [(0o700, 0o600), (0o1777, 0o600), (0o2770, 0o660), (0o3777, 0o660)])
def test_file_is_shared_only_with_the_group_for_which_the_volume_is_meant(of_volume, of_file, tmp_path):
    (file := tmp_path / "file").touch(0o600)
    volume = os.stat_result((of_volume, 0, 0, 0, os.geteuid() + 1, os.getegid(), 0, 0, 0, 0))
    share_access(volume, file)
    assert file.stat().st_mode & 0o777 == of_file


@needs_linux
def test_directories_have_the_same_id_only_on_the_same_file_system_of_the_same_boot(tmp_path, monkeypatch):
    (tmp_path / "inner").mkdir()
    found = OsDisk().file_system(str(tmp_path))
    assert found.is_id_unique
    assert OsDisk().file_system(str(tmp_path / "inner")) == found
    assert OsDisk().file_system("/proc").id != found.id
    monkeypatch.setattr(machine, "read_kernel_file", lambda _: "the boot id of a clone")
    assert OsDisk().file_system(str(tmp_path)).id != found.id
    monkeypatch.setattr(machine, "read_kernel_file", lambda _: "")
    assert not OsDisk().file_system(str(tmp_path)).is_id_unique


@needs_linux
@pytest.mark.parametrize("kind", ["tmpfs", "ext4"])
def test_a_tmpfs_is_recognized(tmp_path, monkeypatch, kind):
    device = tmp_path.stat().st_dev
    own = f"2 1 {os.major(device)}:{os.minor(device)} / /data rw shared:1 - {kind} none rw"
    monkeypatch.setattr(machine, "read_kernel_file", lambda _: f"1 0 999:1 / /run rw - tmpfs none rw\n{own}\n")
    assert OsDisk().file_system(str(tmp_path)).is_in_memory == (kind == "tmpfs")


def test_a_missing_directory_shares_its_file_system_with_no_other(tmp_path):
    found = OsDisk().file_system(str(tmp_path / "missing"))
    assert (found.id, found.is_in_memory) == (b"", False)
