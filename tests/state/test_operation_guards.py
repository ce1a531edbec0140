"""No operation gets around rights, quotas, deadlines or the limit on keys. Each guard varies the sample of each row.

The tests at the end show that the guards find the mistakes of a RENAME, and accept a correct one.
"""

from dataclasses import replace
from functools import partial
from typing import NamedTuple

import pytest

from raftkv.protocol import operations as table
from raftkv.protocol.layout import Key, Layout, OtherKey, Value
from raftkv.protocol.operations import (
    DONE,
    OPERATIONS,
    Code,
    Needs,
    Operation,
    SizeLimits,
    arguments_of,
    encode_arguments,
    encode_operations,
    find_refused,
)
from raftkv.protocol.queue_keys import TAKEN
from raftkv.server.access.permissions import ReadKeys
from raftkv.state import operations as machine_table
from raftkv.state.quotas.admission import RESERVE_BYTES
from raftkv.state.record import size_of, value_of
from raftkv.state.store import NO_SPACE, NOT_DONE
from tests.state.coordination.test_rows import prepared
from tests.state.test_operation_table import apply, each_in_sessions, needs
from tests.support.long_tests import slow_test
from tests.support.workers import NAME

LIMITS = SizeLimits(max_key_bytes=1024, max_value_bytes=1 << 20)
LARGE = b"1" * (RESERVE_BYTES[-1] + 10_000)

# Released behaviour, on which programs may rely. No new row belongs into these lists.
LONG_KEYS = {
    Code.SET_IF_ABSENT_WITH_TTL: {"key"},
    Code.INCREMENT_WITH_TTL: {"key"},
    Code.LOCK: {"name"},
    Code.LOCK_SHARED: {"name"},
    Code.MARK: {"suffix"},
    Code.PUT_JOB: {"id"},
    Code.PUT_JOB_WITH_OPTIONS: {"id"},
}
"""These replace transactions, which limit only the size of the whole request (docs/operating/settings.md)."""
PASSED_QUOTAS = {Code.PUT_JOB_WITH_OPTIONS: NAME + TAKEN}
"""Only the job's own quota is asked for its delay and its priority (docs/operating/quotas.md, Limits)."""


def records_of(machine):
    return dict(machine.copy_records().items())


def with_argument(prepare, name, value):
    machine, operation = prepare()
    return machine, Operation(*encode_arguments(arguments_of(operation)._replace(**{name: value})))


def with_value(prepare, key, value):
    machine, operation = prepare()
    machine.write(key, value, ignore_lease=machine.find(key) is not None)
    return machine, operation


def change_of(machine, operation):
    """The records before and after the operation."""
    before = records_of(machine)
    apply(machine, operation)
    return before, records_of(machine)


def leaked_keys(prepare):
    """The keys that the caller need not be able to read, although their values affect other keys."""
    machine, operation = prepare()

    def others_with(key, value):
        after = change_of(*with_value(prepare, key, value))[1]
        return frozenset(item for item in after.items() if item[0] != key)

    unreadable = [key for key in {operation.key, *machine.all_keys()} if not needs(operation, ReadKeys, key)]
    return {key for key in unreadable if len({others_with(key, value) for value in (b"7", b"80", b"text")}) > 1}


def unlimited_arguments(prepare):
    """The arguments by which a caller can create a key above the limit."""
    found = set()
    for name, sample in arguments_of(prepare()[1])._asdict().items():
        if isinstance(sample, bytes):
            machine, operation = with_argument(prepare, name, b"1" * (LIMITS.max_key_bytes + 1))
            if not find_refused(encode_operations([operation], 0, 0), LIMITS)[1]:
                apply(machine, operation)
            if max(map(len, machine.all_keys())) > LIMITS.max_key_bytes:
                found.add(name)
    return found


def keys_beyond_quotas(prepare):
    """The keys that are written although their quota is too small, also with large arguments and stored values."""
    machine, operation = prepare()
    row, found = OPERATIONS[operation.code], set()
    variants = [prepare, *(partial(with_value, prepare, key, LARGE) for key in machine.all_keys())]
    variants += [partial(with_argument, prepare, name, LARGE) for name in row.layout.names("value", "expected", "tail")]
    for variant in variants:
        before, after = change_of(*variant())
        reserve = RESERVE_BYTES[-1] + usage(before, NAME + TAKEN) if row.has_reserve else 0
        written = {key for key in after if after[key] != before.get(key)}
        for prefix in distinct_prefixes(written, {*before, *after}):
            limit = usage(after, prefix) - reserve - 1
            for evicts in (0, 1) if limit > 0 and limit >= usage(before, prefix) else ():
                machine, operation = variant()
                assert machine.do(Code.SET_QUOTA, name=prefix, max_bytes=limit, evicts=evicts) == DONE
                if usage(change_of(machine, operation)[1], prefix) > limit + reserve:
                    found |= {key for key in written if key.startswith(prefix)}
    return found


def distinct_prefixes(written, keys):
    """A prefix for each set of keys with which a written one can share a quota."""
    prefixes = {key[:length] for key in written for length in range(1, 40)}
    return {frozenset(key for key in keys if key.startswith(prefix)): prefix for prefix in sorted(prefixes)}.values()


def usage(records, prefix):
    return sum(size_of(key, record) for key, record in records.items() if key.startswith(prefix))


def keys_found_when_overdue(prepare):
    """The keys among the arguments for which it matters whether they are overdue or deleted."""
    operation = prepare()[1]

    def outcome(key, is_deleted):
        machine, operation = prepare()
        machine.do(Code.SET_WITH_TTL, name=b"the entry's own sweep takes this one", ttl=1)
        machine.do(Code.SET_WITH_TTL, b"7", name=key, ttl=2)
        if is_deleted:
            machine.do(Code.DELETE, name=key)
        machine.time_ms += 2000
        [result] = apply(machine, operation)
        return result.status, {
            k: value_of(each) for k, each in records_of(machine).items() if not machine.is_overdue(each)
        }

    keys = [getattr(arguments_of(operation), name) for name in OPERATIONS[operation.code].layout.names("key", "other")]
    return {key for key in keys if outcome(key, is_deleted=False) != outcome(key, is_deleted=True)}


@each_in_sessions
def test_no_value_leaves_a_key_that_the_caller_may_not_read(code):
    assert leaked_keys(partial(prepared, code)) == set(), "use Needs.READ_WRITE, and list these keys in `ranges`"


@each_in_sessions
def test_no_key_is_longer_than_the_limit(code):
    advice = "make it a Key or an OtherKey, and leave `limits_key` on"
    assert unlimited_arguments(partial(prepared, code)) == LONG_KEYS.get(code, set()), advice


@slow_test
@each_in_sessions
def test_no_quota_is_passed_beyond_its_reserve(code):
    found = keys_beyond_quotas(partial(prepared, code))
    unexpected = [key[:40] for key in found if not key.startswith(PASSED_QUOTAS.get(code, ()))]
    assert unexpected == [], "pass all keys that the effect writes to `store.require_space`"


@each_in_sessions
def test_overdue_key_counts_as_missing(code):
    assert keys_found_when_overdue(partial(prepared, code)) == set(), "call `store.reap` for these keys first"


# ---- the guards themselves -------------------------------------------------------------------------------------------

GUARDS = leaked_keys, unlimited_arguments, keys_beyond_quotas, keys_found_when_overdue


@slow_test
@pytest.mark.parametrize("mistake", [None, *GUARDS])
def test_each_mistake_in_a_rename_is_found_by_its_guard(mistake, monkeypatch):
    second_key = Value if mistake is unlimited_arguments else OtherKey

    class Rename(NamedTuple):
        key: Key
        new_key: second_key

        def ranges(self):
            return [(self.key, b""), (self.new_key, b"")]

    def rename(store, op):
        if mistake is not keys_found_when_overdue:
            store.reap(op.new_key)
        if (old := store.find(op.key)) is None or store.find(op.new_key) is not None:
            return NOT_DONE
        # The mistake: the store grows only by the difference of the names, but the new key's quota by much more.
        asked, more = (op.key, len(op.new_key) - len(op.key)) if mistake is keys_beyond_quotas else (op.new_key, 0)
        if not store.fits(asked, len(value_of(old)) + more):
            return NO_SPACE
        store.revision += 1
        store.put(op.new_key, value_of(old), 0, store.revision)
        store.delete(op.key, old, store.revision)
        return DONE

    code, layout = Code.COMPARE_AND_SET, Layout(Rename)  # an enum takes no new member
    rights = Needs.WRITE if mistake is leaked_keys else Needs.READ_WRITE
    monkeypatch.setitem(OPERATIONS, code, replace(OPERATIONS[code], signature=Rename, needs=rights))
    monkeypatch.setitem(table._BY_SIGNATURE, Rename, (code, layout))
    monkeypatch.setitem(table._HAS_OTHER_KEY, code, second_key is OtherKey)
    monkeypatch.setitem(machine_table._DECODERS, code, layout.decode)
    monkeypatch.setitem(machine_table.EFFECTS, code, rename)

    def prepare():
        return prepared(code)[0], Operation(code, b"n", b"new")

    assert [guard for guard in GUARDS if guard(prepare)] == ([mistake] if mistake else [])
