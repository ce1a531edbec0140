"""Deletes the pieces of Celery's large messages (contrib/celery/pieces.py) whose jobs CANCEL or DISCARD has deleted."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import batched, product
from typing import Final

from raftkv.client.client import Client
from raftkv.client.errors import Error
from raftkv.client.internal import run_on_store
from raftkv.client.keys.transactions import Delete
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.celery_jobs import POINTER, message_name, pieces_prefixes
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.queue_keys import FAILED, JOBS
from raftkv.tools.console.words import printable
from raftkv.tools.shell.commands.keys import scan_keys
from raftkv.tools.shell.responses import notify
from raftkv.wire.etcd.rpc_pb2 import Compare, RangeRequest, TxnRequest

_READ_AT_ONCE: Final = 16
"""How many jobs are read concurrently. Each may have half a MiB, and all have to arrive within one timeout."""


@contextmanager
def deleting_pieces(client: Client, queue: bytes, part: bytes, ids: Sequence[bytes]) -> Iterator[None]:
    """Delete the pieces of the jobs that the block deletes. These are the jobs with `ids` in the queue's `part`, or all
    jobs there if `ids` is empty."""
    # Look first: pieces without a job may belong to a message that is being sent or imported.
    large: list[bytes] = []
    if prefixes := pieces_prefixes(queue):
        names = set(filter(None, map(message_name, ids))) if ids else _stored_names(client, prefixes)
        large = run_on_store(client, _large_messages, queue + part, list(names))
    try:
        yield
    finally:  # a repeated command would not find the pieces of the jobs that are deleted already
        _delete_orphans(client, queue, prefixes, large)


async def _large_messages(store: RemoteStore, jobs_prefix: bytes, names: list[bytes]) -> list[bytes]:
    """Return the names of those messages whose job under this prefix points to their pieces."""

    async def name_if_large(name: bytes) -> bytes | None:
        start, end = prefix_range(jobs_prefix + name)
        jobs = (await store.range(RangeRequest(key=start, range_end=end, limit=1))).kvs
        pointer = POINTER.fullmatch(jobs[0].value) if jobs else None
        return name if pointer and pointer[1] == name else None

    large: list[bytes] = []
    for group in batched(names, _READ_AT_ONCE):
        large += filter(None, await store.gather(map(name_if_large, group)))
    return large


def _stored_names(client: Client, prefixes: Iterable[bytes]) -> set[bytes]:
    """The names of all pieces under the prefixes. Listing them is cheaper than reading all jobs."""
    names: set[bytes] = set()
    for prefix in prefixes:
        with _ignoring_denial():
            names.update(piece.key.removeprefix(prefix).partition(b"/")[0] for piece in scan_keys(client, prefix))
    return names


def _delete_orphans(client: Client, queue: bytes, prefixes: Iterable[bytes], names: Iterable[bytes]) -> None:
    """Delete the pieces of each message that has no job any more."""
    for prefix, name in product(prefixes, names):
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
