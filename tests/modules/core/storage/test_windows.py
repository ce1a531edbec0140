"""The storage on a mock of Windows, with virus scanners, late locks and failing disks."""

import os
from contextlib import closing
from itertools import islice
from types import SimpleNamespace

import pytest

from raftkv.core.raft.types import HardState
from raftkv.core.storage import Storage
from raftkv.core.storage.damage import is_damage
from raftkv.core.storage.disk import belongs_to_root
from raftkv.core.storage.interface import StorageError
from tests.support.mock_windows import ACCESS_DENIED, DISK_FULL, LOCK_VIOLATION, SHARING_VIOLATION, MockFiles
from tests.support.platforms import needs_posix
from tests.support.storages import MEMBERS, append, compact, entries, remove_leftovers

pytestmark = needs_posix


@pytest.fixture
def windows():
    return MockFiles()


@pytest.fixture
def start(windows, tmp_path):
    return lambda: Storage(tmp_path / "node", member_id=1, members=MEMBERS, disk=windows.disk, segment_bytes=300)


def test_vote_and_entries_are_synced_in_the_same_order_as_on_other_systems(windows, start):
    with start() as storage:
        append(storage, entries(1, 1))
        windows.calls.clear()
        storage.persist(HardState(2, 1), entries(2, 2), 0)
        assert [call for call in windows.calls if call[0] != "CreateFileW"] == [
            ("WriteFile", "metadata.tmp"),
            ("FlushFileBuffers", "metadata.tmp"),
            ("MoveFileExW", "metadata.tmp"),
            ("FlushFileBuffers", "node"),
            ("WriteFile", "log-1"),
            ("FlushFileBuffers", "log-1"),
        ]


def test_storage_outlasts_a_scanner_that_opens_every_file(windows, start, tmp_path):
    windows.failures.update(
        CreateFileW=[SHARING_VIOLATION, 0] * 1000,
        MoveFileExW=[SHARING_VIOLATION, ACCESS_DENIED, 0] * 1000,
        DeleteFileW=[SHARING_VIOLATION, 0] * 1000,
        SetFileInformationByHandle=[1224, 0] * 1000,
    )
    with start() as storage:
        append(storage, *(entries(first, first + 2) for first in range(1, 19, 3)), commit_index=18)
        compact(storage, 12)
        remove_leftovers(storage)
    assert not windows.open_paths
    assert not (tmp_path / "node/log-1").exists()
    with Storage(tmp_path / "node", member_id=1, members=MEMBERS) as moved:
        assert (moved.snapshot.last.index, moved.last_index()) == (12, 18)


def test_file_that_stays_open_fails_the_vote_with_advice_and_is_no_damage(windows, start):
    with start() as storage:
        storage.persist(HardState(1), [], 0)
        windows.failures["MoveFileExW"] = [ACCESS_DENIED] * 1000
        with pytest.raises(StorageError) as raised:
            storage.persist(HardState(2), [], 0)
    assert sum(windows.pauses) == pytest.approx(5, abs=0.1)
    assert not is_damage(raised.value)
    assert "virus scans" in str(windows.module.disk_error(raised.value.__cause__, ""))
    windows.failures.clear()
    with start() as storage:
        assert storage.hard_state == HardState(1)


def test_vote_is_stored_in_every_pause_of_the_check_for_damage(start):
    with start() as storage:
        for steps in range(1, 6):
            with closing(storage.damage.check_files()) as check:
                list(islice(check, steps))
                storage.persist(HardState(steps), [], 0)
        assert storage.damage.confirm() == []


@pytest.mark.parametrize("function", ["WriteFile", "FlushFileBuffers"])
@pytest.mark.parametrize("code", [ACCESS_DENIED, DISK_FULL])
def test_failed_write_or_sync_is_not_retried(windows, start, function, code):
    with start() as storage:
        append(storage, entries(1, 1))
        windows.failures[function] = [code]
        with pytest.raises(StorageError, match="free some space" if code == DISK_FULL else "log-1"):
            storage.persist(None, entries(2, 2), 0)


def test_bad_sector_is_damage(windows, start):
    start().close()
    windows.failures["ReadFile"] = [23] * 10
    with pytest.raises(StorageError) as raised:
        start()
    assert is_damage(raised.value)


def test_start_waits_for_the_lock_of_a_killed_process_but_not_of_a_running_one(windows, start):
    windows.failures["LockFileEx"] = [LOCK_VIOLATION] * 10
    start().close()
    windows.failures["LockFileEx"] = [LOCK_VIOLATION] * 100
    with pytest.raises(StorageError, match="in use by another process"):
        start()
    assert not windows.open_paths


def test_lock_of_a_directory_is_awaited_without_a_limit(windows, tmp_path):
    windows.failures["LockFileEx"], waits = [LOCK_VIOLATION] * 1000, []
    with windows.module.locked_directory(tmp_path, lambda: waits.append("waiting")):
        assert (waits, windows.failures["LockFileEx"]) == (["waiting"], [])


def test_parents_that_the_user_may_not_change_do_not_delay_the_start(windows, start):
    windows.failures["CreateFileW"] = [ACCESS_DENIED] * 2
    start().close()
    assert windows.pauses == []


def test_only_a_file_server_may_lack_the_sync_of_a_directory(windows, tmp_path, monkeypatch):
    windows.failures["FlushFileBuffers"] = [1, 1, DISK_FULL]
    with pytest.raises(OSError, match="Errno 22"):
        windows.disk.sync_directory(str(tmp_path))
    monkeypatch.setattr(os.path, "realpath", lambda *_, **__: r"\\server\home")
    windows.disk.sync_directory(str(tmp_path))
    with pytest.raises(OSError, match="Errno 28"):
        windows.disk.sync_directory(str(tmp_path))


def test_files_of_windows_explorer_do_not_prevent_a_first_start(start, tmp_path):
    (tmp_path / "node").mkdir()
    (tmp_path / "node/desktop.ini").touch()
    with start() as storage:
        assert storage.last_index() == 0


@pytest.mark.parametrize(("user", "group", "on_linux"), [(0, 0, True), (0, 7, False), (7, 0, False), (7, 7, False)])
def test_no_file_belongs_to_root(windows, user, group, on_linux):
    status = SimpleNamespace(st_uid=user, st_gid=group)
    assert belongs_to_root(status) == on_linux
    assert not windows.module.belongs_to_root(status)
