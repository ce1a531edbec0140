"""Deletes the pieces of Celery's large messages (contrib/celery/pieces.py) whose jobs are cancelled or discarded."""

__lazy_modules__ = ["raftkv.client.store"]

import logging
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from itertools import batched, product
from typing import Final

from raftkv.client.errors import Error
from raftkv.client.guards import unguarded
from raftkv.client.keys.scan import KeyScan
from raftkv.client.keys.transactions import Delete
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.celery_jobs import POINTER, message_name, pieces_prefixes
from raftkv.common.protocol.key_ranges import prefix_range, quoted
from raftkv.common.protocol.queue_keys import FAILED, JOBS
from raftkv.wire.etcd.rpc_pb2 import Compare, RangeRequest, TxnRequest

_LOG: Final = logging.getLogger("raftkv.client.coordination.queues")
_READ_AT_ONCE: Final = 16
"""How many jobs are read concurrently. Each may have half a MiB, and all have to arrive within one timeout."""
_LISTED_AT_ONCE: Final = 1000


@asynccontextmanager
async def deleting_pieces(
    store: RemoteStore, queue: bytes, part: bytes, ids: Sequence[bytes] | None = None
) -> AsyncIterator[None]:
    """Delete the pieces of the jobs that the block deletes. The arguments are those of `large_messages`."""
    names = await large_messages(store, queue, part, ids)
    try:
        yield
    finally:  # even after a failure, since a retry could not find the pieces of deleted jobs
        await delete_pieces(store, queue, names)


async def large_messages(store: RemoteStore, queue: bytes, part: bytes, ids: Sequence[bytes] | None) -> list[bytes]:
    """Return the names of the large messages among the jobs with `ids` in the queue's `part`, or among all jobs there.

    Call this before the jobs are deleted: pieces without a job may belong to a message that is being sent or imported.
    """

    async def name_if_large(name: bytes) -> bytes | None:
        start, end = prefix_range(queue + part + name)
        jobs = (await store.range(RangeRequest(key=start, range_end=end, limit=1))).kvs
        pointer = POINTER.fullmatch(jobs[0].value) if jobs else None
        return name if pointer and pointer[1] == name else None

    large: list[bytes] = []
    if prefixes := pieces_prefixes(queue):
        names = await _stored_names(store, prefixes) if ids is None else set(filter(None, map(message_name, ids)))
        for group in batched(names, _READ_AT_ONCE):
            with _ignoring_denial():
                large += filter(None, await store.gather(map(name_if_large, group)))
    return large


async def _stored_names(store: RemoteStore, prefixes: Iterable[bytes]) -> set[bytes]:
    """The names of all pieces under the prefixes. Listing them is cheaper than reading all jobs."""
    names: set[bytes] = set()
    for prefix in prefixes:
        scan = KeyScan(prefix, _LISTED_AT_ONCE)
        with _ignoring_denial():
            while page := await scan.next_page(store):
                names.update(piece.key.removeprefix(prefix).partition(b"/")[0] for piece in page)
    return names


async def delete_pieces(store: RemoteStore, queue: bytes, names: Iterable[bytes]) -> None:
    """Delete the pieces of each of these messages that has no job any more. Raises no Error."""
    for prefix, name in product(pieces_prefixes(queue), names):
        pieces = prefix + name + b"/"
        # RETRY may have put the job back meanwhile, and a worker may have added a suffix to its id.
        jobs = [prefix_range(queue + each + name) for each in (JOBS, FAILED)]
        request = TxnRequest(
            compare=[Compare(key=start, range_end=end, target=Compare.VERSION, version=0) for start, end in jobs],
            success=[Delete(prefix=pieces).operation()],
        )
        try:
            with _ignoring_denial(), unguarded():
                await store.transact(request)
        except Error as error:
            _LOG.warning(
                "raftkv: the data of large messages, such as %s, may be left behind: %s", quoted(pieces), error
            )
            return


@contextmanager
def _ignoring_denial() -> Iterator[None]:
    """Suppress PERMISSION_DENIED: the user may have rights only for the queue, or only for its failed jobs."""
    try:
        yield
    except Error as error:
        if error.code != "PERMISSION_DENIED":
            raise
