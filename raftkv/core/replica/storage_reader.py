"""Reads a stopped node's state for a program. `Storage` can't do that: it writes when it opens a directory."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Self

from raftkv.core.raft.types import ORIGIN, Entry
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from raftkv.core.storage.data_directory import stopped_node
from raftkv.core.storage.interface import Damaged, StorageError


class StorageReader:
    """The data directory of a stopped node. No file is changed, and no node can start there until `close` or the end of
    a `with` block. Raises StorageError if the node runs, or a file is damaged."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        with ExitStack() as opened:
            self._directory = directory = opened.enter_context(stopped_node(os.path.abspath(path)))
            identity = directory.read_identity()
            metadata = directory.read_metadata()
            self._log = log = opened.enter_context(closing(directory.open_log(identity)))
            log.recover(metadata.segments, metadata.first_segment, metadata.previous, metadata.padded_segment)
            self._snapshot = metadata.snapshot
            self._base = metadata.snapshot.last if metadata.snapshot else ORIGIN
            mark = directory.read_commit_mark(identity)
            directory.check_log(log, metadata, mark)
            self.hard_state = metadata.hard_state
            """The node's term and vote."""
            self.commit_index = max(log.commit_index, mark.index, self._base.index)
            """The last entry that this node knew to be committed. The cluster may have committed more."""
            self._opened = opened.pop_all()
        self._is_closed = False

    def load_snapshot(self) -> StateMachine:
        """A new state machine with the state of the snapshot; an empty one if there is no snapshot."""
        self._require_open()
        machine = StateMachine()
        if self._snapshot is not None:
            with closing(self._directory.open_snapshot(self._snapshot)) as file:
                meta, state = decode(file)
            if meta != self._snapshot:
                raise Damaged(file.name, "does not match the file 'metadata'")
            machine.restore(state)
        return machine

    def committed_entries(self) -> Iterator[Entry]:
        """The entries after the snapshot, up to `commit_index`."""
        self._require_open()
        return self._log.read(self._base.index + 1, self.commit_index)

    def close(self) -> None:
        self._is_closed = True
        self._opened.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _require_open(self) -> None:
        if self._is_closed:
            raise StorageError(f"{self._directory.path}: closed", "read it within the `with` block")
