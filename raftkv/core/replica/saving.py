"""Writes the state machine's state to a snapshot file, and loads it at the start."""

import errno
from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Final, Protocol

from raftkv.core.raft.types import SnapshotMeta
from raftkv.core.state.machine import FrozenState, StateMachine
from raftkv.core.state.snapshot_format import Contents, decode, encode
from raftkv.core.storage.interface import Damaged, LogStorage, SnapshotWriter, StorageError

KEY_SAVING: Final = 128
_CHANGE_SAVING: Final = 96
"""About how many bytes less a key and a change take in the file than `state_bytes` and `History.size` count."""
MOST_COUNTED_PER_BYTE: Final = 5
"""An upper bound on the ratio of a state's counted bytes to the size of its file, however short its keys and values
are."""


def expected_size(state_bytes: int, keys: int, changes: int, history_bytes: int) -> int:
    """Estimate the size of a snapshot's file, from the number and the counted bytes of its keys and of its changes."""
    return max(state_bytes + history_bytes - KEY_SAVING * keys - _CHANGE_SAVING * changes, 1)


def counted_size(contents: Contents) -> int:
    """Estimate how many bytes the keys and the history of a snapshot count once they are loaded."""
    return contents.size + KEY_SAVING * contents.keys + _CHANGE_SAVING * contents.changes


@dataclass(eq=False, slots=True)
class Save:
    state: FrozenState
    meta: SnapshotMeta
    is_needed: bool = True
    """Set to False to end the save early. Any thread may do so."""
    is_urgent: bool = False
    """Whether the `Saver` should work without pauses."""
    written_bytes: int = 0
    cpu_s: float = 0.0
    """The CPU time that the `Saver` has spent on this save. It is set before the result is passed on."""
    expected_bytes: int = field(init=False)
    """An estimate of the file's size."""

    def __post_init__(self) -> None:
        state = self.state
        self.expected_bytes = expected_size(
            state.state_bytes, len(state.records), len(state.history), state.history.size
        )

    def progress(self) -> float:
        """The fraction of the file that is written."""
        return min(self.written_bytes / self.expected_bytes, 1.0)


@dataclass(frozen=True, slots=True)
class SnapshotSaved:
    """The snapshot is durable. The storage does not use it yet."""

    save: Save
    writer: SnapshotWriter


@dataclass(frozen=True, slots=True)
class SnapshotFailed:
    """The save has failed, and its file is removed."""

    save: Save
    reason: str
    lacked_space: bool = False


class Saver(Protocol):
    """Does slow work for a replica without the replica's lock, one job after another."""

    def save(self, save: Save) -> None:
        """Begin `write_snapshot`, and pass its result to the replica as an input."""

    def clean(self) -> None:
        """Begin to delete the files that newer snapshots have replaced (`LogStorage.remove_leftovers`)."""


def write_snapshot(save: Save, storage: LogStorage) -> Generator[None, None, SnapshotSaved | SnapshotFailed]:
    """Write a snapshot in steps, with a `yield` between them. Each step takes about a millisecond, plus disk time."""
    writer: SnapshotWriter | None = None
    lacked_space = False
    try:
        writer = storage.begin_snapshot()
        yield
        for piece in encode(save.state, save.meta.configuration):
            if not save.is_needed:
                break
            writer.write(piece)
            save.written_bytes = writer.size
            yield
        else:
            writer.finish()
            return SnapshotSaved(save, writer)
    except StorageError as error:
        reason = short_reason(error)
        lacked_space = isinstance(error.__cause__, OSError) and error.__cause__.errno in (errno.ENOSPC, errno.EDQUOT)
    else:
        reason = "it is not needed any more"
    if writer is not None:
        writer.discard()
    return SnapshotFailed(save, reason, lacked_space)


def short_reason(error: StorageError) -> str:
    """The error without its advice to start the node again: a failed snapshot does not stop the node."""
    return str(error).partition("; ")[0]


def load_snapshot(storage: LogStorage, machine: StateMachine) -> None:
    """Load the storage's snapshot, if there is one, into a new machine. Raises StorageError if it is damaged."""
    if storage.snapshot is None:
        return
    reader = storage.open_snapshot()
    try:
        meta, state = decode(reader)
    finally:
        reader.close()
    if meta != storage.snapshot:
        last = meta.last
        what = f"this snapshot ends with entry {last.index} of term {last.term}"
        raise Damaged(reader.name, f"does not match the file 'metadata' ({what})")
    machine.restore(state)
