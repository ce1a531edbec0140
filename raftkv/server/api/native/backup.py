"""Serves the RPC Backup: the leader sends the cluster's state to a client.

A backup is a snapshot, the same file in which a member saves its state (state/snapshot_format.py). The call first reads
the applied index, as a linearizable read, and then sends a snapshot that includes all entries up to this index. If
there is no such snapshot, the member saves one (`SnapshotRequest`). So the backup has every write that was acknowledged
before the call. A damaged snapshot is not sent: the member saves a new one.

The file stays readable while it is open, even if a newer snapshot replaces it, unless the member runs out of disk space
(replica/snapshots.py). A slow client keeps one thread and one open file busy, and only one piece is in memory at a
time.
"""

import threading
import time
from collections.abc import Generator, Iterator
from concurrent.futures import Future
from typing import Final

from raftkv.common.protocol.checksum import crc32c
from raftkv.common.protocol.shortages import DIRECTORY_DELETED, DIRECTORY_DELETED_ADVICE
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.common.system import timed_waits
from raftkv.core.replica.inputs import NotLeader, Served, SnapshotRequest
from raftkv.core.replica.saving import Save, short_reason
from raftkv.core.storage.interface import SnapshotReader, StorageError
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.waiting import BlockingCaller
from raftkv.wire import raft_pb2 as wire

MAX_BACKUPS: Final = 2
"""The most concurrent backups from one node."""
PIECE_BYTES: Final = 256 << 10
_FIRST_PIECE_BYTES: Final = 16 << 10
_KEEPALIVE: Final = 1.0
"""Seconds between two replies without data while the snapshot is being saved."""


class Backups:
    def __init__(self, proposer: Proposer, timeout: float) -> None:
        """`timeout`: seconds that a quorum may take to confirm that this member leads."""
        self._proposer = proposer
        self._host = proposer.host
        self._timeout = timeout
        self._free = threading.BoundedSemaphore(MAX_BACKUPS)

    def serve(self, will_confirm: bool) -> Iterator[wire.BackupReply]:
        """Yield the replies of one backup. With `will_confirm`, the backup is recorded only when the client reports
        that it has stored the file. Raises RpcError."""
        if self._host.status().has_lost_directory:
            problem = f"the leader {DIRECTORY_DELETED}, and it can make no backup"
            raise RpcError(StatusCode.UNAVAILABLE, f"{problem}: {DIRECTORY_DELETED_ADVICE}")
        if not self._free.acquire(blocking=False):
            raise no_effect(
                StatusCode.RESOURCE_EXHAUSTED, f"{MAX_BACKUPS} backups are being made already", "try again later"
            )
        try:
            index = self._read_applied_index()
            damage = yield from self._send_snapshot(index)
            # The storage has noted the damage, so the second attempt saves a new snapshot.
            if damage:
                damage = yield from self._send_snapshot(index)
            if damage:
                raise RpcError(StatusCode.UNAVAILABLE, damage)
            if not will_confirm:
                self._host.monitor.note_backup()
        finally:
            self._free.release()

    def _send_snapshot(self, index: int) -> Generator[wire.BackupReply, None, str]:
        """Send a snapshot that includes the entry at `index`. If it is damaged, send nothing of it, and return the
        reason."""
        snapshot: Future[SnapshotReader | str] = Future()
        saves: list[Save] = []
        self._host.submit(SnapshotRequest(index, snapshot.set_result, saves.append))
        try:
            while not timed_waits.is_done(snapshot, _KEEPALIVE):
                yield _progress(saves[-1]) if saves else wire.BackupReply()
            reader = snapshot.result()
            is_new = bool(saves)
            saves.clear()  # each holds a frozen state, which would stay in memory while a slow client reads
            if isinstance(reader, str):
                raise RpcError(StatusCode.UNAVAILABLE, reader)
            if not is_new:
                try:
                    yield from _check(reader)
                except StorageError as error:
                    return short_reason(error)
            yield from _pieces(reader)
            return ""
        finally:
            snapshot.add_done_callback(_close)  # the snapshot may arrive after the call has ended

    def _read_applied_index(self) -> int:
        """The applied index, by a linearizable read."""
        caller = BlockingCaller()
        self._proposer.linearize(lambda machine: machine.applied_index, lambda: caller)
        outcome = caller.wait(self._timeout)
        if outcome is None:
            raise RpcError(StatusCode.UNAVAILABLE, "no response from a quorum in time")
        if isinstance(outcome, NotLeader):
            raise RpcError(StatusCode.FAILED_PRECONDITION, "does not lead")
        assert isinstance(outcome, Served)
        index: int = outcome.value
        return index


def _check(reader: SnapshotReader) -> Iterator[wire.BackupReply]:
    """Check the snapshot by reading the whole file before it is sent: once a piece has been sent, it is too late to
    choose another snapshot. A snapshot that has just been saved is checked only while it is sent. Raises
    StorageError."""
    replied_at = time.perf_counter()
    for offset in range(0, reader.size, PIECE_BYTES):
        began = time.perf_counter()
        reader.read(offset, PIECE_BYTES)
        if began - replied_at >= _KEEPALIVE:
            replied_at = began
            yield wire.BackupReply()


def _pieces(reader: SnapshotReader) -> Iterator[wire.BackupReply]:
    yield wire.BackupReply(size=reader.size)
    offset = 0
    while offset < reader.size:
        try:  # the first pieces are small, so that a client behind a thin link learns how long to wait for the next
            data = reader.read(offset, min(max(offset, _FIRST_PIECE_BYTES), PIECE_BYTES))
        except StorageError as error:
            raise RpcError(StatusCode.UNAVAILABLE, short_reason(error)) from None
        yield wire.BackupReply(offset=offset, data=data, data_checksum=crc32c(data))
        offset += len(data)


def _progress(save: Save) -> wire.BackupReply:
    saved = save.written_bytes
    return wire.BackupReply(saved_bytes=saved, expected_bytes=max(save.expected_bytes, saved))


def _close(snapshot: Future[SnapshotReader | str]) -> None:
    if not isinstance(reader := snapshot.result(), str):
        reader.close()
