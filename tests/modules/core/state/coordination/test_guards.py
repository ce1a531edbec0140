"""Writes that are conditional on locks, in the state machine."""

import random

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol.guards import decode_guards, encode_guard, encode_hold, with_guards
from raftkv.common.protocol.lock_keys import key_of
from raftkv.common.protocol.operations import DONE, Code, Malformed, Operation, Result, Status, encode_operations
from raftkv.common.protocol.versions import GUARDS_VERSION
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.store import MALFORMED
from raftkv.core.state.term_settings import encode_version
from raftkv.tools.datadir.dump import describe
from tests.support.state_driver import delete, set_
from tests.support.workers import Workplace, operation

NOT_HELD = Result(Status.FAILED, errors.LOCK_NOT_HELD.number)


def acquire(machine, lease, name=b"lock"):
    """Return the encoded hold, or None if the lock is taken."""
    result = machine.do(Code.LOCK, name=name, lease=lease)
    return encode_hold(key_of(name, lease), lease, result.value) if result.status is Status.DONE else None


def send(machine, operations, guards, session=0):
    return machine.enter(EntryKind.BATCH, with_guards(encode_operations(operations, session, 1), guards))


def write(machine, holds):
    [result] = send(machine, [set_(b"key", b"value", 1)], encode_guard(1, 1, holds))
    return result


def open_session(machine):
    return machine.run(Operation(Code.OPEN_SESSION))[0].value


@pytest.fixture
def machine():
    return Workplace(GUARDS_VERSION)


def test_write_applies_only_while_all_its_locks_are_held(machine):
    outer, inner = acquire(machine, 1, b"outer"), acquire(machine, 2, b"inner")
    assert write(machine, outer + inner) == DONE
    machine.revoke(2)
    revision = machine.revision
    assert write(machine, outer + inner) == NOT_HELD
    assert write(machine, inner + outer) == NOT_HELD
    assert machine.revision == revision
    assert write(machine, outer) == DONE


def test_later_hold_with_the_same_lease_does_not_count(machine):
    former = acquire(machine, 1)
    machine.run(delete(key_of(b"lock", 1)))
    latest = acquire(machine, 1)
    assert write(machine, former) == NOT_HELD
    assert write(machine, latest) == DONE


def test_guards_apply_only_to_their_own_writes_of_a_batch(machine):
    lost, held = acquire(machine, 1, b"a"), acquire(machine, 2, b"b")
    machine.revoke(1)
    writes = [set_(b"%d" % number, b"", number) for number in range(1, 8)]
    guards = encode_guard(2, 3, lost) + encode_guard(4, 4, held) + encode_guard(6, 6, lost)
    assert send(machine, writes, guards) == [DONE, NOT_HELD, NOT_HELD, DONE, DONE, NOT_HELD, DONE]
    assert [each.sequence for each in writes if machine.get(each.key) is not None] == [1, 4, 5, 7]


@pytest.mark.parametrize("ending", [delete(key_of(b"lock", 1), 2), set_(key_of(b"lock", 1), b"", 2)])
def test_write_behind_the_end_of_its_lock_in_the_same_batch_is_refused(machine, ending):
    guards = encode_guard(1, 3, acquire(machine, 1))
    assert send(machine, [set_(b"a", b"", 1), ending, set_(b"b", b"", 3)], guards) == [DONE, DONE, NOT_HELD]


def test_repeated_write_gets_its_first_result_also_after_a_snapshot(machine):
    session = open_session(machine)
    guards = encode_guard(1, 2, acquire(machine, 1))
    first, second = set_(b"key", b"first", 1), set_(b"key", b"second", 2)
    assert send(machine, [first], guards, session) == [DONE]
    machine.revoke(1)
    assert send(machine, [first, second], guards, session) == [DONE, NOT_HELD]
    other = machine.restored()
    assert other.enter(EntryKind.BATCH, encode_operations([first, second], session, 1)) == [DONE, NOT_HELD]
    assert other.get(b"key") == b"first"


def test_guard_grants_no_reserve():
    machine = Workplace(GUARDS_VERSION, max_state_bytes=2000)
    guards = encode_guard(1, 1, acquire(machine, 1))
    assert send(machine, [set_(b"key", bytes(2000), 1)], guards)[0].status is Status.NO_SPACE


def test_guards_are_malformed_before_their_version_as_for_a_member_that_lacks_them():
    machine = Workplace(GUARDS_VERSION - 1)
    hold = acquire(machine, 1)
    assert write(machine, hold) == MALFORMED
    assert send(machine, [set_(b"key", b"", 1)], b"") == [MALFORMED]
    machine.enter(EntryKind.SETTINGS, encode_version(GUARDS_VERSION))
    assert write(machine, hold) == DONE


def test_damaged_guards_change_nothing(machine):
    hold = acquire(machine, 1)
    guards = encode_guard(1, 1, hold)
    damaged = [guards[:size] for size in range(1, len(guards))]
    for data in [*damaged, guards + guards, encode_guard(2, 1, hold), encode_guard(1, 1, hold[:-1]) + guards]:
        with pytest.raises(Malformed):
            decode_guards(data)
        assert send(machine, [set_(b"key", b"", 1)], data) == [MALFORMED]
    for payload in (b"\x02", b"\x02" + bytes(3), b"\x02" + b"\xff" * 30):
        assert machine.enter(EntryKind.BATCH, payload) == [MALFORMED]
    assert machine.get(b"key") is None


def test_dump_names_the_tickets_of_a_guarded_write():
    batch = encode_operations([set_(b"a", b"1", 1), set_(b"b", b"2", 2)], 0, 0)
    payload = with_guards(batch, encode_guard(2, 2, encode_hold(b"lock/1f", 31, 5)))
    assert describe(Entry(1, 1, EntryKind.BATCH, payload, 0)) == ["SET a 1", "SET b 2  (if held: lock/1f)"]


def depositor(machine, draw, leases, deposits):
    """A program that adds 1 to a balance under the lock. It may be paused at each `yield`, and never notices a loss."""
    session = open_session(machine)
    for sequence in range(1, 1000):
        lease = next(leases)
        while (hold := acquire(machine, lease)) is None:
            yield
        yield
        balance = int(machine.get(b"balance") or 0)
        yield
        deposit = operation(Code.SET_WITH_TTL, b"%d" % (balance + 1), name=b"balance", ttl=draw.choice([0, 1000]))
        batch = [deposit._replace(sequence=2 * sequence), delete(b"other", 2 * sequence + 1)][: draw.choice([1, 2])]
        for _ in range(draw.choice([1, 1, 2])):  # the first response may be lost
            results = send(machine, batch, encode_guard(2 * sequence, 2 * sequence, hold), session)
            yield
        deposits.append(results[0])
        machine.revoke(lease)
        yield


@pytest.mark.parametrize("seed", range(5))
def test_paused_holders_lose_no_deposit(machine, seed):
    draw = random.Random(seed)
    leases = iter(range(1, 10**6))
    deposits = []
    programs = [depositor(machine, draw, leases, deposits) for _ in range(3)]
    for _ in range(1000):
        next(draw.choice(programs))
        if draw.random() < 0.1:  # the holder was paused for longer than its lease
            for lease in [*machine.leases]:
                machine.revoke(lease)
    for program in programs:  # let each learn its last result
        count = len(deposits)
        while len(deposits) == count:
            for lease in [*machine.leases]:
                machine.revoke(lease)
            next(program)
    assert deposits.count(NOT_HELD) > 10
    assert int(machine.get(b"balance")) == deposits.count(DONE) > 10
