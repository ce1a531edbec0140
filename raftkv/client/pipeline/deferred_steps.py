"""Keeps the steps of a long `AsyncClient.set_many` out of the queue, so that other tasks' writes can pass them.

All steps are submitted at once, but they are *deferred*: each gets its place in the client's order only when the step
before it has left the queue. So another write waits for about one step.

No call passes a step whose keys it uses. Such a write makes that step and all earlier ones join the queue before it.
Such a read joins the queue with that step, and so holds up no write. Nor does the release of a lock pass a step that
the lock guards.
"""

__lazy_modules__ = ["raftkv.common.protocol.requests", "raftkv.wire.etcd.rpc_pb2"]

from bisect import bisect_left
from collections.abc import Iterable
from functools import cached_property

from raftkv.client.guards import Guard
from raftkv.client.pipeline.bulk import BulkCall
from raftkv.client.pipeline.calls import PENDING, WRITE, PendingCall
from raftkv.client.pipeline.footprints import Footprint, used_by, written_by
from raftkv.common.protocol.key_ranges import prefix_bounds
from raftkv.common.protocol.operations import Code
from raftkv.common.protocol.requests import RequestKind
from raftkv.wire.etcd.rpc_pb2 import LeaseRevokeRequest


class _KeySet:
    def __init__(self, keys: Iterable[bytes]) -> None:
        self._keys = {*keys}

    @cached_property
    def _sorted(self) -> list[bytes]:
        return sorted(self._keys)

    def overlaps(self, footprint: Footprint) -> bool:
        for start, end in footprint.ranges:
            at = bisect_left(self._sorted, start)
            if at < len(self._sorted) and (end is None or self._sorted[at] < end):
                return True
        return not self._keys.isdisjoint(footprint.keys)


class DeferredStep:
    def __init__(self, bulk: BulkCall) -> None:
        self.bulk = bulk
        self.reads: list[PendingCall] = []
        """The later reads that have to see this step, and no step after it."""

    @cached_property
    def keys(self) -> _KeySet:
        return _KeySet([write[1] for write in self.bulk.writes])


def steps_before(call: PendingCall, steps: list[DeferredStep]) -> int:
    """Return how many of the first steps the call must not pass."""
    footprint = _with_prefixes(used_by(call)) if call.kind == WRITE else used_by(call)
    guard = None
    for count in range(len(steps), 0, -1):
        step = steps[count - 1]
        if step.bulk.outcome is not PENDING:
            continue
        if step.bulk.guard is not guard:  # the steps of one `set_many` share their guard
            guard = step.bulk.guard
            if guard is not None and call.kind == WRITE and _may_release(call, guard):
                return count
        if any(footprint) and step.keys.overlaps(footprint):
            return count
    return 0


def _may_release(write: PendingCall, guard: Guard) -> bool:
    if write.code == Code.REQUEST and write.key[0] == RequestKind.LEASE_REVOKE:
        return LeaseRevokeRequest.FromString(write.value).ID in [ticket.lease.id for ticket in guard.tickets]
    return _KeySet([ticket.key for ticket in guard.tickets]).overlaps(_with_prefixes(written_by(write)))


def _with_prefixes(footprint: Footprint) -> Footprint:
    """Add the range of each key of a write that also stands for a prefix."""
    prefixes = [prefix_bounds(key) for key in footprint.keys if key.endswith(b"/")]
    return Footprint(footprint.keys, [*footprint.ranges, *prefixes])
