"""Ordering keys, pauses and the kinds of locks: version 11 of the state machine."""

import pytest

from raftkv.client.coordination.queues.queue import job_put
from raftkv.client.keys.transactions import Delete, Put, PutJob, transaction_request
from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import Code, Operation, Status, encode_arguments
from raftkv.common.protocol.queue_keys import (
    FAILED,
    JOBS,
    MAX_ORDERING_KEY_BYTES,
    ORDER,
    PAUSE,
    PAUSED,
    PRIORITY,
    TAKEN,
    Order,
)
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.versions import ORDER_VERSION
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.term_settings import encode_version
from raftkv.server.services.observation.queue_health import health_of
from tests.support.workers import NAME, Workplace, operation


@pytest.fixture
def machine():
    return Workplace(ORDER_VERSION)


def put(machine, id, key=b"anna", delay=0, priority=0, expires=0):
    [result] = machine.run(Operation(*encode_arguments(job_put(NAME, id, b"", delay, priority, expires, key))))
    return result.status


def transact(machine, *operations):
    machine.run(request_operation(RequestKind.TXN, transaction_request((), operations, ())[0]))


def take_all(machine):
    """Take each free job. Returns id -> the arguments by which its worker settles it."""
    held = {}
    while taken := machine.take(lease := 1000 + machine.revision):
        held[taken[0].id] = {"tail": taken[0].id, "lease": lease, "revision": taken[1]}
    return held


def drain(machine):
    """Take all free jobs and acknowledge them, until none is left. Returns the ids of each round."""
    rounds = []
    while held := take_all(machine):
        rounds.append([*held])
        for hold in held.values():
            machine.do(Code.ACK_JOB, **hold)
    return rounds


def elapse(machine, seconds):
    machine.time_ms += 1000 * seconds
    machine.run(Operation(Code.DELETE, b"nothing"), Operation(Code.DELETE, b"nothing"))


@pytest.mark.parametrize("is_restored", [False, True])
def test_jobs_of_a_key_run_one_at_a_time_in_the_order_of_their_puts(machine, is_restored):
    for id, key in (b"z", b"anna"), (b"y", b"anna"), (b"x", b"ben"), (b"w", b""), (b"v", b"anna"), (b"u", b""):
        put(machine, id, key)
    machine = machine.restored() if is_restored else machine
    assert machine.jobs.free(NAME) == 4
    assert drain(machine) == [[b"z", b"x", b"w", b"u"], [b"y"], [b"v"]]
    assert not machine.all_keys()


def test_order_within_a_transaction_is_that_of_its_operations(machine):
    transact(machine, *[PutJob(NAME, id, b"", None, order=Order(b"anna")) for id in "cab"])
    assert drain(machine.restored()) == drain(machine) == [[b"c"], [b"a"], [b"b"]]


def test_priority_chooses_among_the_first_jobs(machine):
    for id, key, priority in (b"1", b"anna", 0), (b"2", b"anna", 9), (b"3", b"ben", 5):
        put(machine, id, key, priority=priority)
    assert drain(machine) == [[b"3", b"1"], [b"2"]]


def test_delayed_and_returned_jobs_hold_up_only_their_key(machine):
    put(machine, b"1", delay=5)
    put(machine, b"2")
    put(machine, b"3", b"ben")
    assert drain(machine) == [[b"3"]]
    elapse(machine, 6)
    machine.do(Code.RETURN_JOB, **take_all(machine)[b"1"], delay=5, counts=1)
    assert not drain(machine)
    assert health_of(machine, NAME, machine.time_ms + 10**6, 1).unserved_ms == 0
    elapse(machine, 6)
    machine.revoke(take_all(machine)[b"1"]["lease"])
    assert drain(machine) == [[b"1"], [b"2"]]


@pytest.mark.parametrize("end", ["cancelled", "deleted", "expired", "expired_at_a_take"])
def test_job_that_ends_unseen_lets_the_next_go_on_and_leaves_no_key(machine, end):
    put(machine, b"1", expires=5)
    put(machine, b"2")
    if end == "cancelled":  # as a client of 1.10.0 does it
        transact(machine, *[Delete(NAME + part + b"1") for part in (JOBS, TAKEN, PRIORITY)])
    elif end == "deleted":
        machine.run(Operation(Code.DELETE, NAME + JOBS + b"1"))
    elif end == "expired":
        elapse(machine, 6)
    else:
        machine.time_ms += 6000
    assert drain(machine) == [[b"2"]]
    assert not machine.all_keys()


@pytest.mark.parametrize("is_forced", [False, True])
def test_retried_job_goes_to_the_end_of_its_key(machine, is_forced):
    transact(machine, Put("other", ""), *[PutJob(NAME, id, b"", None, order=Order(b"anna")) for id in "123"])
    if is_forced:
        transact(machine, Delete(NAME + JOBS + b"1"), Put(NAME + FAILED + b"1", ""))
    else:
        machine.do(Code.RETURN_JOB, **take_all(machine)[b"1"], sets_aside=1)
    machine = machine.restored()
    transact(machine, Put(NAME + JOBS + b"1", ""), Delete(NAME + FAILED + b"1"))
    assert drain(machine) == [[b"2"], [b"3"], [b"1"]]
    assert machine.all_keys() == [b"other"]


def test_failed_jobs_with_the_same_id_keep_their_keys_until_they_are_discarded(machine):
    for key in b"anna", b"ben":
        put(machine, b"1", key)
        machine.do(Code.RETURN_JOB, **take_all(machine)[b"1"], sets_aside=1)
    assert sorted(map(machine.get, machine.all_keys())) == [b"", b"", b"order 0 anna", b"order 0 ben"]
    transact(machine, Delete(prefix=NAME + FAILED))
    assert not machine.all_keys()


def test_pause_stops_takes_but_not_running_jobs_delays_or_expiry(machine):
    machine.put_jobs(b"running")
    held = take_all(machine)
    put(machine, b"delayed", b"", delay=5)
    put(machine, b"expiring", b"", expires=5)
    machine.do(Code.PAUSE_QUEUE, pauses=1)
    assert machine.do(Code.ACK_JOB, **held[b"running"]).status is Status.DONE
    elapse(machine, 6)
    for each in machine, machine.restored():
        assert not each.do(Code.TAKE_ANY_JOB, name=b"other/.jobs/" + NAME, lease=5, turn=1).response
        assert (take_all(each), each.jobs.free(NAME)) == ({}, 0)
        health = health_of(each, NAME, each.time_ms + 10**6, 1)
        assert (health.unserved_ms, health.overdue_ms) == (0, 0)
        each.do(Code.PAUSE_QUEUE)
        assert drain(each) == [[b"delayed"]]


def test_store_above_its_limit_takes_a_bounded_number_of_pauses(machine):
    machine.run(Operation(Code.SET, b"large", bytes(2 << 20)))
    machine.max_state_bytes = 1000
    results = machine.run(*[operation(Code.PAUSE_QUEUE, name=b"%d" % number, pauses=1) for number in range(1025)])
    assert [each.status for each in results] == [Status.DONE] * 1024 + [Status.NO_SPACE]


def test_no_quota_evicts_an_order_or_a_pause(machine):
    put(machine, b"1")
    machine.do(Code.PAUSE_QUEUE, pauses=1)
    machine.do(Code.SET_QUOTA, name=NAME + b"/", max_bytes=1, evicts=1)
    assert len(machine.all_keys()) == 3


@pytest.mark.parametrize("beyond", [0, 1])
def test_limit_of_an_ordering_key(machine, beyond):
    assert put(machine, b"1", bytes(MAX_ORDERING_KEY_BYTES + beyond)) is (Status.MALFORMED if beyond else Status.DONE)


def test_keys_mean_nothing_by_their_names_alone(machine):
    machine.put_jobs(b"1", b"2")
    transact(machine, Put(NAME + PAUSE, "yes"), Put(NAME + ORDER + b"1", "anna"), Put(NAME + ORDER + b"2", "anna"))
    assert drain(machine) == [[b"1", b"2"]]
    assert len(machine.all_keys()) == 3


@pytest.mark.parametrize("is_restored", [False, True])
def test_keys_get_their_meaning_from_the_entry_that_raises_the_version(is_restored):
    machine = Workplace(ORDER_VERSION - 1)
    transact(machine, Put(NAME + PAUSE, PAUSED), *[PutJob(NAME, id, b"", None, order=Order(b"anna")) for id in "1234"])
    held = take_all(machine)
    assert len(held) == 4
    machine.do(Code.ACK_JOB, **held.pop(b"1"))
    assert machine.get(NAME + ORDER + b"1")
    for hold in held.values():
        machine.do(Code.RETURN_JOB, **hold)
    machine = machine.restored() if is_restored else machine
    machine.enter(EntryKind.SETTINGS, encode_version(ORDER_VERSION))
    assert not drain(machine)
    machine.do(Code.PAUSE_QUEUE)
    assert drain(machine) == [[b"2"], [b"3"], [b"4"]]


@pytest.mark.parametrize("claim", [b"write 1", b"read 1", b" 3"])
@pytest.mark.parametrize("version", [ORDER_VERSION - 1, ORDER_VERSION])
def test_name_is_either_a_plain_lock_or_a_shared_one(version, claim):
    machine = Workplace(version)
    is_refused = version == ORDER_VERSION
    machine.do(Code.LOCK, lease=1)
    result = machine.do(Code.LOCK_SHARED, claim, lease=2, waits=1)
    assert (result.status, result.value) == (Status.FAILED, errors.NAME_OF_PLAIN_LOCK.number) or not is_refused
    assert (2 in machine.leases) != is_refused
    machine.revoke(1)
    assert machine.do(Code.LOCK_SHARED, claim, lease=2).status is Status.DONE
    result = machine.do(Code.LOCK, lease=3, waits=1)
    assert result.status is (Status.FAILED if is_refused else Status.DONE)
    machine.revoke(2)
    assert machine.do(Code.LOCK, lease=3).status is Status.DONE


@pytest.mark.parametrize(("first", "second"), [(b"write 1", b" 3"), (b"read 1", b" 3"), (b" 3", b"read 1")])
@pytest.mark.parametrize("version", [ORDER_VERSION - 1, ORDER_VERSION])
def test_name_is_either_a_semaphore_or_a_read_write_lock(version, first, second):
    machine = Workplace(version)
    machine.do(Code.LOCK_SHARED, first, lease=1)
    result = machine.do(Code.LOCK_SHARED, second, lease=2)
    if version == ORDER_VERSION:
        assert (result.status, result.value) == (Status.FAILED, errors.NAME_OF_OTHER_SHARED_LOCK.number)
        machine.revoke(1)
        result = machine.do(Code.LOCK_SHARED, second, lease=2)
    assert result.status is Status.DONE


def test_plain_lock_named_like_the_waiters_of_a_shared_one_is_no_obstacle(machine):
    machine.do(Code.LOCK, name=NAME + b"/queue", lease=1)
    assert machine.do(Code.LOCK, lease=2).status is Status.DONE
