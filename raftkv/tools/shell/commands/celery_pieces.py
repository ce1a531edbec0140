"""Deletes the pieces of Celery's large messages (contrib/celery/pieces.py) whose jobs CANCEL or DISCARD has deleted."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from raftkv.client.client import Client
from raftkv.client.errors import Error
from raftkv.client.internal import run_on_store
from raftkv.client.keys.transactions import Delete
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.celery_jobs import POINTER, pieces_prefixes
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.queue_keys import FAILED, JOBS
from raftkv.tools.console.words import printable
from raftkv.tools.shell.commands.keys import scan_keys
from raftkv.tools.shell.responses import notify
from raftkv.wire.etcd.rpc_pb2 import Compare, TxnRequest

_NAME_BYTES: Final = 32
"""The length of the name in a pointer. The id of the job begins with that name."""


@contextmanager
def deleting_pieces(client: Client, queue: bytes, part: bytes, ids: Sequence[bytes]) -> Iterator[None]:
    """Delete the pieces of the jobs that the block deletes. These are the jobs with `ids` in the queue's `part`, or all
    jobs there if `ids` is empty."""
    # Look first: pieces without a job may belong to a message that is being sent or imported.
    messages = _large_messages(client, queue, part, ids)
    try:
        yield
    finally:  # a repeated command would not find the pieces of the jobs that are deleted already
        _delete_orphans(client, queue, messages)


def _large_messages(client: Client, queue: bytes, part: bytes, ids: Sequence[bytes]) -> list[tuple[bytes, bytes]]:
    """Return each possible prefix with the name of the pieces that these jobs point to."""
    return [
        (prefix, name)
        for prefix in pieces_prefixes(queue)
        for name in {id[:_NAME_BYTES] for id in ids} or _stored_names(client, prefix)
        for job in client.range(prefix=queue + part + name, limit=1)
        if (pointer := POINTER.fullmatch(job.value)) and pointer[1] == name
    ]


def _stored_names(client: Client, prefix: bytes) -> set[bytes]:
    """The names of all pieces under the prefix. Listing them is cheaper than reading all jobs."""
    names: set[bytes] = set()
    with _ignoring_denial():
        names.update(piece.key.removeprefix(prefix).partition(b"/")[0] for piece in scan_keys(client, prefix))
    return names


def _delete_orphans(client: Client, queue: bytes, messages: Sequence[tuple[bytes, bytes]]) -> None:
    """Delete the pieces of each message that has no job any more."""
    for prefix, name in messages:
        pieces = prefix + name + b"/"
        # RETRY may have put the job back meanwhile, and a worker may have added a suffix to its id.
        jobs = [prefix_range(queue + each + name) for each in (JOBS, FAILED)]
        request = TxnRequest(
            compare=[Compare(key=start, range_end=end, target=Compare.VERSION, version=0) for start, end in jobs],
            success=[Delete(prefix=pieces).operation()],
        )
        try:
            with _ignoring_denial():
                run_on_store(client, RemoteStore.transact, request)
        except Error as error:
            notify(f"the data of large messages, such as '{printable(pieces)}', may be left behind: {error}")
            return


@contextmanager
def _ignoring_denial() -> Iterator[None]:
    """The user may have rights for the queue alone."""
    try:
        yield
    except Error as error:
        if error.code != "PERMISSION_DENIED":
            raise
