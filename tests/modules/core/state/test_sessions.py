"""A retry in a session is never applied twice (dissertation, 6.3).

"the state machine tracks the latest serial number processed for the session ... along with the associated response ...
if it receives a command whose serial number has already been executed, it responds immediately without re-executing the
request." Here a session keeps the result of every number that is still pending, not only of the latest.
"""

from dataclasses import replace

import pytest

from raftkv.common.protocol.operations import Batch, Code, Operation, Status, encode_batch
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.machine import StateMachine
from tests.support.long_tests import slow_test
from tests.support.state_driver import (
    CLOSE,
    DONE,
    MALFORMED,
    NOT_DONE,
    OPEN,
    SEQUENCE_STALE,
    SESSION_UNKNOWN,
    SETTINGS,
    TOO_MANY_UNANSWERED,
    Driver,
    delete,
    set_,
    set_if_absent,
)


@pytest.fixture
def driver():
    """`max_unanswered` is 4."""
    return Driver()


# ---- retries ---------------------------------------------------------------------------------------------------------


def test_retry_gets_the_first_result_and_changes_nothing(driver):
    session = driver.open_session()
    operations = set_if_absent(b"k", b"1", sequence=1), set_if_absent(b"k", b"2", sequence=2)
    assert driver.batch(*operations, session=session) == [DONE, NOT_DONE]
    driver.change_leader()
    assert driver.batch(*operations, session=session) == [DONE, NOT_DONE]
    assert driver.machine.revision == 1


def test_operation_without_a_session_is_applied_each_time(driver):
    for _ in range(2):
        driver.batch(set_(b"k", b"1", sequence=1))
    assert driver.machine.revision == 2


def test_retry_within_one_batch_is_not_applied_again(driver):
    session = driver.open_session()
    results = driver.batch(delete(b"k", 1), set_(b"k", b"1", 2), delete(b"k", 1), session=session)
    assert results == [NOT_DONE, DONE, NOT_DONE]
    assert driver.machine.get(b"k") == b"1"


@pytest.mark.parametrize("numbers", [(1, 2, 2, 4), (1, 3, 3), (2, 2, 1, 4)])
def test_repeated_number_in_a_batch_is_applied_once(driver, numbers):
    session = driver.open_session()
    assert driver.batch(*(set_(b"k", b"", number) for number in numbers), session=session) == [DONE] * len(numbers)
    assert driver.machine.revision == len(set(numbers))


def test_batch_that_is_partly_a_retry_is_applied_for_the_rest(driver):
    session = driver.open_session()
    lock = [set_if_absent(b"lock", b"", number) for number in (1, 2, 3)]
    assert driver.batch(*lock[:2], session=session) == [DONE, NOT_DONE]
    assert driver.batch(delete(b"lock")) == [DONE]
    assert driver.batch(*lock, session=session) == [DONE, NOT_DONE, DONE]


def test_number_that_was_skipped_can_be_applied_later(driver):
    session = driver.open_session()
    for number in (1, 3, 4):
        assert driver.batch(set_(b"k", b"", number), session=session) == [DONE]
    again = [set_(b"k", b"again", number) for number in (1, 3, 4)]
    assert driver.batch(*again, session=session) == [DONE] * 3
    assert driver.machine.get(b"k") == b""
    assert driver.batch(set_(b"k", b"new", 2), session=session) == [DONE]
    assert driver.machine.get(b"k") == b"new"


def test_sessions_do_not_share_sequence_numbers(driver):
    for value in (b"1", b"2"):
        assert driver.batch(set_(b"k", value, sequence=1), session=driver.open_session()) == [DONE]
    assert driver.machine.get(b"k") == b"2"


# ---- what the client has received ------------------------------------------------------------------------------------


def test_number_below_the_lowest_pending_is_stale(driver):
    session = driver.open_session()
    driver.batch(set_(b"k", b"1", sequence=1), session=session)
    results = driver.batch(set_(b"k", b"2", 1), set_(b"l", b"2", 2), session=session, lowest_pending=2)
    assert results == [SEQUENCE_STALE, DONE]
    assert driver.machine.get(b"k") == b"1"


def test_lowest_pending_number_never_decreases(driver):
    session = driver.open_session()
    driver.batch(session=session, lowest_pending=5)
    assert driver.batch(set_(b"k", b"1", 4), session=session, lowest_pending=1) == [SEQUENCE_STALE]
    assert driver.batch(set_(b"k", b"1", 5), session=session, lowest_pending=1) == [DONE]


def test_number_zero_is_refused_in_a_session(driver):
    assert driver.batch(set_(b"k", b"1", sequence=0), session=driver.open_session()) == [SEQUENCE_STALE]
    assert len(driver.machine) == 0


def test_jump_of_the_lowest_pending_number_takes_no_time(driver):
    session = driver.open_session()
    driver.batch(set_(b"k", b"1", sequence=1), session=session)
    driver.batch(session=session, lowest_pending=2**64 - 1)
    assert driver.batch(set_(b"k", b"2", 2**64 - 1), session=session) == [DONE]


def test_session_with_too_many_results_accepts_only_retries(driver):
    session = driver.open_session()
    operations = [set_(b"%d" % i, b"", sequence=i) for i in range(1, 6)]
    for _ in range(2):
        assert driver.batch(*operations, session=session) == [DONE] * 4 + [TOO_MANY_UNANSWERED]
        assert driver.machine.get(b"5") is None
    assert driver.batch(operations[4], session=session, lowest_pending=2) == [DONE], "there is capacity again"


def test_consecutive_results_take_constant_memory(driver):
    driver.change_leader(max_unanswered=1000)
    session = driver.open_session()
    for first in range(1, 1000, 100):
        driver.batch(*(set_(b"k", b"", number) for number in range(first, first + 100)), session=session)
    kept = driver.machine._sessions[session]
    assert (kept.results, kept.done) == ({}, range(1, 1001))
    driver.batch(set_(b"k", b"", 1001), session=session, lowest_pending=901)
    assert kept.done == range(901, 1002)


# ---- opening and ending ----------------------------------------------------------------------------------------------


def test_ids_are_unique_and_never_zero():
    driver = Driver(replace(SETTINGS, max_sessions=100))
    results = driver.batch(OPEN, OPEN, OPEN) + driver.batch(OPEN, OPEN)
    assert {result.status for result in results} == {Status.DONE}
    assert len({result.value for result in results} - {0}) == 5


@slow_test
def test_batch_cannot_open_more_sessions_than_it_has_ids():
    driver = Driver(replace(SETTINGS, max_sessions=1))
    results = driver.batch(*[OPEN] * 65_537)
    assert results[-1] == MALFORMED
    assert len({result.value for result in results[:-1]}) == 65_536
    assert results[-2].value < driver.open_session()


def test_id_fits_into_64_bits_up_to_the_largest_index():
    machine = StateMachine()
    machine.applied_index = 2**48 - 2
    [result] = machine.apply(Entry(2**48 - 1, 1, EntryKind.BATCH, encode_batch(Batch([OPEN]))))
    assert result.value < 2**64


def test_unknown_session_applies_nothing(driver):
    assert driver.batch(set_(b"k", b"1", 1), OPEN, CLOSE, session=12345) == [SESSION_UNKNOWN] * 3
    assert len(driver.machine) == 0


def test_closed_session_is_unknown_from_then_on(driver):
    session = driver.open_session()
    results = driver.batch(set_(b"k", b"1", 1), CLOSE._replace(sequence=2), set_(b"k", b"2", 3), CLOSE, session=session)
    assert results == [DONE, DONE, SESSION_UNKNOWN, SESSION_UNKNOWN]
    assert driver.batch(set_(b"k", b"1", 1), session=session) == [SESSION_UNKNOWN]
    assert driver.machine.get(b"k") == b"1"


def test_session_is_opened_outside_of_sessions_and_closed_inside(driver):
    opening = Operation(Code.OPEN_SESSION, sequence=1)
    assert driver.batch(opening, set_(b"k", b"1", 2), session=driver.open_session()) == [MALFORMED, DONE]
    assert driver.batch(CLOSE, set_(b"k", b"2")) == [MALFORMED, DONE]


def test_session_expires_after_its_timeout_without_a_batch(driver):
    session = driver.open_session()
    for _ in range(3):
        driver.time_ms += SETTINGS.session_timeout_ms
        assert driver.batch(session=session) == [], "an empty batch keeps the session"
    assert driver.batch(set_(b"k", b"1", 1), session=session) == [DONE]
    driver.time_ms += SETTINGS.session_timeout_ms + 1
    assert driver.batch(set_(b"k", b"1", 1), session=session) == [SESSION_UNKNOWN], "not applied as if it were new"
    assert driver.machine.revision == 1


def test_least_recently_used_session_is_evicted(driver):
    first, second, third = (driver.open_session() for _ in range(3))
    driver.batch(session=first)
    fourth = driver.open_session()
    alive = [s for s in (first, second, third, fourth) if driver.batch(set_(b"k", b"", 1), session=s) == [DONE]]
    assert alive == [first, third, fourth]


def test_lower_limits_of_a_new_leader_end_sessions_at_once(driver):
    first, second = driver.open_session(), driver.open_session()
    driver.change_leader(max_sessions=1)
    assert driver.batch(set_(b"k", b"", 1), session=first) == [SESSION_UNKNOWN]
    driver.time_ms += 10
    driver.change_leader(session_timeout_ms=9)
    assert driver.batch(set_(b"k", b"", 1), session=second) == [SESSION_UNKNOWN]


def test_no_session_is_kept_before_the_first_settings():
    driver = Driver(settings=None)
    assert driver.batch(set_(b"k", b"", 1), session=driver.open_session()) == [SESSION_UNKNOWN]
