"""Applies operations. protocol/operations.py has a row for each that defines everything but its effect.

An effect takes the store and the operation's arguments (protocol/signatures.py). It checks everything before it changes
anything, and returns a result, or raises Malformed or an error of protocol/errors.py. All its changes share one new
revision, unless it admits several holders of a shared lock. If the operation's key was overdue, it has been deleted
before; an effect calls `Store.reap` for any other key that it reads.

Every member applies the effect, also when it replays an old log. So an effect depends on its arguments alone. Once it
is released, it may change only from a new `Store.cluster_version` on.
"""

import struct
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any, Final

from raftkv.common.protocol import errors
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import GUARDED, MAX_TTL_S, OPERATIONS, Code, Fields, Malformed, Result, Status
from raftkv.common.protocol.queue_keys import IN_QUEUES
from raftkv.common.protocol.versions import DEADLINES_VERSION
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state import effects
from raftkv.core.state.coordination import locks, queues, started_jobs
from raftkv.core.state.coordination.results import finish_job
from raftkv.core.state.quotas.admission import surely_fit
from raftkv.core.state.store import MALFORMED, Store

_NOSPACE = 1
_CORRUPT = 2
"""The two values of etcd's AlarmType."""


@cache
def _etcd_requests() -> Any:
    """Return the module etcd/requests.py. It is imported at the first use, so that importing the state machine needs no
    protobuf."""
    return import_module("raftkv.core.state.etcd.requests")


def _put(store: Store, op: ops.Put) -> Result:
    result: Result = _etcd_requests().execute_put(store, op)
    return result


def _request(store: Store, op: ops.Request) -> Result:
    result: Result = _etcd_requests().execute_request(store, op)
    return result


EFFECTS: Final[dict[int, Callable[[Store, Any], Result]]] = {
    Code.SET: effects.set_key,
    Code.DELETE: effects.delete,
    Code.SET_IF_ABSENT: effects.set_if_absent,
    Code.COMPARE_AND_SET: effects.compare_and_set,
    Code.OPEN_SESSION: effects.misplaced,
    Code.CLOSE_SESSION: effects.misplaced,
    Code.PUT: _put,
    Code.REQUEST: _request,
    Code.INCREMENT: effects.increment,
    Code.SET_WITH_TTL: effects.set_with_ttl,
    Code.PUT_WITH_TTL: effects.put_with_ttl,
    Code.SET_IF_ABSENT_WITH_TTL: effects.set_if_absent_with_ttl,
    Code.INCREMENT_WITH_TTL: effects.increment_with_ttl,
    Code.EXPIRE: effects.expire,
    Code.SET_QUOTA: effects.set_quota,
    Code.LOCK: locks.lock,
    Code.UNLOCK: locks.unlock,
    Code.LOCK_SHARED: locks.lock_shared,
    Code.UNLOCK_SHARED: locks.unlock_shared,
    Code.MARK: locks.mark,
    Code.PUT_JOB: queues.put_job,
    Code.TAKE_JOB: queues.take_job,
    Code.PUT_JOB_WITH_OPTIONS: queues.put_job_with_options,
    Code.TAKE_ANY_JOB: queues.take_any_job,
    Code.PUT_ORDERED_JOB: queues.put_ordered_job,
    Code.PAUSE_QUEUE: queues.pause_queue,
    Code.SET_QUEUE_LIMITS: queues.set_queue_limits,
    Code.TAKE_JOB_BY_PREFIX: queues.take_job_by_prefix,
    Code.RETURN_JOB_BY_PREFIX: queues.return_job_by_prefix,
    Code.ACK_JOB: queues.ack_job,
    Code.FINISH_JOB: finish_job,
    Code.RETURN_JOB: queues.return_job,
    Code.START_JOB: started_jobs.start_job,
    Code.INCREMENT_EXISTING: effects.increment_existing,
    Code.COUNT_IN_WINDOW: effects.count_in_window,
}
RECALLS: Final[dict[int, Callable[[Store, Any, int], bytes | None]]] = {
    Code.TAKE_JOB: queues.recall_job,
    Code.TAKE_ANY_JOB: queues.recall_job,
    Code.TAKE_JOB_BY_PREFIX: queues.recall_job_by_prefix,
}
"""For each operation that returns a value, the function that finds it again. It takes the store, the operation's
arguments, and the revision of the stored result."""

_SETS: Final = bytes([Code.SET, Code.SET_WITH_TTL])
_DELETES: Final = bytes([Code.DELETE])
_FEW_DELETES: Final = 4
"""Up to this number, `Store.delete_each` is no faster than the effects."""
_SET_WITH_TTL: Final = int(Code.SET_WITH_TTL)
_DECODERS: Final = {int(code): row.layout.decode for code, row in OPERATIONS.items()}
_DURATIONS: Final = {code: OPERATIONS[code].layout.names("seconds") for code in GUARDED}


def execute_batch(store: Store, codes: bytes, operations: list[Fields]) -> list[Result]:
    store.activity.job_outcomes.changes.clear()  # discard earlier changes: expiry and plain SETs never finish a job
    if len(operations) > _FEW_DELETES and not codes.strip(_DELETES):
        keys = [operation[1] for operation in operations]
        if not (IN_QUEUES in b"".join(keys) or store.jobs.abandoned or store.jobs.orphans):
            return store.delete_each(keys)
    ttls = None if codes.strip(_SETS) else _ttls_of_sets(store, codes, operations)
    # `set_all` checks neither quotas nor `stays_leased`. If either may matter, the batch must be sure to fit.
    if ttls is not None and (store.quotas.all or (ttls and store.leases)) and not surely_fit(store, operations):
        ttls = None
    return execute_operations(store, operations) if ttls is None else store.set_all(operations, ttls)


def _ttls_of_sets(store: Store, codes: bytes, operations: list[Fields]) -> dict[bytes, int] | None:
    """Return the argument `ttls` for `Store.set_all`. Returns None if the batch can't use `set_all`, for example
    because `_guard` might refuse one of its operations."""
    ttls: dict[bytes, int] = {}
    if _SET_WITH_TTL not in codes:
        return ttls
    for code, has_key, encoded in {(each[0], each[1] != b"", each[3]) for each in operations}:
        ttl = ttls[encoded] = int.from_bytes(encoded, "little")
        if not has_key or len(encoded) != (8 if code == _SET_WITH_TTL else 0) or ttl > MAX_TTL_S:
            return None
    return None if store.alarms or store.cluster_version < DEADLINES_VERSION else ttls


def execute_operations(store: Store, operations: list[Fields]) -> list[Result]:
    results = []
    outcomes = store.activity.job_outcomes
    for code, key, value, expected, _ in operations:
        try:
            arguments = _DECODERS[code](key, value, expected)
        except struct.error:
            results.append(MALFORMED)
            continue
        try:
            if code in _DURATIONS:
                _guard(store, code, key, arguments)
            results.append(EFFECTS[code](store, arguments))
        except Malformed:
            results.append(MALFORMED)
        except RpcError as failed:
            results.append(_failure(failed))
        if store.jobs.abandoned:
            queues.set_aside_abandoned(store)
        if store.jobs.orphans:
            queues.settle_orders(store)
        if outcomes.changes:
            outcomes.settle()
    return results


def _failure(error: RpcError) -> Result:
    """Convert an error to a result. An exceeded quota gets the status NO_SPACE, since clients of earlier releases know
    this status but not the error."""
    status = Status.NO_SPACE if error.kind is errors.QUOTA_EXCEEDED else Status.FAILED
    return Result(status, error.number, None if error.details == error.kind.details else error.details.encode())


def _guard(store: Store, code: int, key: bytes, arguments: Any) -> None:
    if not key:
        raise Malformed("a key must not be empty")
    for name in _DURATIONS[code]:
        if not 0 <= getattr(arguments, name) <= MAX_TTL_S:
            raise errors.LEASE_TTL_TOO_LARGE.new()
    if store.alarms:
        _check_alarms(store, code)


def _check_alarms(store: Store, code: int) -> None:
    """Raise RpcError if an alarm forbids the operation. The rules are those for the requests of etcd's API, which 1.0.0
    clients send in place of these operations.
    """
    alarms = {kind for _, kind in store.alarms}
    if _CORRUPT in alarms:
        raise errors.CORRUPT.new()
    if _NOSPACE in alarms and not OPERATIONS[code].has_reserve:
        raise errors.NO_SPACE.new()


def recall(store: Store, operation: Fields, result: Result) -> Result:
    """Return the stored result of a repeated operation, with its value if it has one that can still be found."""
    code, key, value, expected, _ = operation
    if code not in RECALLS or result.status is not Status.DONE:
        return result
    try:
        arguments = _DECODERS[code](key, value, expected)
    except struct.error:
        return result
    return Result(result.status, result.value, RECALLS[code](store, arguments, result.value))
