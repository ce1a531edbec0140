"""Reads a data directory whose node may be running. It takes no lock, and changes nothing.

The node appends to its log, and deletes old files after a snapshot. To a reader, either can look like damage. But the
node has moved on a moment later, while damage stays where it is. So an error counts only if it repeats.
"""

import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from typing import Final

from raftkv.core.raft.types import Entry
from raftkv.core.state.snapshot_format import Contents, check
from raftkv.core.storage.data_directory import existing_directory
from raftkv.core.storage.interface import Damaged, Identity, StorageError
from raftkv.core.storage.metadata import Metadata
from raftkv.core.storage.segmented_log import SegmentedLog

_ATTEMPTS: Final = 20
_PAUSE_S: Final = 0.05


@dataclass(slots=True)
class Reading:
    """One pass over all files. What could not be read is None, and the log ends before its damage."""

    identity: Identity | None = None
    metadata: Metadata | None = None
    snapshot: Contents | None = None
    commit_mark: int = 0
    log: SegmentedLog | None = None
    errors: list[str] = field(default_factory=list)


def read_directory(path: str) -> Reading:
    """Read the directory until it has no errors, or the same errors twice in a row.

    Raises StorageError if there is no data directory, or if its files keep changing.
    """
    earlier: list[str] = []
    for _ in range(_ATTEMPTS):
        reading = _read_once(path)
        if reading.errors in ([], earlier):
            return reading
        earlier = reading.errors
        time.sleep(_PAUSE_S)
    raise StorageError(f"{path}: its files change faster than they can be read", "try again, or stop the node")


def _read_once(path: str) -> Reading:
    directory = existing_directory(path)
    reading = Reading()
    try:
        reading.identity = identity = directory.read_identity()
        # The commit mark is read before the log, so that the log contains the marked entry.
        mark = directory.read_commit_mark(identity)
        reading.commit_mark = mark.index
        reading.metadata = metadata = directory.read_metadata()
        if metadata.snapshot:
            try:
                with closing(directory.open_snapshot(metadata.snapshot)) as file:
                    # Check the snapshot without loading it: the machine may lack the memory for a second copy of the
                    # state.
                    reading.snapshot = check(file)
                if reading.snapshot.meta != metadata.snapshot:
                    raise Damaged(file.name, "does not match the file 'metadata'")
            except StorageError as error:
                reading.errors.append(str(error))
        reading.log = directory.open_log(identity)
        reading.log.recover(metadata.segments, metadata.first_segment, metadata.previous, metadata.padded_segment)
        directory.check_log(reading.log, metadata, mark)
    except StorageError as error:
        reading.errors.append(str(error))
    return reading


def read_entries(path: str, log: SegmentedLog) -> Iterator[Entry | range]:
    """Yield the entries of the log that `read_directory` has returned. Raises StorageError.

    The caller may be as slow as a pager, so the node may compact entries before they are read. In place of such
    entries, this yields the range of their indexes.
    """
    done = log.index.previous.index
    last = log.index.last_index
    while done < last:
        try:
            with closing(log):
                for entry in log.read(done + 1, last):
                    yield entry
                    done = entry.index
            return
        except StorageError:
            later = read_directory(path)
            if later.errors or later.log is None or later.log.first_segment <= log.last_read:
                raise
            log = later.log
        if replaced := range(done + 1, min(log.index.previous.index, last) + 1):
            yield replaced
        done = done + len(replaced)
        last = min(last, log.index.last_index)
