"""Logs large deletions, with the user and the revision that still has the keys.

Entries name no users, so only the member that has checked the caller can log a deletion.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from raftkv.common.protocol.key_ranges import LARGE_DELETION, describe_keys, quoted
from raftkv.common.protocol.operations import Operation, Result, decode_batch
from raftkv.common.protocol.requests import decode_request
from raftkv.common.protocol.revisions import to_etcd
from raftkv.core.state.etcd.responses import LargeResponse
from raftkv.server.services.auth.callers import Caller
from raftkv.wire.etcd import rpc_pb2 as rpc

log = logging.getLogger("raftkv")

_LINES: Final = 10
_PERIOD_S: Final = 60.0


class Deletion(NamedTuple):
    keys: int
    revision: int
    """The revision before the deletion, in etcd's numbering."""
    user: str
    ranges: str
    verb: str = "has deleted"

    def __str__(self) -> str:
        who = f"user {quoted(self.user.encode())}" if self.user else "a client"
        return f"{who} {self.verb} {self.keys} keys ({self.ranges}); the revision before is {self.revision}"


class DeletionLog:
    """Logs large deletions at a limited rate. After _LINES deletions in a period, one line at its end sums up the
    others. Safe from any thread."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()  # guards the rest
        self._period_end = 0.0
        self._count = 0
        self._largest: Deletion | None = None
        self._earliest = 0
        """The lowest revision of the deletions that have no line of their own."""

    def applied(self, caller: Caller, operation: Operation, result: Result) -> None:
        if (keys := _count_deleted(result.response)) >= LARGE_DELETION:
            ranges = [*_deleted_ranges(decode_request(operation), result.response)]
            _, key, end = max(ranges)
            text = describe_keys(key, end) + (", and others" if len(ranges) > 1 else "")
            self.add(Deletion(keys, to_etcd(result.revision) - 1, caller.name, text))

    def applied_batch(self, caller: Caller, batch: bytes, results: Sequence[Result]) -> None:
        if any(_count_deleted(result.response) >= LARGE_DELETION for result in results):
            for operation, result in zip(decode_batch(batch).operations, results, strict=False):
                self.applied(caller, operation, result)

    def add(self, deletion: Deletion) -> None:
        with self._lock:
            self._count += 1
            if self._count == 1:
                self._period_end = self._clock() + _PERIOD_S
            if self._count <= _LINES:
                log.warning("%s", deletion)
            elif self._largest is None:
                self._largest = deletion
                self._earliest = deletion.revision
            else:
                self._largest = max(self._largest, deletion)
                self._earliest = min(self._earliest, deletion.revision)

    def tick(self) -> None:
        if self._count and self._clock() >= self._period_end:
            self.end_period()

    def end_period(self) -> None:
        with self._lock:
            if self._largest is not None:
                text = "further large deletions after revision %d: %d; the largest: %s"
                log.warning(text, self._earliest, self._count - _LINES, self._largest)
            self._count = 0
            self._largest = None


def _count_deleted(response: object) -> int:
    if isinstance(response, rpc.TxnResponse):
        count = 0
        for each in response.responses:
            kind = each.WhichOneof("response")
            if kind in ("response_delete_range", "response_txn"):
                count += _count_deleted(getattr(each, kind))
        return count
    if isinstance(response, LargeResponse):
        return _count_deleted(response.message)
    return response.deleted if isinstance(response, rpc.DeleteRangeResponse) else 0


def _deleted_ranges(request: Any, response: object) -> Iterator[tuple[int, bytes, bytes]]:
    """The number of deleted keys, and the bounds, of each range that had keys."""
    if isinstance(response, LargeResponse):
        yield from _deleted_ranges(request, response.message)
    elif isinstance(response, rpc.DeleteRangeResponse) and response.deleted:
        yield response.deleted, request.key, request.range_end
    elif isinstance(response, rpc.TxnResponse):
        for op, each in zip(
            request.success if response.succeeded else request.failure, response.responses, strict=False
        ):
            yield from _deleted_ranges(op.request_delete_range, each.response_delete_range)
            yield from _deleted_ranges(op.request_txn, each.response_txn)
