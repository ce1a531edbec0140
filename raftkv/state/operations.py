"""Applies the operations with the encoding NUMBERS, which may change several keys and leases.

Their rows in protocol/operations.py say all but their effects. An effect takes the store, the operation's key, value
and tail, and then its numbers. It checks everything before it changes anything, and raises RpcError or returns a
result. All its changes share one new revision, unless it admits several holders of a shared lock. The rules of
effects.py hold here too.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Final

from raftkv.protocol import errors
from raftkv.protocol.operations import DONE, MAX_TTL_S, NUMBERS, OPERATIONS, Code, Fields, Result, Status
from raftkv.rpc.errors import RpcError
from raftkv.state.coordination import locks, queues
from raftkv.state.effects import EFFECTS
from raftkv.state.record import lease_of, value_of
from raftkv.state.store import LEASE_BYTES, MALFORMED, NO_SPACE, NOT_DONE, Store

_NOSPACE, _CORRUPT = 1, 2
"""etcd's AlarmType."""


def _set(store: Store, key: bytes, value: bytes, _: bytes, ttl: int) -> Result:
    """Write a key with a new lease; with none if `ttl` is 0."""
    if not store.fits(key, len(value) + (LEASE_BYTES if ttl else 0)):
        return NO_SPACE
    store.put(key, value, store.lease_for_key(ttl), store.revision + 1)
    store.revision += 1
    return DONE


def _put(store: Store, key: bytes, value: bytes, tail: bytes, ttl: int) -> Result:
    result = _set(store, key, value, tail, ttl)
    return Result(Status.DONE, store.revision + 1) if result is DONE else result


def _set_if_absent(store: Store, key: bytes, value: bytes, tail: bytes, ttl: int) -> Result:
    return _set(store, key, value, tail, ttl) if store.find(key) is None else NOT_DONE


def _expire(store: Store, key: bytes, _: bytes, tail: bytes, ttl: int) -> Result:
    value = store.get(key)
    return NOT_DONE if value is None else _set(store, key, value, tail, ttl)


def _increment(store: Store, key: bytes, amount: bytes, tail: bytes, ttl: int) -> Result:
    """A key that has a lease keeps it."""
    old = store.find(key)
    result, new = EFFECTS[Code.INCREMENT](old and value_of(old), amount, b"")
    if new is None:
        return result
    if not store.fits(key, len(new) + LEASE_BYTES):
        return NO_SPACE
    store.put(key, new, (lease_of(old) if old else 0) or store.lease_for_key(ttl), store.revision + 1)
    store.revision += 1
    return result


STORE_EFFECTS: Final[dict[int, Callable[..., Result]]] = {
    Code.SET_WITH_TTL: _set,
    Code.PUT_WITH_TTL: _put,
    Code.SET_IF_ABSENT_WITH_TTL: _set_if_absent,
    Code.INCREMENT_WITH_TTL: _increment,
    Code.EXPIRE: _expire,
    Code.LOCK: locks.lock,
    Code.UNLOCK: locks.unlock,
    Code.LOCK_SHARED: locks.lock_shared,
    Code.UNLOCK_SHARED: locks.unlock_shared,
    Code.MARK: locks.mark,
    Code.PUT_JOB: queues.put_job,
    Code.TAKE_JOB: queues.take_job,
    Code.ACK_JOB: queues.ack_job,
    Code.RETURN_JOB: queues.return_job,
}
RECALLS: Final[dict[int, Callable[..., bytes | None]]] = {Code.TAKE_JOB: queues.recall_job}
"""For each row that returns a value, the function that finds it again. It takes the store, the operation's key, the
revision of the stored result, and the operation's numbers."""


def _layout(code: int) -> tuple[Struct, int]:
    """The layout of an operation's numbers, and the position of the one that is a time to live; -1: none is."""
    names = OPERATIONS[code].numbers.split()
    return NUMBERS[len(names)], next((at for at, name in enumerate(names) if name in ("ttl", "delay")), -1)


_LAYOUTS: Final = {int(code): _layout(code) for code in STORE_EFFECTS}


def execute_operation(store: Store, operation: Fields) -> Result:
    code, key, value, expected, _ = operation
    layout, ttl_at = _LAYOUTS[code]
    if not key or len(expected) < layout.size:
        return MALFORMED
    numbers = layout.unpack_from(expected)
    try:
        if ttl_at >= 0 and not 0 <= numbers[ttl_at] <= MAX_TTL_S:
            raise errors.LEASE_TTL_TOO_LARGE.new()
        if store.alarms:
            _check_alarms(store, code)
        return STORE_EFFECTS[code](store, key, value, expected[layout.size :], *numbers)
    except RpcError as failed:
        return Result(Status.FAILED, failed.number)


def _check_alarms(store: Store, code: int) -> None:
    """As for the requests of etcd's API, which clients of 1.0.0 send in place of these operations."""
    alarms = {kind for _, kind in store.alarms}
    if _CORRUPT in alarms:
        raise errors.CORRUPT.new()
    if _NOSPACE in alarms and not OPERATIONS[code].has_reserve:
        raise errors.NO_SPACE.new()


def recall(store: Store, operation: Fields, result: Result) -> Result:
    """Return the stored result of a repeated operation, with its value if it has one that can still be found."""
    code, key, _, expected, _ = operation
    if code not in RECALLS or result.status is not Status.DONE or len(expected) < _LAYOUTS[code][0].size:
        return result
    numbers = _LAYOUTS[code][0].unpack_from(expected)
    return Result(result.status, result.value, RECALLS[code](store, key, result.value, *numbers))
