"""The operations of locks and semaphores."""

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import FOR_LOCKS, Code, Result, Status
from raftkv.core.state.quotas.admission import RESERVE_BYTES
from tests.support.workers import NAME, Workplace


@pytest.fixture
def machine():
    return Workplace()


def holders(machine):
    return [int(key.rpartition(b"/")[2], 16) for _, key in machine.tickets.of(NAME + b"/holders")]


def test_oldest_ticket_holds_the_lock_and_a_repeated_attempt_keeps_its_position(machine):
    first, second, third = [machine.do(Code.LOCK, lease=lease, waits=1) for lease in (9, 5, 7)]
    assert [each.status for each in (first, second, third)] == [Status.DONE, Status.NOT_DONE, Status.NOT_DONE]
    assert machine.do(Code.UNLOCK, lease=9, revision=second.value).status is Status.NOT_DONE
    machine.do(Code.UNLOCK, lease=9, revision=first.value)
    assert machine.do(Code.LOCK, lease=7, waits=1) == third
    assert machine.do(Code.LOCK, lease=5, waits=1) == Result(Status.DONE, second.value)


@pytest.mark.parametrize("code", [Code.LOCK, Code.LOCK_SHARED])
def test_attempt_that_does_not_wait_leaves_nothing(machine, code):
    machine.do(code, b" 1", lease=1)
    assert (machine.do(code, b" 1", lease=2), len(machine), [*machine.leases]) == (Result(Status.NOT_DONE), 1, [1])


def test_ticket_that_a_plain_set_has_detached_from_its_lease_leaves_the_index(machine):
    machine.do(Code.LOCK_SHARED, b" 1", lease=1)
    machine.do(Code.SET, name=NAME + b"/holders/1")
    assert holders(machine) == holders(machine.restored()) == []


def test_new_lease_must_not_exist_and_an_old_one_must(machine):
    machine.do(Code.LOCK, lease=1)
    assert machine.do(Code.LOCK, lease=1, ttl=5) == Result(Status.FAILED, errors.LEASE_EXISTS.number)
    assert machine.do(Code.LOCK, lease=2, ttl=0) == Result(Status.FAILED, errors.LEASE_NOT_FOUND.number)


def test_release_admits_the_next_waiters_at_once(machine):
    claims = [b"write 1", b"read 1", b"read 1", b"write 1", b"read 1"]
    first, *_ = [machine.do(Code.LOCK_SHARED, claim, lease=lease, waits=1) for lease, claim in enumerate(claims, 1)]
    before = machine.revision
    assert holders(machine) == [1]
    machine.do(Code.UNLOCK_SHARED, lease=1, revision=first.value)
    assert (holders(machine), machine.revision) == ([2, 3], before + 2)
    assert machine.do(Code.LOCK_SHARED, b"read 1", lease=6) == Result(Status.NOT_DONE), "a reader passed a writer"


def test_first_waiter_gets_the_permit_of_a_dead_holder(machine):
    for lease in (1, 2, 3, 4):
        machine.do(Code.LOCK_SHARED, b" 2", lease=lease, waits=1)
    machine.revoke(1)
    assert machine.do(Code.LOCK_SHARED, b" 2", lease=4, waits=1).status is Status.NOT_DONE
    assert holders(machine) == [2, 3]


def test_reserve_has_a_limit():
    machine, value = Workplace(max_state_bytes=1), bytes(RESERVE_BYTES[FOR_LOCKS] * 2 // 3)
    assert machine.do(Code.LOCK, value, lease=1).status is Status.DONE
    assert machine.do(Code.LOCK, value, lease=2, waits=1) == Result(Status.FAILED, errors.NO_SPACE.number)
    assert [*machine.leases] == [1]


def test_some_locks_and_schedules_work_in_a_store_far_above_a_lowered_limit():
    machine, full = Workplace(), Result(Status.FAILED, errors.NO_SPACE.number)
    machine.write(b"filler", bytes(2 * RESERVE_BYTES[FOR_LOCKS]))
    machine.max_state_bytes = 1
    held = {"lease": 1, "revision": machine.do(Code.LOCK, lease=1).value}
    assert machine.do(Code.MARK, b"", b"tick", ttl=5, **held).status is Status.DONE
    assert machine.do(Code.MARK, b"", b"done", ttl=5, **held) == full
    assert [machine.do(Code.LOCK, lease=lease, waits=1) for lease in range(2, 1025)].index(full) == 1022
    machine.do(Code.UNLOCK, **held)
    assert machine.do(Code.LOCK, lease=1, waits=1) != full


def test_readers_that_one_release_admits_get_ascending_tokens():
    machine, readers = Workplace(), (4, 3, 2)
    written = machine.do(Code.LOCK_SHARED, b"write 1", lease=1).value
    for lease in readers:
        machine.do(Code.LOCK_SHARED, b"read 1", lease=lease, waits=1)
    machine.do(Code.UNLOCK_SHARED, lease=1, revision=written)
    results = [machine.do(Code.LOCK_SHARED, b"read 1", lease=lease) for lease in readers]
    assert {result.status for result in results} == {Status.DONE}
    assert written < results[0].value < results[1].value < results[2].value == machine.revision + 1
