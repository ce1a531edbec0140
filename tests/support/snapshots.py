"""Snapshots for tests."""

from collections.abc import Sequence
from dataclasses import dataclass

from raftkv.core.raft.types import Entry, EntryKind, SnapshotMeta
from raftkv.core.replica.saving import Save
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import encode, meta_of
from raftkv.core.storage.interface import LogStorage, SnapshotWriter


class NoSaver:
    """Saves nothing, for a replica whose log stays short."""

    def save(self, save: Save) -> None: ...

    def clean(self) -> None: ...


def machine_after(terms: Sequence[int], value_bytes: int = 1) -> StateMachine:
    """A state machine that has applied entries of these terms. Each sets a key to `value_bytes` bytes."""
    machine = StateMachine()
    for index, term in enumerate(terms, 1):
        value = (b"%d" % term).ljust(value_bytes, b".")
        machine.apply(Entry(index, term, EntryKind.TEXT, b"SET k%d %s" % (index, value), time_ms=index))
    return machine


def encoded(machine: StateMachine, configuration: bytes = b"") -> tuple[SnapshotMeta, bytes]:
    """A snapshot of a machine: its metadata and the bytes of its file."""
    assert machine.can_freeze
    state = machine.freeze()
    try:
        return meta_of(state, configuration), b"".join(encode(state, configuration))
    finally:
        machine.thaw()


def file_with(storage: LogStorage, data: bytes) -> SnapshotWriter:
    """A finished snapshot file with these bytes that is not adopted or installed yet."""
    writer = storage.begin_snapshot()
    writer.write(data)
    writer.finish()
    return writer


@dataclass
class BytesSource:
    """A snapshot in memory, as `decode` reads it."""

    content: bytes
    name: str = "snapshot-7"

    @property
    def size(self) -> int:
        return len(self.content)

    def read(self, offset: int, length: int) -> bytes:
        return self.content[offset : offset + length]
