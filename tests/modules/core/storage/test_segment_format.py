"""The bytes of a segment, and segments of other versions."""

import struct

import google_crc32c
import pytest

from raftkv.core.raft.types import Entry, EntryKind, HardState, LogPosition
from raftkv.core.storage.interface import StorageError
from raftkv.core.storage.segment_format import FORMAT_VERSION, SegmentHeader
from tests.support.memory_disk import MemoryDisk
from tests.support.storages import INCARNATION, LOG, log_of, open_storage


def test_segment_has_the_documented_format():
    disk = MemoryDisk()
    storage = open_storage(disk, incarnation=b"i" * 16)
    storage.persist(HardState(3, 1), [Entry(1, 3, EntryKind.TEXT, b"SET k v", time_ms=5)], 0)
    header = struct.pack("<8sIQ16sQQQ", b"RAFTLOG\n", 2, 1, b"i" * 16, 1, 0, 0)
    body = struct.pack("<QQIB", 3, 5, 7, 1) + b"SET k v"
    fields = struct.pack("<IIIQQQ", google_crc32c.value(body), len(body), 1, 1, 0, 1)
    place = google_crc32c.value(struct.pack("<Q16sQ", 1, b"i" * 16, len(header) + 4))
    frame = struct.pack("<4sI", b"\xf5RKV", google_crc32c.extend(place, fields)) + fields + body
    assert disk.content(LOG) == header + struct.pack("<I", google_crc32c.value(header)) + frame


def segment_of(version):
    """A disk whose log is an empty segment of that version."""
    disk = MemoryDisk()
    open_storage(disk)
    disk.overwrite(LOG, SegmentHeader(1, INCARNATION, 1, LogPosition(0, 0), version).encode())
    disk.crash_process()
    return disk


def test_segment_of_a_later_version_is_refused():
    newer = FORMAT_VERSION + 1
    what = rf"format {newer}, known here are formats 1 to {FORMAT_VERSION}"
    with pytest.raises(StorageError, match=rf"log-1: written by another version \({what}\); run that version"):
        open_storage(segment_of(newer))


def test_segment_of_an_earlier_version_is_read_and_not_extended():
    """A program of that version would not understand a configuration."""
    disk = segment_of(version=1)
    before = disk.content(LOG)
    storage = open_storage(disk)
    entry = Entry(1, 1, EntryKind.CONFIGURATION, b"the members")
    storage.persist(HardState(1), [entry], 0)
    assert disk.content(LOG) == before
    assert log_of(storage) == [entry]
    disk.crash_process()
    assert open_storage(disk).configurations() == [entry]
