"""How the state machine applies a log, and how its state is frozen and hashed."""

import itertools
import os
import random
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.common.protocol.operations import Batch, Code, Result, Status, encode_batch
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.copy_on_write_dict import SLOT_SHIFT, CopyOnWriteDict, ShardedDict
from raftkv.core.state.hooks import Hooks
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.sessions import SessionRecord
from raftkv.core.state.snapshot_format import decode, encode
from raftkv.core.state.term_settings import encode_settings
from tests.modules.core.state.model import Model
from tests.modules.core.state.random_logs import log_of_writers, random_log
from tests.support.compiled import plain_only
from tests.support.long_tests import LONG, slow_test, slow_variants
from tests.support.machines import digest_of, record_of
from tests.support.snapshots import BytesSource
from tests.support.state_driver import (
    CLOSE,
    DONE,
    MALFORMED,
    OPEN,
    SETTINGS,
    Driver,
    delete,
    replayed,
    set_,
)

LOGS = [random_log, log_of_writers]
SEEDS = range(30 if LONG else 5)


@pytest.fixture
def driver():
    return Driver()


# ---- against the model -----------------------------------------------------------------------------------------------


def disturbed(machine, rng):
    """Freeze, thaw or merge the machine, or replace it by one that is restored from its snapshot. No result may depend
    on this."""
    if not machine.can_freeze:
        match rng.randrange(4):
            case 0:
                machine.thaw()
            case 1 | 2:
                machine.merge(rng.randrange(3))
    elif rng.random() < 0.2:
        machine.freeze()
    elif rng.random() < 0.05:
        return restored(machine.freeze())
    return machine


def restored(state):
    machine = StateMachine()
    machine.restore(decode(BytesSource(b"".join(encode(state, b""))))[1])
    return machine


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("make_log", LOGS)
@slow_variants
def test_machine_agrees_with_the_model_after_every_entry(make_log, seed):
    rng = random.Random(seed)
    machine, undisturbed, model = StateMachine(), StateMachine(), Model()
    for entry in make_log(seed, entries=300):
        machine = disturbed(machine, rng)
        assert machine.apply(entry) == undisturbed.apply(entry) == model.apply(entry), entry
        assert digest_of(machine) == digest_of(undisturbed), entry
        assert {key: record_of(machine, key) for key in machine.all_keys()} == model.keys, entry
        assert (machine.revision, machine.state_bytes) == (model.revision, model.state_bytes()), entry
        assert list(machine._sessions) == sorted(model.sessions, key=lambda s: model.sessions[s].last_use), entry


def test_random_logs_cover_every_status_and_both_paths_of_a_batch(monkeypatch):
    """Otherwise the test above would prove less than it seems to."""
    seen = Counter()
    keep = SessionRecord.keep

    def count(session, numbers, results):
        seen["at once"] += 1
        seen["at once, not all done"] += len({result.status for result in results}) > 1
        seen["at once, no space"] += Result(Status.NO_SPACE) in results
        seen["after the last numbers"] += bool(session.done) and session.done.stop == numbers.start
        seen["after a gap"] += bool(session.done) and session.done.stop < numbers.start
        seen["besides other results"] += bool(session.results)
        keep(session, numbers, results)

    monkeypatch.setattr(SessionRecord, "keep", count)
    for seed in range(5):
        rng, machine = random.Random(seed), StateMachine()
        for entry in log_of_writers(seed, entries=300):
            machine = disturbed(machine, rng)
            before = seen["at once"]
            for result in machine.apply(entry):
                seen[result.status] += 1
                seen["one by one", result.status] += seen["at once"] == before
            seen["frozen"] += machine._records._is_frozen and seen["at once"] > before
            seen["thawing"] += not machine._records._is_frozen and not machine.can_freeze and seen["at once"] > before
    expected = {*Status} - {Status.FAILED} | {
        "at once",
        "at once, not all done",
        "at once, no space",
        "after the last numbers",
    }
    expected |= {"after a gap", "besides other results", "frozen", "thawing", ("one by one", Status.DONE)}
    assert expected <= {what for what, times in seen.items() if times >= 5}


# ---- the log ---------------------------------------------------------------------------------------------------------


def test_entry_out_of_order_is_an_assertion_error(driver):
    entry = driver.log[-1]
    for index in (entry.index, entry.index + 2):
        with pytest.raises(AssertionError):
            driver.machine.apply(replace(entry, index=index))
    with pytest.raises(AssertionError):
        driver.machine.apply(replace(entry, index=entry.index + 1, term=0))


def test_applied_position_is_that_of_the_last_entry(driver):
    driver.change_leader()
    driver.text("GARBAGE")
    assert (driver.machine.applied_index, driver.machine.applied_term) == (3, 2)


def test_applied_index_changes_after_the_keys(driver):
    """A thread that reads without the lock relies on it."""
    before = driver.machine.applied_index
    seen_during_writes = []

    class Part(dict):
        def __setitem__(self, key, value):
            seen_during_writes.append(driver.machine.applied_index)
            super().__setitem__(key, value)

    records = ShardedDict()
    for parts in (records.slots, records.parts):
        parts[:] = [Part()] * len(parts)
    driver.machine._records = CopyOnWriteDict(records)
    driver.batch(set_(b"a", b"1"), set_(b"b", b"1"))
    assert seen_during_writes == [before, before]
    assert driver.machine.applied_index == before + 1


def test_observer_gets_the_results_of_its_own_session_only():
    reports = []
    observer = SimpleNamespace(session=0, applied=lambda *report: reports.append(report))
    driver = Driver(hooks=Hooks(session_observer=lambda: observer))
    observer.session, other = driver.open_session(), driver.open_session()
    for session in (observer.session, other):
        driver.batch(set_(b"a", b"1", 1), session=session)
    assert reports == [(observer.session, [(1, DONE)])]


def test_first_cluster_id_is_kept():
    driver = Driver(settings=None)
    driver.apply(EntryKind.NO_OP, b"")
    assert driver.machine.cluster_id == b""
    driver.no_op(replace(SETTINGS, cluster_id=b"1" * 16))
    driver.no_op(replace(SETTINGS, cluster_id=b"2" * 16))
    assert driver.machine.cluster_id == b"1" * 16


@pytest.mark.parametrize("payload", [b"", b"garbage", b"\x02" + encode_settings(SETTINGS)[1:-1]])
def test_no_op_without_valid_settings_changes_none(driver, payload):
    session = driver.open_session()
    assert driver.apply(EntryKind.NO_OP, payload) == []
    assert driver.batch(set_(b"k", b"1", sequence=1), session=session) == [DONE]


def test_log_time_never_decreases(driver):
    driver.time_ms = 5000
    session = driver.open_session()
    driver.time_ms = 0
    driver.text("SET k v")
    driver.time_ms = 5000 + SETTINGS.session_timeout_ms
    assert driver.batch(session=session) == []
    driver.time_ms = 0
    assert driver.batch(set_(b"k", b"1", sequence=1), session=session) == [DONE]


@pytest.mark.parametrize("kind", [EntryKind.BATCH, EntryKind.TEXT])
@pytest.mark.parametrize("garbage", [b"", b"\xff" * 100, b"\x01" * 100, b"SET", b"SET k \xff"])
def test_invalid_entry_has_an_error_as_its_result_and_changes_nothing(driver, kind, garbage):
    driver.batch(set_(b"k", b"1"))
    assert driver.apply(kind, garbage) == [MALFORMED]
    assert driver.machine.revision == 1
    assert driver.batch(set_(b"k", b"2")) == [DONE]


@pytest.mark.parametrize("kind", EntryKind)
@slow_variants
def test_no_payload_makes_apply_fail(driver, kind):
    rng = random.Random(kind)
    sample = encode_batch(Batch([set_(b"key", b"value", 1), OPEN, CLOSE], session=driver.open_session()))
    for _ in range(500):
        payload = bytearray(rng.choice([sample, b"SET key value", encode_settings(SETTINGS), rng.randbytes(60)]))
        for _ in range(rng.randrange(8)):
            payload[rng.randrange(len(payload))] = rng.randrange(256)
        results = driver.apply(kind, bytes(payload[: rng.randrange(1, 2 * len(payload))]))
        assert all(isinstance(result, Result) for result in results)
        assert driver.machine.applied_index == len(driver.log)


# ---- freezing --------------------------------------------------------------------------------------------------------


class NotIterable(ShardedDict):
    def _fail(self, *_):
        raise AssertionError("iterates over all records")

    __iter__ = keys = values = items = copy = _fail


@plain_only
def test_freeze_and_thaw_do_not_iterate_over_all_records(driver):
    """With a million records that would block the node for 50 ms."""
    driver.batch(*(set_(b"key-%d" % n, b"old") for n in range(1000)))
    driver.machine._records = CopyOnWriteDict(NotIterable(driver.machine.copy_records().items()))
    driver.machine.freeze()
    driver.batch(set_(b"key-1", b"new"), delete(b"key-2"), set_(b"another", b"new"))
    assert driver.machine.get(b"key-1") == b"new"
    assert driver.machine.get(b"key-2") is None
    assert len(driver.machine) == 1000
    driver.machine.thaw()
    driver.machine.merge(100)
    assert driver.machine.can_freeze
    assert driver.machine.get(b"key-1") == b"new"
    assert driver.machine.get(b"key-2") is None


def test_frozen_state_does_not_change(driver):
    session = driver.open_session()
    driver.batch(set_(b"a", b"1", 1), session=session)
    frozen, digest = driver.machine.freeze(), digest_of(driver.machine)
    driver.batch(set_(b"a", b"2", 2), delete(b"b", 3), session=session)
    driver.batch(set_(b"b", b"2"))
    driver.time_ms = 5000
    driver.change_leader(max_sessions=7)
    assert digest_of(restored(frozen)) == digest


def test_next_freeze_needs_all_writes_merged(driver):
    driver.machine.freeze()
    with pytest.raises(AssertionError):
        driver.machine.freeze()
    driver.batch(set_(b"a", b"1"))
    driver.machine.thaw()
    assert not driver.machine.can_freeze
    with pytest.raises(AssertionError):
        driver.machine.freeze()
    driver.machine.merge(1)
    assert driver.machine.can_freeze


def test_write_during_a_merge_is_kept():
    """Whether the key has been merged already, is still to be merged, or is new."""
    keys = keys_of_one_part(10)
    for merged in range(8):
        driver = Driver()
        driver.batch(*(set_(key, b"1") for key in keys[:6]))
        driver.machine.freeze()
        driver.batch(*(set_(key, b"2") for key in keys[:8]), delete(keys[1]))
        driver.machine.thaw()
        driver.machine.merge(merged)
        driver.batch(*(set_(key, b"3") for key in keys[::3]), *(delete(key) for key in keys[2::3]), set_(keys[1], b"3"))
        assert digest_of(driver.machine) == digest_of(replayed(driver.log))
        driver.machine.merge(100)
        assert driver.machine.can_freeze
        assert digest_of(driver.machine) == digest_of(replayed(driver.log))


def keys_of_one_part(count):
    """Keys that `ShardedDict` has in the same dict."""
    keys = (key for n in itertools.count() if hash(key := b"%d" % n) >> SLOT_SHIFT == 0)
    return list(itertools.islice(keys, count))


# ---- the digest ------------------------------------------------------------------------------------------------------


def _two_sessions(driver, *used):
    """Open two sessions and use them in this order, so that only the order differs."""
    sessions = [result.value for result in driver.batch(OPEN, OPEN)]
    for i in used:
        driver.batch(session=sessions[i])


def _a_millisecond_later(driver):
    driver.time_ms += 1
    driver.batch()


DIFFERENT = {
    "a value": (lambda d: d.batch(set_(b"k", b"1")), lambda d: d.batch(set_(b"k", b"2"))),
    "a key": (lambda d: d.batch(set_(b"k", b"1")), lambda d: d.batch(set_(b"l", b"1"))),
    "the border of key and value": (lambda d: d.batch(set_(b"kv", b"")), lambda d: d.batch(set_(b"k", b"v"))),
    "a missing key and an empty value": (lambda d: d.batch(), lambda d: d.batch(set_(b"k", b""))),
    "a version": (
        lambda d: d.batch(set_(b"k", b"1"), set_(b"k", b"1")),
        lambda d: d.batch(set_(b"k", b"1"), delete(b"k"), set_(b"k", b"1")),
    ),
    "the revision": (lambda d: d.batch(), lambda d: d.batch(set_(b"k", b"1"), delete(b"k"))),
    "the index": (lambda d: None, lambda d: d.batch()),
    "the term": (lambda d: d.batch(), lambda d: d.change_leader()),
    "the log time": (lambda d: d.batch(), _a_millisecond_later),
    "a session": (lambda d: d.batch(), lambda d: d.open_session()),
    "a session's id": (lambda d: d.batch(OPEN, delete(b"k")), lambda d: d.batch(delete(b"k"), OPEN)),
    "the order of the sessions": (lambda d: _two_sessions(d, 0, 1), lambda d: _two_sessions(d, 1, 0)),
    "a sequence number": (
        lambda d: d.batch(delete(b"k", 1), session=d.open_session()),
        lambda d: d.batch(delete(b"k", 2), session=d.open_session()),
    ),
    "a result": (
        lambda d: d.batch(delete(b"k", 1), session=d.open_session()),
        lambda d: d.batch(CLOSE._replace(code=Code.OPEN_SESSION, sequence=1), session=d.open_session()),
    ),
    "the lowest pending number": (
        lambda d: d.batch(session=d.open_session()),
        lambda d: d.batch(session=d.open_session(), lowest_pending=2),
    ),
    **{
        limit: (lambda d: d.change_leader(), lambda d, limit=limit: d.change_leader(**{limit: 99}))
        for limit in ("max_sessions", "session_timeout_ms", "max_unanswered")
    },
}


@pytest.mark.parametrize("difference", DIFFERENT)
def test_different_states_have_different_digests(difference):
    digests = set()
    for change in DIFFERENT[difference]:
        driver = Driver()
        change(driver)
        digests.add(digest_of(driver.machine))
    assert len(digests) == 2


def test_different_clusters_have_different_digests(driver):
    assert digest_of(driver.machine) != digest_of(Driver(replace(SETTINGS, cluster_id=b"d" * 16)).machine)


@slow_test
def test_digest_is_the_same_in_every_process():
    """Python's hashes of bytes differ between processes."""
    program = (
        "from tests.modules.core.state.test_machine import *; print(digest_of(replayed(random_log(1, 400))).hex())"
    )
    root = Path(__file__).parents[4]
    environment = {**os.environ, "PYTHONHASHSEED": "1", "PYTHONPATH": str(root)}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, check=True, text=True)
    assert done.stdout.strip() == digest_of(replayed(random_log(1, 400))).hex()
