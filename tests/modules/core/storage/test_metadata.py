"""The files `identity` and `metadata`: their contents, and how damage is detected."""

import json

import pytest

from raftkv.core.storage import metadata
from raftkv.core.storage.metadata import decode_identity
from tests.support.long_tests import LONG
from tests.support.memory_disk import MemoryDisk
from tests.support.storages import DIRECTORY, append, assert_refused, entries, open_storage

NAMES = ["identity", "metadata"]


def stopped_node():
    disk = MemoryDisk()
    append(open_storage(disk), entries(1, 3))
    disk.crash_process()
    return disk


@pytest.mark.parametrize("name", NAMES)
def test_damaged_file_is_refused(name):
    disk, path = stopped_node(), f"{DIRECTORY}/{name}"
    whole = disk.content(path)
    for offset in range(0, len(whole), 1 if LONG else 5):
        flipped = bytearray(whole)
        flipped[offset] ^= 1 << offset % 8
        for damaged in (bytes(flipped), whole[:offset]):
            disk.overwrite(path, damaged)
            assert_refused(disk, f"{name}: damaged")
    for damaged in (whole + b"\n", whole + whole):
        disk.overwrite(path, damaged)
        assert_refused(disk, f"{name}: damaged")


@pytest.mark.parametrize("name", NAMES)
def test_file_of_a_later_version_is_refused(name, monkeypatch):
    disk, newer = stopped_node(), MemoryDisk()
    version = metadata.FORMAT_VERSION
    with monkeypatch.context() as patch:
        patch.setattr(metadata, "FORMAT_VERSION", version + 1)
        open_storage(newer)
    disk.overwrite(f"{DIRECTORY}/{name}", newer.content(f"{DIRECTORY}/{name}"))
    what = rf"'raftkv {name} {version + 1}', known here are formats 1 to {version}"
    assert_refused(disk, rf"{name}: written by another version \({what}\); run that version")


def test_identity_without_later_fields_is_read():
    disk = MemoryDisk()
    open_storage(disk, joined=57)
    fields = json.loads(disk.content(f"{DIRECTORY}/identity").splitlines()[1])
    for name in ("address", "joined", "new_addresses", "peers"):
        del fields[name]
    identity = decode_identity(metadata._encode("identity", fields), "identity")
    assert (identity.address, identity.joined, identity.new_addresses, identity.peers) == ("", 0, {}, {})
