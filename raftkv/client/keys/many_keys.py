"""`get_many` for more keys or bytes than one request or response holds.

The first pass reads all keys in steps, each at the current revision. The second pass takes the newest of these
revisions, and rereads at this revision the keys that were read at an older one. Reading at the revision of the first
step would not do: the leader deletes an overdue key only when a read names it, so that revision may still have keys
that had expired.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import accumulate
from typing import Final

from raftkv.client.errors import NotApplied
from raftkv.client.keys.space import UNKNOWN_CALL
from raftkv.client.pipeline.calls import ManyKeysCall
from raftkv.client.pipeline.session import MAX_BYTES, MAX_CALLS
from raftkv.client.store import RemoteStore
from raftkv.protocol.operations import FOUND
from raftkv.rpc.clock import monotonic
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc

_STEP_KEYS: Final = 10_000
"""The most keys in a step: the default of the nodes' MAX_BATCH_OPERATIONS."""
_STEP_BYTES: Final = 512 << 10
"""The most bytes of keys in a step. Every node accepts a message of twice this size."""

_Values = list[bytes | None]
_Read = tuple[_Values, list[int]]
"""The values of some keys, and the revision at which each was read."""
_Step = Callable[[list[bytes], int], Awaitable[_Read]]
"""Reads at least the first of the keys at a revision; 0: at the current one."""


def fits_one_request(call: ManyKeysCall) -> bool:
    """Whether a leader with the default limits accepts these keys in one request."""
    return len(call.keys) <= _STEP_KEYS and call.size <= MAX_BYTES


async def read_at_one_revision(store: RemoteStore, call: ManyKeysCall) -> _Values:
    """Return the values of the call's keys, all at one revision.

    A transaction would do that too, but it is written to the log, and has at most MAX_TXN_OPS operations.
    """
    try:
        return await _read_twice(partial(_read_together, store, call.deadline), call)
    except NotApplied as error:
        if error.code not in UNKNOWN_CALL or await _has_get_many(store, call.deadline):
            raise
    if not fits_one_request(call) and (values := await _try_one_request(store, call)):
        return values
    return await _read_twice(partial(_read_singly, store, call.deadline), call)


async def _try_one_request(store: RemoteStore, call: ManyKeysCall) -> _Values | None:
    """Try to read all keys in one request, and return None if that fails. An old leader may accept more than
    `fits_one_request` allows, and one request is much faster than a call for each key."""
    try:
        return await store.get_in_one_request(call)
    except NotApplied as error:
        if error.code not in ("INVALID_ARGUMENT", "FAILED_PRECONDITION"):  # too many keys, or a leader of 1.0.0
            raise
        return None


async def _has_get_many(store: RemoteStore, deadline: float) -> bool:
    """Whether the leader has the method GetMany, which 1.7.0 lacks. A request without keys needs no right, so its
    failure cannot mean that a key was denied."""
    try:
        await store.get_many(wire.GetManyRequest(), deadline)
    except NotApplied as error:
        if error.code in UNKNOWN_CALL:
            return False
        raise
    return True


async def _read_twice(step: _Step, call: ManyKeysCall) -> _Values:
    while True:
        values, revisions = await _read_in_steps(step, call.keys, 0)
        newest = max(revisions)
        stale = [position for position, revision in enumerate(revisions) if revision < newest]
        try:
            current, _ = await _read_in_steps(step, [call.keys[position] for position in stale], newest)
        except NotApplied as error:
            # OUT_OF_RANGE means that the revision `newest` was compacted meanwhile, so start again.
            if error.code != "OUT_OF_RANGE" or monotonic() > call.deadline:
                raise
        else:
            for position, value in zip(stale, current, strict=True):
                values[position] = value
            return values


async def _read_in_steps(step: _Step, keys: list[bytes], revision: int) -> _Read:
    values: _Values = []
    revisions: list[int] = []
    count = _STEP_KEYS
    while some := keys[len(values) : len(values) + count]:
        fitting = bisect_right([*accumulate(map(len, some))], _STEP_BYTES)
        found, read_at = await step(some[: max(fitting, 1)], revision)
        values += found
        revisions += read_at
        # With large values a response holds few keys. Ask for fewer then, or most keys would be sent many times.
        count = min(2 * len(found), _STEP_KEYS)
    return values, revisions


async def _read_together(store: RemoteStore, deadline: float, keys: list[bytes], revision: int) -> _Read:
    response = await store.get_many(wire.GetManyRequest(keys=keys, revision=revision), deadline)
    present = iter(response.values[:])
    values = [next(present) if each == FOUND else None for each in response.found]
    return values, [response.revision] * len(values)


async def _read_singly(store: RemoteStore, deadline: float, keys: list[bytes], revision: int) -> _Read:
    """A step for an old leader, which needs a call for each key."""
    responses = await store.ranges([rpc.RangeRequest(key=key, revision=revision) for key in keys[:MAX_CALLS]], deadline)
    values = [each.kvs[0].value if each.kvs else None for each in responses]
    return values, [each.header.revision for each in responses]
