"""Deletes the pieces of Celery's large messages (contrib/celery/pieces.py) whose jobs CANCEL or DISCARD has deleted."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from raftkv.client.client import Client
from raftkv.client.errors import Error
from raftkv.client.internal import run_on_store
from raftkv.client.keys.transactions import Delete
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.celery_jobs import POINTER, pieces_prefix
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.queue_keys import FAILED, JOBS
from raftkv.tools.console.words import printable
from raftkv.tools.shell.commands.keys import scan_keys
from raftkv.tools.shell.responses import notify
from raftkv.wire.etcd.rpc_pb2 import Compare, TxnRequest


@contextmanager
def deleting_pieces(client: Client, queue: bytes, part: bytes, ids: Sequence[bytes]) -> Iterator[None]:
    """Delete the pieces of the jobs that the block deletes. These are the jobs with `ids` in the queue's `part`, or all
    jobs there if `ids` is empty."""
    # Look first: pieces without a job may belong to a message that is being sent or imported.
    names = _large_messages(client, queue, part, ids)
    yield
    for name in names:
        pieces = pieces_prefix(queue) + name + b"/"
        # RETRY may have put the job back meanwhile, and a worker may have added a suffix to its id.
        jobs = [prefix_range(queue + each + name) for each in (JOBS, FAILED)]
        request = TxnRequest(
            compare=[Compare(key=start, range_end=end, target=Compare.VERSION, version=0) for start, end in jobs],
            success=[Delete(prefix=pieces).operation()],
        )
        try:
            run_on_store(client, RemoteStore.transact, request)
        except Error as error:
            notify(f"the data of large messages, such as '{printable(pieces)}', may be left behind: {error}")
            return


def _large_messages(client: Client, queue: bytes, part: bytes, ids: Sequence[bytes]) -> list[bytes]:
    """Return the names of the pieces that these jobs point to. Such a job's id begins with that name."""
    if not (prefix := pieces_prefix(queue)):
        return []
    try:
        stored = {piece.key.removeprefix(prefix).partition(b"/")[0] for piece in scan_keys(client, prefix)}
    except Error as error:
        if error.code != "PERMISSION_DENIED":
            raise
        return []  # the user has rights for the queue alone
    return [
        name
        for name in sorted(stored)
        if not ids or any(id.startswith(name) for id in ids)
        for job in client.range(prefix=queue + part + name, limit=1)
        if (pointer := POINTER.fullmatch(job.value)) and pointer[1] == name
    ]
