"""The limits of queues, and takes by prefix, in the state machine."""

import random

import pytest

from raftkv.common.protocol.operations import Code, Operation, Status, encode_operations
from raftkv.common.protocol.queue_keys import (
    FAILED,
    JOBS,
    LIMITS,
    MAX_PER_SECOND,
    MAX_RUNNING,
    MIN_PER_SECOND,
    RATE_COUNT,
    Limits,
    RateCount,
    decode_job,
    decode_limits,
)
from raftkv.common.protocol.versions import LIMITS_VERSION, ORDER_VERSION
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.coordination.sorted_names import SortedNames
from raftkv.core.state.deadlines.clock import ClockEntry
from raftkv.core.state.term_settings import encode_version
from raftkv.server.services.requests.large_takes import bytes_to_take
from tests.support.workers import NAME, Workplace, operation


@pytest.fixture
def machine():
    return Workplace(LIMITS_VERSION)


def limit(machine, name=NAME, **limits):
    return machine.do(Code.SET_QUEUE_LIMITS, name=name, tail=Limits(**limits).encode()).status


def fill(machine, count, name=NAME):
    machine.run(*[operation(Code.PUT_JOB, b"", b"%d" % number, name=name) for number in range(count)])


def take_all(machine):
    """Return how many jobs the workers get now."""
    count = 0
    while machine.take(1):
        count += 1
    return count


def let_pass(machine, milliseconds):
    machine.enter(EntryKind.SETTINGS, ClockEntry(None).encode(), machine.time_ms + milliseconds)


def queue_of(result):
    return result.response and decode_job(result.response).id.partition(JOBS)[0]


def take_by_prefix(machine, after=b"", prefix=b"t/"):
    return queue_of(machine.do(Code.TAKE_JOB_BY_PREFIX, after, name=prefix, lease=1))


class TestLimits:
    def test_running_counts_held_jobs_but_not_delayed_ones(self, machine):
        machine.put_jobs(b"delayed", delay=60)
        fill(machine, 5)
        limit(machine, running=2)
        job, revision = machine.take(2)
        assert take_all(machine) == 1
        machine.do(Code.RETURN_JOB, tail=job.id, lease=2, revision=revision, delay=60, counts=1)
        assert take_all(machine) == 1
        machine.revoke(1)
        assert take_all(machine) == 2

    def test_refused_take_changes_nothing(self, machine):
        fill(machine, 2)
        limit(machine, running=1)
        machine.take(1)
        revision = machine.revision
        assert machine.take(2) is None
        assert machine.revision == revision
        assert 2 not in machine.leases

    def test_group_of_names_passes_over_a_queue_at_its_limit(self, machine):
        fill(machine, 3, b"a")
        fill(machine, 1, b"b")
        limit(machine, b"a", running=1)
        takes = [machine.do(Code.TAKE_ANY_JOB, name=b"a/.jobs/b", lease=1) for _ in range(3)]
        assert [*map(queue_of, takes)] == [b"a", b"b", None]

    @pytest.mark.parametrize(("per_second", "burst", "interval_ms"), [(50, 50, 20), (3, 3, 334), (0.1, 1, 10_000)])
    def test_rate_allows_a_seconds_worth_at_once_and_then_one_job_at_a_time(
        self, machine, per_second, burst, interval_ms
    ):
        fill(machine, 120)
        limit(machine, per_second=per_second)
        assert take_all(machine) == burst
        let_pass(machine, interval_ms - 1)
        assert take_all(machine.restored()) == 0
        let_pass(machine, 1)
        assert take_all(machine.restored()) == 1
        let_pass(machine, 3_600_000)
        assert take_all(machine) == burst

    def test_setting_the_limits_again_does_not_refill_the_bucket(self, machine):
        fill(machine, 9)
        limit(machine, per_second=2)
        assert take_all(machine) == 2
        assert limit(machine, per_second=2) is Status.NOT_DONE
        limit(machine, running=5, per_second=2)
        assert take_all(machine) == 0

    def test_new_rate_applies_at_once(self, machine):
        fill(machine, 200)
        limit(machine, per_second=0.001)
        assert take_all(machine) == 1
        limit(machine, per_second=100)
        assert take_all(machine) == 99
        limit(machine, per_second=2)
        let_pass(machine, 500)
        assert take_all(machine) == 1

    def test_removed_limits_leave_no_key(self, machine):
        fill(machine, 3)
        limit(machine, per_second=1)
        assert take_all(machine) == 1
        limit(machine)
        assert take_all(machine) == 2
        let_pass(machine, 2000)
        assert (machine.get(NAME + LIMITS), machine.get(NAME + RATE_COUNT)) == (None, None)

    def test_count_from_another_cluster_does_not_stop_the_queue_for_good(self, machine):
        fill(machine, 2)
        limit(machine, per_second=1)
        machine.write(NAME + RATE_COUNT, RateCount(10**12, 10**12).encode())
        assert take_all(machine) == 1

    def test_key_counts_only_from_its_version_on(self):
        machine = Workplace(ORDER_VERSION)
        fill(machine, 5)
        machine.write(NAME + LIMITS, b"limits 3 0.0")
        assert all(machine.take(1) for _ in range(2))
        assert take_all(machine.restored()) == 3
        for each in machine.restored(), machine:
            each.enter(EntryKind.SETTINGS, encode_version(LIMITS_VERSION))
            assert take_all(each) == 1

    @pytest.mark.parametrize("value", [b"", b"1", b"limits 0 0", b"limits 1 nan", b"limits 1 1e-09", b"limits -1 1"])
    def test_key_with_another_value_is_no_limit(self, machine, value):
        fill(machine, 3)
        machine.write(NAME + LIMITS, value)
        assert take_all(machine) == 3

    @pytest.mark.parametrize("per_second", [None, MIN_PER_SECOND, 1 / 86400, 1 / 7000, 1 / 3, 50, MAX_PER_SECOND])
    def test_limits_are_stored_exactly(self, per_second):
        assert decode_limits(Limits(MAX_RUNNING, per_second).encode()) == (MAX_RUNNING, per_second)

    def test_full_store_takes_some_limits_and_changes_and_removes_all(self):
        machine = Workplace(LIMITS_VERSION)
        fill(machine, 2, b"0")
        machine.run(Operation(Code.SET, b"ballast", bytes(2 << 20)))
        machine.max_state_bytes = 1
        sets = [operation(Code.SET_QUEUE_LIMITS, name=b"%d" % number, tail=b"limits 1 0.0") for number in range(1025)]
        assert [result.status for result in machine.run(*sets)] == [Status.DONE] * 1024 + [Status.NO_SPACE]
        assert limit(machine, b"0", running=100, per_second=1) is Status.DONE
        assert [bool(machine.take(1, name=b"0")) for _ in range(2)] == [True, False]
        assert limit(machine, b"0") is Status.DONE

    def test_quota_evicts_neither_the_limits_nor_the_count(self, machine):
        fill(machine, 2)
        limit(machine, per_second=1)
        machine.do(Code.SET_QUOTA, max_bytes=1, evicts=1)
        for _ in range(300):
            let_pass(machine, 0)
        assert take_all(machine) == 1
        let_pass(machine, 0)
        assert take_all(machine) == 0


class TestPrefix:
    def test_turns_go_by_name_and_wrap_around(self, machine):
        for name in b"s", b"t", b"t/a", b"t/b", b"t/b/c", b"t0":
            fill(machine, 9, name)
        afters = [b"", b"t/a", b"t/b", b"t/b/c", b"t/aa", b"z"]
        assert [take_by_prefix(machine, after) for after in afters] == [
            b"t/a",
            b"t/b",
            b"t/b/c",
            b"t/a",
            b"t/b",
            b"t/a",
        ]

    def test_takes_of_one_entry_continue_each_others_turns(self, machine):
        for name in b"t/a", b"t/b", b"t/c":
            fill(machine, 9, name)
        takes = [operation(Code.TAKE_JOB_BY_PREFIX, b"t/a", name=b"t/", lease=lease, ttl=9) for lease in range(2, 6)]
        assert [*map(queue_of, machine.run(*takes))] == [b"t/b", b"t/c", b"t/a", b"t/b"]
        assert take_by_prefix(machine, b"t/a") == b"t/b"

    def test_other_keys_under_the_prefix_are_no_queues(self, machine):
        machine.write(b"t/settings", b"x")
        machine.write(b"t/a" + FAILED + b"1", b"x")
        machine.do(Code.PUT_JOB, b"", b"2", name=b"t/a", delay=60)
        machine.do(Code.PUT_ORDERED_JOB, b"", b"3key", name=b"t/a", delay=60, priority=1, id_bytes=1)
        limit(machine, b"t/a", running=5)
        assert [take_by_prefix(machine, prefix=prefix) for prefix in (b"t/", b"t/a/", b"t/a/.taken")] == [None] * 3

    def test_large_jobs_count_towards_the_response_budget(self, machine):
        machine.do(Code.PUT_JOB, bytes(100_000), b"1", name=b"t/a")
        batch = encode_operations([operation(Code.TAKE_JOB_BY_PREFIX, name=b"t/", lease=1)], 0, 0)
        assert bytes_to_take(machine.jobs, batch) >= 100_000


def test_sorted_names_agree_with_a_set():
    draw = random.Random(0)
    expected = {b"%05d" % number for number in range(0, 6000, 5)}
    names = SortedNames(sorted(expected))
    everything = [b"%05d" % number for number in range(6000)]
    for change, of_set in (names.add, expected.add), (names.discard, expected.discard), (names.add, expected.add):
        for count, name in enumerate(draw.sample(everything, len(everything))):
            change(name)
            of_set(name)
            if count % 100 == 0 or len(expected) < 30:
                start = draw.choice(everything)
                assert names.first_from(start) == min((each for each in expected if each >= start), default=None)
