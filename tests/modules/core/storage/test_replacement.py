"""A member's files are replaced completely or not at all, and the old ones are kept."""

import errno
import itertools
from contextlib import suppress

import pytest

from raftkv.core.storage import Storage
from raftkv.core.storage.data_directory import NoStoppedNode
from raftkv.core.storage.disk import OsDisk
from raftkv.core.storage.interface import DirectoryMoved
from raftkv.core.storage.replacement import complete_replacement, locked, replace_files, was_replaced
from tests.support.platforms import needs_posix
from tests.support.storages import MEMBERS, Crash, append, entries, log_of

OLD, NEW = entries(1, 3, payload=b"old"), entries(1, 2, payload=b"new")


def opened(directory):
    return Storage(str(directory), member_id=1, members=MEMBERS)


def write(directory, log):
    with opened(directory) as storage:
        append(storage, log)


def read(directory):
    with opened(directory) as storage:
        return log_of(storage)


def replace(directory):
    with locked(directory) as lock:
        return replace_files(lock, lambda path: write(path, NEW))


def test_each_replacement_keeps_the_old_files_as_a_data_directory(tmp_path):
    write(tmp_path, OLD)
    assert not was_replaced(tmp_path)
    first, second = replace(tmp_path), replace(tmp_path)
    assert was_replaced(tmp_path)
    assert (first.name, second.name) == ("replaced-1", "replaced-2")
    assert [read(first), read(second), read(tmp_path)] == [OLD, NEW, NEW]


def test_the_files_of_a_running_node_are_not_replaced(tmp_path):
    write(tmp_path, OLD)
    with opened(tmp_path), pytest.raises(NoStoppedNode, match="stop its node first"):
        replace(tmp_path)
    assert read(tmp_path) == OLD


def test_a_failed_write_of_the_new_files_changes_nothing(tmp_path):
    def fill_disk(path):
        write(path, NEW)
        raise OSError(errno.ENOSPC, "No space left on device")

    write(tmp_path, OLD)
    before = sorted(tmp_path.iterdir())
    with locked(tmp_path) as lock, pytest.raises(OSError, match="No space"):
        replace_files(lock, fill_disk)
    assert sorted(tmp_path.iterdir()) == before
    assert read(tmp_path) == OLD


def test_after_a_crash_at_any_renaming_the_next_start_finds_the_old_log_or_the_new_one(tmp_path, monkeypatch):
    rename = OsDisk.replace

    def crash_after(renamings):
        calls = itertools.count()

        def rename_or_crash(disk, source, target):
            if next(calls) == renamings:
                raise Crash
            rename(disk, source, target)

        return rename_or_crash

    outcomes = []
    for renamings in itertools.count():
        directory, kept = tmp_path / str(renamings), None
        write(directory, OLD)
        with monkeypatch.context() as patch, suppress(Crash):
            patch.setattr(OsDisk, "replace", crash_after(renamings))
            kept = replace(directory)
        if kept:
            break
        complete_replacement(directory)
        outcomes.append(was_replaced(directory))
        assert read(directory) == (NEW if outcomes[-1] else OLD)
        assert not outcomes[-1] or read(directory / "replaced-1") == OLD
    assert outcomes == sorted(outcomes)
    assert set(outcomes) == {False, True}


@needs_posix
def test_nothing_is_replaced_if_another_directory_has_taken_the_locked_ones_place(tmp_path):
    directory = tmp_path / "data"

    def write_and_mount(path):
        write(path, NEW)
        directory.rename(tmp_path / "hidden")
        (tmp_path / "real").rename(directory)

    write(directory, NEW[:1])
    write(tmp_path / "real", OLD)
    with pytest.raises(DirectoryMoved), locked(directory) as lock:
        replace_files(lock, write_and_mount)
    assert [read(directory), read(tmp_path / "hidden")] == [OLD, NEW[:1]]
    assert not was_replaced(directory)
