"""Opens, fills and compares storages."""

import os
import random
import re
from contextlib import suppress
from itertools import count

import pytest

from raftkv.core.raft.types import Entry, EntryKind, HardState, LogPosition, SnapshotMeta
from raftkv.core.storage import Storage
from raftkv.core.storage.interface import REPAIR, StorageError
from tests.support.memory_disk import MemoryDisk

DIRECTORY = "/node"
LOG = f"{DIRECTORY}/log-1"
MEMBERS = {1: "127.0.0.1:50051", 2: "127.0.0.1:50052", 3: "127.0.0.1:50053"}
INCARNATION = bytes(range(16))


def entry(index, term=1, payload=None):
    """An entry whose payload names its index and term, unless another one is given."""
    if payload is None:
        payload = b"SET key-%d value-of-term-%d" % (index, term)
    return Entry(index, term, EntryKind.TEXT, payload, time_ms=1000 + index)


def entries(first, last, term=1, payload=None):
    """Entries first..last."""
    return [entry(index, term, payload) for index in range(first, last + 1)]


def open_storage(disk, **options):
    """Open node 1's directory. Its files do not grow by zeros, so that tests can say where they end, and are deleted in
    small steps."""
    defaults = {"member_id": 1, "members": MEMBERS, "incarnation": INCARNATION, "fill_bytes": 0, "piece_bytes": 100}
    return Storage(DIRECTORY, disk=disk, **{**defaults, **options})


def reopen_storage(disk, **options):
    """Open it after a crash of the process."""
    disk.crash_process()
    return open_storage(disk, **options)


def log_of(storage):
    """All entries that the log still has."""
    first, last = storage.first_index(), storage.last_index()
    return storage.entries(first, last, max_bytes=2**62) if first <= last else []


def append(storage, *batches, term=1, commit_index=None):
    """Persist batches of entries, and before them a hard state of that term if needed."""
    if storage.hard_state.term < term:
        storage.persist(HardState(term), [], storage.commit_index)
    for batch in batches:
        storage.persist(None, batch, storage.commit_index if commit_index is None else commit_index)


def assert_continues(disk, **options):
    """A new batch in the opened directory is there after a loss of power, with everything before it."""
    storage = open_storage(disk, **options)
    before, last = log_of(storage), storage.last_index()
    term = storage.hard_state.term + 1
    more = entries(last + 1, last + 3, term)
    append(storage, more, term=term)
    disk.lose_power()
    restarted = open_storage(disk, **options)
    assert log_of(restarted) == before + more
    assert restarted.notes == []
    disk.crash_process()


def refusal(disk, **options):
    """The error of a start after a crash of the process: one line with advice. The start changes nothing."""
    disk.crash_process()
    disk.operations.clear()
    before = disk.files(DIRECTORY)
    with pytest.raises(StorageError) as error:
        open_storage(disk, **options)
    assert re.fullmatch(r"/node\S*: [^\n]+; [^\n]+", str(error.value)), str(error.value)
    assert disk.files(DIRECTORY) == before
    assert not {"write", "truncate", "create", "replace", "remove"} & {operation for operation, _ in disk.operations}
    return str(error.value)


def damage_of(disk, **options):
    """The same for a start that finds damage, which a leader may repair."""
    message = refusal(disk, **options)
    assert message.endswith(REPAIR), message
    return message


def flipped(data, bit):
    changed = bytearray(data)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed)


def assert_refused(disk, message):
    """A start fails with this message, a pattern."""
    error = refusal(disk)
    assert re.search(message, error), error


# ---- snapshots -------------------------------------------------------------------------------------------------------


def save_snapshot(storage, content):
    """A finished snapshot, which is not adopted or installed yet."""
    writer = storage.begin_snapshot()
    half = len(content) // 2
    writer.write(content[:half])
    writer.write(content[half:])
    writer.finish()
    return writer


def compact(storage, index, content=b"the state", keep_from=None):
    """Adopt a snapshot of the log up to `index`. By default, those entries are no longer needed."""
    meta = SnapshotMeta(LogPosition(storage.term(index), index), 1000 + index, b"configuration")
    storage.adopt_snapshot(meta, save_snapshot(storage, content), index + 1 if keep_from is None else keep_from)


def install(storage, index, term, content=b"the leader's state"):
    """Install a leader's snapshot."""
    meta = SnapshotMeta(LogPosition(term, index), 1000 + index, b"configuration")
    storage.install_snapshot(meta, save_snapshot(storage, content))


def remove_leftovers(storage):
    """Delete all obsolete files."""
    for _ in storage.remove_leftovers():
        pass


def content_of(storage):
    """The content of the snapshot; None without one."""
    if storage.snapshot is None:
        return None
    reader = storage.open_snapshot()
    try:
        return reader.read(0, reader.size)
    finally:
        reader.close()


# ---- crashes and errors ----------------------------------------------------------------------------------------------


class Crash(BaseException):
    """The process ends here. Not an Exception, so that nothing catches it."""


_CHANGES = {"create", "write", "truncate", "sync", "replace", "remove", "make_directory", "sync_directory", "lock"}
"""Operations that change a disk. A crash before any other leaves the same as a crash before the next of these."""


def fail_on(wanted, name, error):
    """For `MemoryDisk.before`: this error at each such operation on a path that contains `name`."""

    def before(operation, path):
        if operation == wanted and name in path:
            raise OSError(error, os.strerror(error), path)

    return before


def fail_once_on(disk, wanted, name, error):
    """The same for the next such operation alone."""
    fail, usual = fail_on(wanted, name, error), disk.before

    def before(operation, path):
        if operation == wanted and name in path:
            disk.before = usual
        fail(operation, path)

    disk.before = before


def crashes(disk, number, run):
    """Whether `run` reaches the `number`th operation that changes the disk, where it crashes."""
    with suppress(Crash):
        return _interrupt(disk, number, Crash, run)
    return True


def fails(disk, number, error, run):
    """Whether `run` reaches the `number`th operation that changes the disk, which fails with this error."""
    with suppress(StorageError):
        return _interrupt(disk, number, OSError(error, os.strerror(error)), run)
    return True


def _interrupt(disk, number, exception, run):
    changes = count()
    has_raised = False

    def before(operation, path):
        nonlocal has_raised
        if operation in _CHANGES and next(changes) == number:
            has_raised = True
            raise exception

    disk.before = before
    try:
        run()
    finally:
        disk.before = MemoryDisk().before
    return has_raised


def error_of(run):
    """The message of the StorageError that `run` raises; empty if there is none."""
    try:
        run()
    except StorageError as error:
        return str(error)
    return ""


def after_each_crash(disk, seed, partial_losses=2):
    """Copies of the disk after a crash: of the process, of the machine without any unsynced change, and of the machine
    with a random part of them."""
    rng = random.Random(seed)
    for crash in (MemoryDisk.crash_process, MemoryDisk.lose_power, *[lambda d: d.lose_power(rng)] * partial_losses):
        copy = disk.fork()
        crash(copy)
        yield copy
