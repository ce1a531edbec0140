"""Which member may open a data directory, and how a new one is made."""

import errno
import os
import re
import sys

import pytest

from raftkv.core.raft.types import Entry, EntryKind, HardState
from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import DataDirectory, NoStoppedNode, read_identity, stopped_node
from raftkv.core.storage.interface import StorageError
from tests.support.memory_disk import MemoryDisk
from tests.support.platforms import IS_WINDOWS, needs_posix
from tests.support.storages import (
    DIRECTORY,
    INCARNATION,
    MEMBERS,
    append,
    entries,
    fail_on,
    log_of,
    open_storage,
    refusal,
    reopen_storage,
)

CLUSTER, OTHER = b"c" * 16, b"d" * 16
ON_DENIED_ACCESS = (
    "close the program that has it open"
    if IS_WINDOWS
    else "let the user who runs the node own the directory and what is in it"
)
SYSTEM_LOG = "the Event Viewer" if IS_WINDOWS else "the kernel's log"
ADVICE = "give this node a directory of its own, or start the node to which it belongs"


def open_files(path, **options):
    return Storage(path, **{"member_id": 1, "members": MEMBERS, **options})


@pytest.fixture
def disk():
    """The directory of node 1, which is stopped."""
    disk = MemoryDisk()
    open_storage(disk)
    disk.crash_process()
    return disk


# ---- a new directory -------------------------------------------------------------------------------------------------


@needs_posix
def test_directory_and_its_parents_are_made_for_the_owner_only(tmp_path):
    open_files(tmp_path / "data" / "node-1").close()
    assert (tmp_path / "data" / "node-1").stat().st_mode & 0o777 == 0o700
    assert {name.stat().st_mode & 0o777 for name in (tmp_path / "data" / "node-1").iterdir()} == {0o600}


@pytest.mark.parametrize("name", ["lost+found", ".snapshot", ".DS_Store", ".zfs", "@eaDir"])
def test_empty_directory_is_accepted_even_at_the_top_of_a_file_system(tmp_path, name):
    (tmp_path / name).mkdir()
    open_files(tmp_path).close()
    open_files(tmp_path).close()


def test_relative_path_stays_valid_after_a_change_of_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    storage = open_files("node")
    monkeypatch.chdir("/")
    append(storage, entries(1, 3))
    storage.close()
    assert log_of(open_files(tmp_path / "node")) == entries(1, 3)


def test_new_directory_has_a_random_incarnation_unless_it_is_given():
    incarnations = {open_storage(MemoryDisk(), incarnation=None).identity.incarnation for _ in range(3)}
    assert {len(incarnation) for incarnation in incarnations} == {16}
    assert len(incarnations) == 3
    disk = MemoryDisk()
    assert open_storage(disk).identity.incarnation == INCARNATION
    assert reopen_storage(disk, incarnation=bytes(16)).identity.incarnation == INCARNATION


def test_new_directory_and_its_parents_are_durable():
    disk = MemoryDisk()
    disk.make_directory("/data")  # by a start that crashed before the sync
    Storage("/data/cluster/node", member_id=1, members=MEMBERS, disk=disk)
    assert disk.unsynced() == []
    disk.lose_power()
    assert disk.names("/data/cluster") == ["node"]


def test_directory_whose_sync_failed_is_made_again():
    """The next sync would report success, and do nothing."""
    disk = MemoryDisk()
    disk.before = fail_on("sync_directory", "/", errno.EIO)
    with pytest.raises(StorageError, match="/: Input/output error"):
        open_storage(disk)
    disk.before = MemoryDisk().before
    open_storage(disk)
    disk.lose_power()
    assert "identity" in disk.names(DIRECTORY)


# ---- whose directory it is -------------------------------------------------------------------------------------------


def test_directory_of_another_member_or_cluster_is_refused(disk):
    assert refusal(disk, member_id=2) == f"/node: belongs to node 1, not to node 2; {ADVICE}"
    shown = "1=127.0.0.1:50051 2=127.0.0.1:50052 3=127.0.0.1:50053"
    for members in ({1: "127.0.0.1:50051"}, {**MEMBERS, 3: "h:1"}, {**MEMBERS, 4: "h:1"}):
        message = f"/node: belongs to a cluster with other addresses ({shown}); {ADVICE}"
        assert refusal(disk, members=members) == message


def test_directory_with_other_files_is_refused(tmp_path):
    (tmp_path / "thesis.tex").write_text("...")
    message = "holds 'thesis.tex', but no identity of a node; name an empty directory$"
    with pytest.raises(StorageError, match=message):
        open_files(tmp_path)
    assert os.listdir(tmp_path) == ["thesis.tex"]


@pytest.mark.parametrize("left", ["metadata", "log-1"])
def test_used_directory_without_an_identity_is_refused(disk, left):
    open_storage(disk).persist(HardState(1, 1), entries(1, 1), 0)
    for name in {"identity", "metadata", "log-1", "committed"} - {left}:
        disk.delete(f"{DIRECTORY}/{name}")
    assert refusal(disk).startswith(f"/node/identity: missing, though {left} shows that a node ran; start the node ")


@pytest.mark.parametrize("name", ["metadata", "log-1"])
def test_directory_without_one_of_its_files_is_refused(disk, name):
    disk.delete(f"{DIRECTORY}/{name}")
    assert re.match(f"/node/{name}: (missing|No such file)", refusal(disk))


def test_unreadable_directory_has_no_identity(tmp_path):
    assert read_identity(tmp_path / "missing") is None
    (tmp_path / "identity").write_text("nonsense")
    assert read_identity(tmp_path) is None


# ---- members that joined a running cluster ---------------------------------------------------------------------------


def test_joined_member_has_a_cluster_and_an_address_instead_of_founding_members():
    disk = MemoryDisk()
    joining = {"member_id": 4, "members": None}
    open_storage(disk, **joining, address="here:4", cluster_id=CLUSTER, joined=57).close()
    identity = read_identity(DIRECTORY, disk)
    assert (identity.member_id, dict(identity.members), identity.joined) == (4, {}, 57)
    assert (identity.cluster_id, identity.address) == (CLUSTER, "here:4")
    # It may return from another address. `joined` stays that of the first start, since the disk is the same.
    open_storage(disk, **joining, address="there:4", cluster_id=CLUSTER, joined=90).close()
    identity = open_storage(disk, **joining).identity
    assert (identity.address, identity.joined) == ("there:4", 57)

    assert refusal(disk, **joining, cluster_id=OTHER) == f"/node: belongs to another cluster; {ADVICE}"
    message = "/node: belongs to a node that joined a running cluster; start it with --join"
    assert refusal(disk, member_id=4, members={**MEMBERS, 4: "here:4"}) == message


def test_founding_member_can_be_started_as_if_it_joined(disk):
    """Its address has been changed while it was stopped."""
    storage = open_storage(disk, members=None, address="there:1", cluster_id=CLUSTER)
    assert (storage.identity.address, storage.identity.cluster_id) == ("there:1", CLUSTER)
    assert storage.identity.members == MEMBERS


def test_moved_members_are_known_by_their_new_addresses(disk):
    moved = {1: "new:1", 2: "new:2"}
    storage = open_storage(disk)
    storage.change_identity(storage.identity.at_new_addresses(moved))
    identity = reopen_storage(disk, members={**MEMBERS, **moved}).identity
    assert (identity.address, identity.new_addresses) == ("new:1", moved)


# ---- one process at a time -------------------------------------------------------------------------------------------


def test_directory_in_use_is_refused(tmp_path):
    storage = open_files(tmp_path)
    message = "in use by another process; stop that one first, or give this node a directory of its own"
    with pytest.raises(StorageError, match=message):
        open_files(tmp_path)
    storage.close()
    with pytest.raises(StorageError, match="belongs to node 1"):
        open_files(tmp_path, member_id=2)
    open_files(tmp_path).close()  # the refused start has released the lock


def test_stopped_node_cannot_start_while_its_directory_is_read(tmp_path):
    path = str(tmp_path / "node")
    storage = open_files(path)
    with pytest.raises(NoStoppedNode, match="its node is running; stop it first"), stopped_node(path):
        pass
    storage.close()
    with stopped_node(path), stopped_node(path), pytest.raises(StorageError, match="in use by another process"):
        open_files(path)
    open_files(path).close()
    for other, reason in ((tmp_path, "holds no identity"), (tmp_path / "none", "there is no such directory")):
        with pytest.raises(NoStoppedNode, match=reason), stopped_node(str(other)):
            pass


def test_closed_storage_refuses_all_calls(disk):
    storage = open_storage(disk)
    append(storage, entries(1, 3))
    storage.close()
    storage.close()
    for call in (lambda: storage.entries(1, 3, 9), lambda: storage.persist(HardState(2), [], 0), storage.replay):
        with pytest.raises(StorageError, match="closed"):
            call()


@pytest.mark.skipif(not os.path.exists("/proc/self/fd"), reason="needs /proc")
def test_no_file_stays_open_after_close(tmp_path):
    before = os.listdir("/proc/self/fd")
    storage = open_files(tmp_path, segment_bytes=1, cache_bytes=0)
    append(storage, *(entries(n, n) for n in range(1, 9)), commit_index=1)
    for first in (1, 5, 8, 2):
        storage.entries(first, 8, 1000)
    storage.close()
    with pytest.raises(StorageError):
        open_files(tmp_path, member_id=2)
    assert len(os.listdir("/proc/self/fd")) == len(before)


# ---- errors of the system --------------------------------------------------------------------------------------------


def test_file_instead_of_a_directory_is_refused(tmp_path):
    (tmp_path / "file").touch()
    for path in (tmp_path / "file", tmp_path / "file" / "node"):
        with pytest.raises(StorageError, match=f"^{re.escape(str(path))}: Not a directory; name a directory$"):
            open_files(path)


@pytest.mark.skipif(IS_WINDOWS or os.geteuid() == 0, reason="file modes restrict neither root nor Windows")
def test_directory_without_write_permission_is_refused(tmp_path):
    (tmp_path / "node").mkdir(0o500)
    with pytest.raises(StorageError, match="Permission denied; let the user who runs the node own the directory"):
        open_files(tmp_path / "node")
    tmp_path.chmod(0o500)
    with pytest.raises(StorageError, match="Permission denied; let the user who runs the node make directories there"):
        open_files(tmp_path / "other")


@pytest.mark.parametrize("error", [errno.ENOENT, errno.EPERM])
def test_parent_that_accepts_no_directory_is_not_mistaken_for_lost_data(error):
    """Such as /proc, which reports that the new directory does not exist."""
    disk = MemoryDisk()
    disk.before = fail_on("make_directory", "/node", error)
    advice = "let the user who runs the node make directories there, or name another one with --data-dir"
    with pytest.raises(StorageError, match=f"^/node: {os.strerror(error)}; {advice}$"):
        open_storage(disk)


def fail_to_sync_root(error):
    def before(operation, path):
        if (operation, path) == ("sync_directory", "/"):
            raise OSError(error, os.strerror(error), path)

    return before


def test_unreadable_parent_is_accepted():
    disk = MemoryDisk()
    disk.before = fail_to_sync_root(errno.EACCES)
    open_storage(disk)


def test_parent_on_a_file_system_without_fsync_is_accepted_if_the_directory_exists():
    """The directory may be a mount point on a squashfs."""
    disk = MemoryDisk()
    disk.before = fail_to_sync_root(errno.EINVAL)
    with pytest.raises(StorageError, match="/: Invalid argument"):
        open_storage(disk)
    disk.make_directory(DIRECTORY)
    open_storage(disk)


@pytest.mark.parametrize(
    ("operation", "error", "message"),
    [
        ("lock", errno.EACCES, f"Permission denied; {ON_DENIED_ACCESS}"),
        ("create", errno.EROFS, "Read-only file system; mount the file system for writing"),
        ("create", errno.EMFILE, "Too many open files; raise the limit of open files (ulimit -n), then start the node"),
        ("replace", errno.EIO, f"Input/output error; check the disk ({SYSTEM_LOG} says more), then start the node"),
    ],
)
def test_error_names_the_file_and_gives_advice(disk, operation, error, message):
    disk.before = fail_on(operation, DIRECTORY, error)
    with pytest.raises(StorageError, match=rf"^/node/\S+: {re.escape(message)}"):
        open_storage(disk)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has other errors")
@pytest.mark.parametrize(
    ("operation", "error"),
    [("lock", errno.ENOLCK), ("lock", errno.ENOSYS), ("sync", errno.EINVAL), ("sync", errno.ENOTSUP)],
)
def test_file_system_without_locks_or_syncs_is_not_called_a_broken_disk(disk, operation, error):
    disk.before = fail_on(operation, DIRECTORY, error)
    with pytest.raises(StorageError, match="put the directory on a file system that supports locks and syncs"):
        open_storage(disk)


def test_a_log_tells_whose_directory_it_is_only_once_it_has_had_an_entry(disk):
    storage, directory = open_storage(disk), DataDirectory(DIRECTORY, disk)
    assert directory.incarnations() == set()
    storage.persist(HardState(term=1), [Entry(1, 1, EntryKind.NO_OP, b"")], 0)
    assert directory.incarnations() == {INCARNATION}


def test_temporary_files_are_deleted_at_a_start(disk):
    for name in ("metadata.tmp", "identity.tmp", "log-2.tmp"):
        disk.overwrite(f"{DIRECTORY}/{name}", b"half of")
    open_storage(disk)
    assert set(disk.names(DIRECTORY)) == {"lock", "identity", "metadata", "log-1", "committed"}
    assert disk.unsynced() == []
