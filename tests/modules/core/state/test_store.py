"""What each operation does to the keys, and the limit on their size."""

import itertools
import threading

import pytest

from raftkv.common.protocol.operations import Code
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.operations import execute_batch
from raftkv.core.state.record import KEY_OVERHEAD_BYTES, lease_of
from raftkv.core.state.store import Store
from raftkv.server.services.requests.key_lists import keys_with_prefix
from tests.support.machines import Record, record_of
from tests.support.state_driver import (
    DONE,
    NO_SPACE,
    NOT_DONE,
    OPEN,
    Driver,
    compare_and_set,
    delete,
    set_,
    set_if_absent,
)


@pytest.fixture
def driver():
    return Driver()


# ---- operations ------------------------------------------------------------------------------------------------------


def test_set_writes_and_overwrites(driver):
    assert driver.batch(set_(b"k", b"1"), set_(b"k", b"2"), set_(b"empty", b"")) == [DONE, DONE, DONE]
    assert driver.machine.get(b"k") == b"2"
    assert driver.machine.get(b"empty") == b""
    assert driver.machine.get(b"missing") is None


@pytest.mark.parametrize("lease", [0, 7])
def test_batch_has_the_outcome_of_puts_and_deletes(lease):
    def outcome(store):
        counts = len(store), store.revision, store.state_bytes, store.activity.puts, store.activity.deletes
        indexes = store.leases[7].keys, store.tickets.of(b"lock"), store.index.changed
        return counts, indexes, store.find(key), store.history.size, [*store.history.changes(0)]

    key = b"lock/7"
    for codes in itertools.product([Code.SET, Code.INCREMENT, Code.DELETE], repeat=3):
        batched, single = Store(), Store()
        for store in batched, single:
            store.grant(7, 60)
            store.put(key, b"1", lease, 1)
            store.revision = 1
        operations = [(code, key, b"99", b"", 0) for code in codes]
        execute_batch(batched, bytes(codes), operations)
        for code in codes:
            old, revision = single.find(key), single.revision + 1
            if code is Code.INCREMENT and old:
                single.put(key, b"%d" % (int(single.get(key)) + 99), lease_of(old), revision)
            elif code is not Code.DELETE:
                single.put(key, b"99", 0, revision)
            elif old:
                single.delete(key, old, revision)
            single.revision = single.history.last_revision
        assert outcome(batched) == outcome(single), codes


def test_delete_reports_whether_the_key_existed(driver):
    assert driver.batch(set_(b"k", b"1"), delete(b"k"), delete(b"k")) == [DONE, DONE, NOT_DONE]
    assert driver.machine.get(b"k") is None


def test_set_if_absent_never_overwrites(driver):
    assert driver.batch(set_if_absent(b"k", b"1"), set_if_absent(b"k", b"2")) == [DONE, NOT_DONE]
    assert driver.machine.get(b"k") == b"1"


def test_compare_and_set_overwrites_only_the_expected_value(driver):
    missing = driver.batch(compare_and_set(b"k", b"", b"1"))
    assert missing == [NOT_DONE], "a missing key does not equal an empty value"
    assert driver.batch(set_(b"k", b"1"), compare_and_set(b"k", b"0", b"2")) == [DONE, NOT_DONE]
    assert driver.machine.get(b"k") == b"1"
    assert driver.batch(compare_and_set(b"k", b"1", b"2")) == [DONE]
    assert driver.machine.get(b"k") == b"2"


def test_text_commands_do_the_same(driver):
    assert driver.text("SET k it's fine") == [DONE]
    assert driver.machine.get(b"k") == b"it's fine"
    assert driver.text("CAS k other x") == [NOT_DONE]
    assert driver.text("SETNX k x") == [NOT_DONE]
    assert driver.text("DEL k") == [DONE]
    assert driver.machine.get(b"k") is None


def test_keys_are_listed_by_prefix_in_order(driver):
    driver.batch(*(set_(key, b"") for key in (b"b", b"ab", b"\xff", b"a", b"")))
    assert keys_with_prefix(driver.machine.all_keys(), b"") == [b"", b"a", b"ab", b"b", b"\xff"]
    assert keys_with_prefix(driver.machine.all_keys(), b"a") == [b"a", b"ab"]
    assert len(driver.machine) == 5


def test_only_changes_of_keys_increase_the_revision(driver):
    machine = driver.machine
    driver.batch(set_(b"a", b"1"), set_(b"b", b"1"), set_(b"a", b"1"))
    assert machine.revision == 3
    assert record_of(machine, b"a") == Record(b"1", create_revision=1, mod_revision=3, version=2)
    assert record_of(machine, b"b") == Record(b"1", create_revision=2, mod_revision=2, version=1)
    driver.batch(delete(b"x"), set_if_absent(b"a", b"2"), compare_and_set(b"a", b"2", b"3"), OPEN)
    driver.text("GARBAGE")
    driver.change_leader()
    assert machine.revision == 3
    driver.batch(delete(b"a"), set_if_absent(b"a", b"2"), compare_and_set(b"a", b"2", b"3"))
    assert machine.revision == 6
    assert record_of(machine, b"a") == Record(b"3", create_revision=5, mod_revision=6, version=2)
    assert record_of(machine, b"x") is None


def test_another_thread_reads_whole_values_during_writes(driver):
    values = [bytes([i]) * 1000 for i in range(8)]
    driver.batch(set_(b"k", values[0]))
    seen = []
    stop = threading.Event()

    def read():
        while not stop.is_set():
            seen.append(driver.machine.get(b"k"))

    reader = threading.Thread(target=read)
    reader.start()
    for _ in range(50):
        driver.batch(*(set_(b"k", value) for value in values), *(set_(b"%d" % i, b"") for i in range(20)))
    stop.set()
    reader.join()
    assert seen
    assert set(seen) <= set(values)


# ---- the limit on the size -------------------------------------------------------------------------------------------

BUDGET_FOR_TWO = 2 * (KEY_OVERHEAD_BYTES + 2)
"""Keys of one byte with values of one byte."""


@pytest.fixture
def full(driver):
    """There is no space for another byte."""
    driver.change_leader(max_state_bytes=BUDGET_FOR_TWO)
    assert driver.batch(set_(b"a", b"1"), set_(b"b", b"1")) == [DONE, DONE]
    assert driver.machine.state_bytes == BUDGET_FOR_TWO
    return driver


@pytest.mark.parametrize(
    "operation", [set_(b"c", b""), set_if_absent(b"c", b""), set_(b"a", b"22"), compare_and_set(b"a", b"1", b"22")]
)
def test_write_beyond_the_limit_fails_and_changes_nothing(full, operation):
    before = record_of(full.machine, b"a"), full.machine.revision, full.machine.state_bytes
    assert full.batch(operation) == [NO_SPACE]
    assert (record_of(full.machine, b"a"), full.machine.revision, full.machine.state_bytes) == before
    assert full.machine.get(b"c") is None


@pytest.mark.parametrize(
    ("operation", "result"),
    [
        (set_(b"a", b"2"), DONE),
        (set_(b"a", b""), DONE),
        (set_if_absent(b"a", b"222"), NOT_DONE),
        (compare_and_set(b"a", b"1", b"2"), DONE),
        (compare_and_set(b"a", b"0", b"222"), NOT_DONE),
        (compare_and_set(b"c", b"0", b"222"), NOT_DONE),
        (delete(b"a"), DONE),
        (delete(b"c"), NOT_DONE),
    ],
)
def test_operation_that_needs_no_more_space_succeeds_at_the_limit(full, operation, result):
    assert full.batch(operation) == [result]


def test_deletion_makes_space(full):
    results = full.batch(set_(b"c", b"1"), delete(b"a"), set_(b"c", b"1"), set_(b"d", b""))
    assert results == [NO_SPACE, DONE, DONE, NO_SPACE]
    assert sorted(full.machine.all_keys()) == [b"b", b"c"]


def test_new_key_may_use_the_last_byte(full):
    full.change_leader(max_state_bytes=BUDGET_FOR_TWO + KEY_OVERHEAD_BYTES + 1)
    assert full.batch(set_(b"c", b"1"), set_(b"c", b"")) == [NO_SPACE, DONE]


def test_lowered_limit_refuses_only_growth(full):
    full.change_leader(max_state_bytes=10)
    results = full.batch(set_(b"a", b"2"), set_(b"a", b"22"), set_(b"a", b""), set_(b"a", b"2"))
    assert results == [DONE, NO_SPACE, DONE, NO_SPACE]
    full.change_leader(max_state_bytes=0)
    assert full.batch(set_(b"c", b"3" * 100)) == [DONE], "0 is no limit"


def test_retry_of_a_refused_write_is_refused_even_if_there_is_space(full):
    """The client was told that the write was not applied, and that must stay true."""
    session = full.open_session()
    write = set_(b"c", b"1", sequence=1)
    assert full.batch(write, session=session) == [NO_SPACE]
    full.batch(delete(b"a"))
    assert full.batch(write, set_(b"c", b"2", sequence=2), session=session) == [NO_SPACE, DONE]
    assert full.machine.get(b"c") == b"2"


def test_text_commands_obey_the_limit(full):
    assert full.text("SET c 1") == [NO_SPACE]
    assert full.text("DEL a") == [DONE]


def test_restored_state_has_the_size_and_the_limit_of_the_original(full):
    frozen = full.machine.freeze()
    assert full.batch(delete(b"a"), set_(b"b", b""), set_(b"cc", b"")) == [DONE, DONE, DONE]
    assert full.machine.state_bytes == 2 * KEY_OVERHEAD_BYTES + 3
    restored = StateMachine()
    restored.restore(frozen)
    assert restored.state_bytes == restored.max_state_bytes == BUDGET_FOR_TWO


def test_space_can_be_checked_without_a_write(full):
    machine = full.machine
    assert not machine.has_space_for(set_(b"c", b""))
    assert not machine.has_space_for(set_(b"a", b"22"))
    assert not machine.has_space_for(set_if_absent(b"c", b""))
    assert machine.has_space_for(set_(b"a", b"2"))
    assert machine.has_space_for(set_if_absent(b"a", b"222"))
    assert machine.has_space_for(delete(b"a"))
    assert machine.has_space_for(compare_and_set(b"a", b"1", b"222")), "the comparison may fail"
