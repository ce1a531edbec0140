"""Inputs that lie exactly on a limit of a released rule, and just beyond it.

A `<` that becomes a `<=` makes members diverge, and other inputs do not show it. The limits are written as numbers, so
that the inputs do not follow a changed constant.
"""

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import DONE, Code, Result, Status
from raftkv.common.protocol.queue_keys import JOBS, TAKEN
from raftkv.common.protocol.requests import ENDS_WITH_KEYS, RequestKind, request_operation
from raftkv.common.protocol.revisions import to_etcd
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.deadlines.clock import ClockEntry
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.core.state.test_quotas import quota, sized, transaction
from tests.support.workers import Workplace

MIB = 1 << 20
LONGEST_TTL_S = 9_000_000_000
WALL_MS = 10**12

on_and_beyond = pytest.mark.parametrize("beyond", [0, 1], ids=["on", "beyond"])


def failure(error):
    return Result(Status.FAILED, error.number)


# ---- arguments -------------------------------------------------------------------------------------------------------


@on_and_beyond
@pytest.mark.parametrize("code", [Code.SET_WITH_TTL, Code.SET_IF_ABSENT_WITH_TTL])
def test_longest_ttl(code, beyond):
    result = Workplace(10).do(code, ttl=LONGEST_TTL_S + beyond)
    assert result == (failure(errors.LEASE_TTL_TOO_LARGE) if beyond else DONE)


def test_lease_with_the_longest_ttl_becomes_the_deadline_of_its_only_key():
    machine = Workplace(10)
    machine.enter(EntryKind.RENEWALS, b"")
    grant = request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=LONGEST_TTL_S))
    machine.run(grant._replace(expected=ENDS_WITH_KEYS))
    machine.write(b"key", lease=7)
    assert machine.has_deadline(machine.find(b"key"))


@on_and_beyond
@pytest.mark.parametrize("sign", [1, -1])
def test_highest_and_lowest_priority(sign, beyond):
    result = Workplace(10).do(Code.PUT_JOB_WITH_OPTIONS, tail=b"id", priority=sign * (255 + beyond))
    assert result.status is (Status.MALFORMED if beyond else Status.DONE)


@on_and_beyond
@pytest.mark.parametrize(("limit", "sign"), [(2**63 - 1, 1), (-(2**63), -1)])
def test_highest_and_lowest_counter(limit, sign, beyond):
    machine = Workplace(10)
    machine.write(b"n", b"%d" % (limit - sign))
    result = machine.do(Code.INCREMENT_WITH_TTL, b"%d" % (sign * (1 + beyond)), name=b"n")
    assert result == (failure(errors.OVERFLOW) if beyond else Result(Status.DONE, limit % 2**64))


@pytest.mark.parametrize(("now_ms", "count"), [(5999, 2), (6000, 1)])
def test_window_is_over_at_its_end(now_ms, count):
    machine = Workplace(10)
    machine.do(Code.COUNT_IN_WINDOW, b"1", ttl=5, now_ms=1000)
    assert machine.do(Code.COUNT_IN_WINDOW, b"1", ttl=5, now_ms=now_ms).value == count


# ---- space -----------------------------------------------------------------------------------------------------------


@on_and_beyond
def test_largest_lock_that_needs_no_space(beyond):
    machine = Workplace(10)
    machine.write(b"filler", bytes(2 * MIB))
    machine.max_state_bytes = 1
    result = machine.do(Code.LOCK, bytes(1024 - len(b"q/1") + beyond), lease=1)
    assert result.status is (Status.FAILED if beyond else Status.DONE)


@on_and_beyond
def test_reserve_for_results_is_an_eighth_of_the_limit(beyond):
    machine = Workplace(10, max_state_bytes=4 * MIB)
    [result] = machine.run(transaction(sized(b"key", 4 * MIB + MIB // 2 + beyond), reserve=1))
    assert result.status is (Status.FAILED if beyond else Status.DONE)


@on_and_beyond
def test_value_of_the_same_size_may_be_written_above_a_lowered_quota(beyond):
    machine = Workplace(10)
    machine.run(sized(b"q/a", 1000))
    machine.run(quota(500))
    [result] = machine.run(sized(b"q/a", 1000 + beyond))
    assert result.status is (Status.NO_SPACE if beyond else Status.DONE)


def test_most_quotas():
    results = Workplace(10).run(*(quota(1000, prefix=b"%d/" % number) for number in range(1001)))
    assert results == [DONE] * 1000 + [failure(errors.TOO_MANY_QUOTAS)]


# ---- jobs ------------------------------------------------------------------------------------------------------------


def with_job_that_was_created_with_its_hold():
    """Return a machine in which one transaction has written the job `1` and its hold by lease 7, and that revision."""
    machine = Workplace(10)
    machine.run(request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=10)))
    puts = [{"request_put": {"key": b"q" + JOBS + b"1"}}, {"request_put": {"key": b"q" + TAKEN + b"1", "lease": 7}}]
    machine.run(request_operation(RequestKind.TXN, rpc.TxnRequest(success=puts)))
    return machine, to_etcd(machine.revision)


def test_hold_covers_a_job_of_the_same_revision():
    machine, revision = with_job_that_was_created_with_its_hold()
    assert machine.do(Code.ACK_JOB, tail=b"1", lease=7, revision=revision) == DONE
    assert len(machine) == 0


def test_returned_job_that_has_no_attempt_keeps_its_record():
    machine, revision = with_job_that_was_created_with_its_hold()
    record = machine.find(b"q" + JOBS + b"1")
    assert machine.do(Code.RETURN_JOB, tail=b"1", lease=7, revision=revision) == DONE
    assert machine.find(b"q" + JOBS + b"1") == record


# ---- revisions -------------------------------------------------------------------------------------------------------


def with_three_keys(**settings):
    """Return a machine whose keys have etcd's revisions 2, 3 and 4."""
    machine = Workplace(10, **settings)
    for key in (b"a", b"b", b"c"):
        machine.write(key)
    return machine


@on_and_beyond
def test_history_is_trimmed_beyond_nine_eighths_of_its_bytes(beyond):
    machine = with_three_keys(max_history_bytes=8000)
    machine.write(b"a", bytes(5000))
    machine.write(b"b", bytes(3000))
    # Each further change counts 128 bytes, and the record that it replaces.
    empty_record = len(machine.find(b"c"))
    missing = 9000 + beyond - machine.history.size - 3 * (128 + empty_record) - 5000
    machine.write(b"c", bytes(missing))
    machine.write(b"c")
    machine.write(b"a")
    assert (machine.history.compacted > 0) == bool(beyond)


def test_only_the_revisions_after_the_compacted_one_up_to_the_current_one_can_be_compacted():
    requests = [request_operation(RequestKind.COMPACT, rpc.CompactionRequest(revision=each)) for each in (5, 4, 4)]
    future, current, compacted = with_three_keys().run(*requests)
    assert future == failure(errors.FUTURE_REVISION)
    assert current.status is Status.DONE
    assert compacted == failure(errors.COMPACTED)


@pytest.mark.parametrize("field", ["mod", "create"])
def test_filter_of_a_range_includes_both_of_its_revisions(field):
    bounds = {f"min_{field}_revision": 3, f"max_{field}_revision": 3}
    request = rpc.TxnRequest(success=[{"request_range": {"key": b"a", "range_end": b"z", **bounds}}])
    [result] = with_three_keys().run(request_operation(RequestKind.TXN, request))
    assert [each.key for each in result.response.responses[0].response_range.kvs] == [b"b"]


@pytest.mark.parametrize(("time_ms", "count"), [(999, 1), (1000, 2)])
def test_time_of_a_revision_is_kept_once_a_second(time_ms, count):
    machine = Workplace(10)
    machine.put_jobs(b"1")
    machine.enter(EntryKind.SETTINGS, b"", time_ms)
    machine.put_jobs(b"2")
    assert len(machine.revision_times) == count


# ---- wall clocks -----------------------------------------------------------------------------------------------------


def read_clocks(machine, moved_ms, spread_ms=0):
    """Apply a clock entry in which the wall clocks have moved so far against the deadlines' clock."""
    earliest = WALL_MS + machine.clock.skipped_ms + moved_ms
    machine.enter(EntryKind.SETTINGS, ClockEntry((earliest, earliest + spread_ms)).encode())


def with_deadline(version=10):
    machine = Workplace(version)
    read_clocks(machine, 0)
    machine.do(Code.SET_WITH_TTL, name=b"old", ttl=3600)
    return machine


def after_gap(version=10):
    """Return a machine in a new term, with one deadline from before the gap and one from after it."""
    machine = with_deadline(version)
    machine.enter(EntryKind.NO_OP, b"")
    machine.do(Code.SET_WITH_TTL, name=b"new", ttl=3600)
    return machine


@on_and_beyond
@pytest.mark.parametrize("version", [9, 10])
def test_gap_counts_late_beyond_a_second(version, beyond):
    machine = after_gap(version)
    read_clocks(machine, 1000 + beyond)
    assert [gap.length_ms for gap in machine.clock.late] == [1001] * beyond


@on_and_beyond
@pytest.mark.parametrize(("moved", "spread"), [(-1, 0), (0, 1)], ids=["behind", "apart"])
@pytest.mark.parametrize("version", [9, 10])
def test_gap_stays_open_while_the_clocks_are_wrong_by_more_than_a_second(version, moved, spread, beyond):
    machine = after_gap(version)
    for _ in range(2):
        read_clocks(machine, moved * (1000 + beyond), spread * (1000 + beyond))
    assert bool(machine.clock.disputed or machine.clock.open_gaps) == bool(beyond)


@on_and_beyond
def test_open_gap_counts_at_most_a_second_more_than_was_in_doubt(beyond):
    machine = after_gap()
    read_clocks(machine, 0, spread_ms=5000)
    read_clocks(machine, 6000 + beyond)
    assert [gap.length_ms for gap in machine.clock.late] == ([] if beyond else [6000])


@on_and_beyond
def test_clocks_have_a_new_setting_if_they_go_back_by_more_than_a_minute(beyond):
    machine = with_deadline()
    read_clocks(machine, -60_000 - beyond)
    assert len(machine.clock.settings) == 1 + beyond


@on_and_beyond
def test_return_to_a_setting_is_no_outage_if_the_clocks_were_more_than_a_second_behind(beyond):
    machine = with_deadline()
    read_clocks(machine, -1000 - beyond)
    machine.enter(EntryKind.NO_OP, b"")
    before = machine.clock
    read_clocks(machine, 0)
    assert machine.clock.counted_since(before) == (0 if beyond else 1000)
