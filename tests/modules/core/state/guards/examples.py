"""Three correct operations on two keys. The product lacks them: test_mistakes.py tries the guards on them."""

from typing import NamedTuple

from raftkv.common.protocol.layout import Key, OtherKey
from raftkv.common.protocol.operations import DONE, Needs
from raftkv.core.state.record import lease_of, value_of
from raftkv.core.state.store import NO_SPACE, NOT_DONE

NEEDS = Needs.READ_WRITE


class TwoKeys(NamedTuple):
    key: Key
    other: OtherKey

    def ranges(self):
        return [(self.key, b""), (self.other, b"")]


def rename(store, op):
    """Overwrites the other key."""
    store.reap(op.other)
    if (old := store.find(op.key)) is None:
        return NOT_DONE
    if op.key == op.other:
        return DONE
    if not store.fits(op.other, _size(store, old)):
        return NO_SPACE
    store.revision += 1
    _put_copy(store, op.other, old)
    store.delete(op.key, old, store.revision)
    return DONE


def copy(store, op):
    """Only if the other key is missing."""
    store.reap(op.other)
    if (old := store.find(op.key)) is None or store.find(op.other) is not None:
        return NOT_DONE
    store.require_space([(op.other, _size(store, old))])
    store.revision += 1
    _put_copy(store, op.other, old)
    return DONE


def swap(store, op):
    store.reap(op.other)
    first, second = store.find(op.key), store.find(op.other)
    if first is None or second is None:
        return NOT_DONE
    if op.key == op.other:
        return DONE
    store.require_space([(op.key, _size(store, second)), (op.other, _size(store, first))])
    store.revision += 1
    _put_copy(store, op.key, second)
    _put_copy(store, op.other, first)
    return DONE


def _size(store, record):
    return len(value_of(record)) + store.lease_bytes(lease_of(record))


def _put_copy(store, key, record):
    if store.has_deadline(record):
        ttl = (store.left_ms(record, store.time_ms) + 999) // 1000  # rounded up, since 0 means for ever
        store.put_with_ttl(key, value_of(record), ttl, store.revision)
    else:
        store.put(key, value_of(record), lease_of(record), store.revision)
