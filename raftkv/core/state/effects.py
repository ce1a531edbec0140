"""The effects of the operations on plain keys and counters. operations.py has the rules for an effect."""

import re
from typing import Final

from raftkv.common.protocol import errors
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import DONE, Malformed, Result, Status
from raftkv.common.protocol.revisions import to_etcd
from raftkv.core.state.record import LEASE_BYTES, lease_of, value_of, value_size_of
from raftkv.core.state.store import MALFORMED, NO_SPACE, NOT_DONE, Store

_NUMBER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
"""The form of a counter's value. It is stricter than `int`, whose rules depend on Python's version."""
_TIME: Final = re.compile(rb"[0-9]{1,18}\.[0-9]{1,18}")
"""The form of a window's end time. It always has a fraction, so a counter is not mistaken for one and overwritten."""
_LOWEST: Final = -(1 << 63)
_HIGHEST: Final = (1 << 63) - 1
_DONE: Final = Status.DONE  # reading a member of an Enum takes as long as finding a key


def set_key(store: Store, op: ops.Set) -> Result:
    return _write(store, op.key, op.value)


def set_with_ttl(store: Store, op: ops.SetWithTtl) -> Result:
    return _write(store, op.key, op.value, op.ttl)


def put_with_ttl(store: Store, op: ops.PutWithTtl) -> Result:
    result = _write(store, op.key, op.value, op.ttl)
    return Result(_DONE, to_etcd(store.revision)) if result is DONE else result


def set_if_absent(store: Store, op: ops.SetIfAbsent) -> Result:
    return _write(store, op.key, op.value) if store.find(op.key) is None else NOT_DONE


def set_if_absent_with_ttl(store: Store, op: ops.SetIfAbsentWithTtl) -> Result:
    return _write(store, op.key, op.value, op.ttl) if store.find(op.key) is None else NOT_DONE


def compare_and_set(store: Store, op: ops.CompareAndSet) -> Result:
    return _write(store, op.key, op.new) if store.get(op.key) == op.expected else NOT_DONE


def expire(store: Store, op: ops.Expire) -> Result:
    value = store.get(op.key)
    return NOT_DONE if value is None else _write(store, op.key, value, op.ttl)


def delete(store: Store, op: ops.Delete) -> Result:
    if (old := store.find(op.key)) is None:
        return NOT_DONE
    store.delete(op.key, old, store.revision + 1)
    store.revision += 1
    return DONE


def misplaced(store: Store, op: ops.OpenSession | ops.CloseSession) -> Result:
    """Refuse an OPEN_SESSION or CLOSE_SESSION that is in the wrong place. Where they are allowed, `StateMachine`
    applies them itself."""
    return MALFORMED


def set_quota(store: Store, op: ops.SetQuota) -> Result:
    """Set or remove a quota. Returns NOT_DONE if the quota is set, but later entries have yet to count its keys."""
    if op.max_bytes < 0:
        return MALFORMED
    return DONE if store.quotas.change(store, op.prefix, op.max_bytes, bool(op.evicts), bool(op.by_user)) else NOT_DONE


def _write(store: Store, key: bytes, value: bytes, ttl: int = 0) -> Result:
    is_leased = ttl > 0 and store.stays_leased(key, len(value))
    if not store.fits(key, len(value) + (LEASE_BYTES if is_leased else store.ttl_bytes if ttl else 0)):
        return NO_SPACE
    if is_leased:
        store.put(key, value, store.lease_for_key(ttl, store.revision + 1), store.revision + 1)
    else:
        store.put_with_ttl(key, value, ttl, store.revision + 1)
    store.revision += 1
    return DONE


# ---- counters --------------------------------------------------------------------------------------------------------


def increment(store: Store, op: ops.Increment) -> Result:
    old = store.find(op.key)
    number = _sum(old and value_of(old), op.amount)
    return _count(store, op.key, old, b"%d" % number, number)


def increment_with_ttl(store: Store, op: ops.IncrementWithTtl) -> Result:
    old = store.find(op.key)
    number = _sum(old and value_of(old), op.amount)
    value = b"%d" % number
    # The key needs no lease, but released versions require the space for one, and an effect must not change.
    if not op.ttl and not store.fits(op.key, len(value) + LEASE_BYTES):
        return NO_SPACE
    return _count(store, op.key, old, value, number, op.ttl)


def increment_existing(store: Store, op: ops.IncrementExisting) -> Result:
    if (old := store.find(op.key)) is None:
        return NOT_DONE
    value = value_of(old)
    before, _, after = op.template.partition(b"%d")
    if not (value.startswith(before) and value.endswith(after)):
        raise errors.NOT_A_NUMBER.new()
    number = _sum(value[len(before) : len(value) - len(after)], op.amount)
    return _count(store, op.key, old, b"%s%d%s" % (before, number, after), number)


def count_in_window(store: Store, op: ops.CountInWindow) -> Result:
    """Add to the counter of the current time window, and begin a new window if none is open.

    This writes the same keys that clients without this operation write one by one.
    """
    if (end := store.get(op.key)) is None:
        end = b"0.0"
    if not _TIME.fullmatch(end):
        raise errors.NOT_A_NUMBER.new(details=errors.NOT_A_WINDOW)
    if is_over := float(end) <= op.now_ms / 1000:
        end = b"%d.%03d" % divmod(op.now_ms + 1000 * op.ttl, 1000)
    counter = op.key + b"#count/" + end
    store.reap(counter)
    old = store.find(counter)
    number = _sum(old and value_of(old), op.amount)
    value = b"%d" % number
    if not is_over:
        return _count(store, counter, old, value, number, op.ttl)
    store.require_space([(op.key, len(end) + store.ttl_bytes), (counter, len(value) + store.ttl_bytes)])
    store.put_with_ttl(op.key, end, op.ttl, store.revision + 1)
    store.put_with_ttl(counter, value, op.ttl, store.revision + 1)
    store.revision += 1
    return Result(_DONE, number % (1 << 64))


def _sum(old: bytes | None, amount: bytes) -> int:
    """Return the key's value plus the amount. Both are decimal numbers, and a missing key counts as 0."""
    if amount != b"1" and not _NUMBER.fullmatch(amount):  # the usual amount needs no pattern
        raise Malformed("the amount is not a whole number")
    if old is not None and not _NUMBER.fullmatch(old):
        raise errors.NOT_A_NUMBER.new()
    number = int(amount) + int(old or 0)
    if not _LOWEST <= number <= _HIGHEST:
        raise errors.OVERFLOW.new()
    return number


def _count(store: Store, key: bytes, old: bytes | None, value: bytes, number: int, ttl: int = 0) -> Result:
    """Write a counter. It keeps its lease or its deadline, and gets the `ttl` only if it has neither."""
    lease = 0 if old is None else lease_of(old)
    if old is None or (ttl and not lease):
        if (result := _write(store, key, value, ttl)) is not DONE:
            return result
    elif len(value) <= value_size_of(old) or store.fits(key, len(value) + store.lease_bytes(lease)):
        store.put(key, value, lease, store.revision + 1)
        store.revision += 1
    else:
        return NO_SPACE
    return Result(_DONE, number % (1 << 64))
