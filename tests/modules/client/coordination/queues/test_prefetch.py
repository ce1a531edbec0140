"""`work` with `prefetch`, for queues and groups, threads and asyncio."""

import asyncio
import itertools
from contextlib import ExitStack
from itertools import pairwise

import pytest

from raftkv import AsyncClient, NotApplied, WrongType, WrongValue
from raftkv.client import coordination
from raftkv.client.coordination.queues import batches, job_ticket
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.operations import Code
from tests.modules.client.coordination.queues.test_work_loop import (  # noqa: F401
    Handler,
    Interrupt,
    filled,
    intercept,
    interrupt,
    long_delay,
    name,
    remaining,
    tolerate_a_busy_machine,
    work,
)
from tests.support import interrupts
from tests.support.long_tests import slow_test
from tests.support.processes import wait_until

# ruff: noqa: F811


@pytest.fixture
def queue(client, name):
    return filled(client, name, 12)


@pytest.fixture
def patient(monkeypatch):
    """All handlers count as fast, so the batches have 1, 2, 4 and 8 jobs, even on a busy machine."""

    async def nothing(_):
        pass

    monkeypatch.setattr(batches, "_BATCH_S", 600.0)
    monkeypatch.setattr(batches, "_SLOW_S", 600.0)
    monkeypatch.setattr(batches.Batch, "_settle_in_background", nothing)


@pytest.fixture
def late_returns(monkeypatch):
    """The background thread is slow to return the jobs that have not begun."""

    async def return_late(store, *arguments):
        for _ in range(20):
            await store.leases()
        await return_untried(store, *arguments)

    return_untried = job_ticket._return_untried
    monkeypatch.setattr(job_ticket, "_return_untried", return_late)


def at(value, action):
    return lambda job: action(job) if job.value == value else None


def untried(first, last=11):
    return [(value, 0) for value in range(first, last + 1)]


@pytest.mark.parametrize(("prefetch", "count"), [(16, 100), (200, 500)])
def test_backlog_is_done_in_order_with_few_log_entries(work, client, name, patient, prefetch, count):
    def last_index():
        return max(member.commit_index for member in client.status())

    queue = client.queue(name)
    for first in range(0, count, 100):
        client.transaction(then=[queue.putting(number) for number in range(first, first + 100)])
    used = []
    handler = Handler(count, at(count - 1, lambda _: used.append(last_index() - before)))
    before = last_index()
    assert work(handler, prefetch=prefetch) == [(number, 1) for number in range(count)]
    assert used[0] < count / 3
    assert client.keys(name) == []


@pytest.mark.parametrize(
    ("options", "expected"),
    [({"prefetch": 3}, [1, 2, 2, 3, 3, 3, 3, 3, 3]), ({"prefetch": 16, "max_attempts": 1}, [1] * 9)],
)
def test_batches_double_up_to_the_limit(work, queue, patient, options, expected):
    running = []
    work(Handler(9, lambda _: running.append(queue.stats().running)), **options)
    assert running == expected


def test_slow_jobs_are_not_hoarded(work, queue, monkeypatch):
    def handle(_):
        running.append(queue.stats().running)

    running = []
    monkeypatch.setattr(batches, "now", lambda: 0.011 * len(running))  # two such jobs do not fit into 20 ms
    work(Handler(6, handle), prefetch=16)
    assert running == [1] * 6


def test_handler_that_turns_out_slow_holds_up_neither_finished_nor_waiting_jobs(work, queue, monkeypatch):
    def be_slow(_):
        wait_until(lambda: (queue.count(), queue.stats().running) == (8, 1), "only this job is held")

    monkeypatch.setattr(batches, "_BATCH_S", 600.0)
    assert work(Handler(12, at(4, be_slow)), prefetch=16) == [(number, 1) for number in range(12)]
    assert queue.count() == 0


def test_no_job_begins_long_after_its_batch(work, queue, patient, monkeypatch):
    """The background thread may be as late as the loop, since a pause stops both."""
    tokens = []
    monkeypatch.setattr(batches, "_SLOW_S", -1.0)
    seen = work(Handler(12, lambda job: tokens.append(job.token)), prefetch=16)
    assert seen == [(number, 1) for number in range(12)]
    assert all(later > earlier + 1 for earlier, later in pairwise(tokens))


def test_later_jobs_do_not_overtake_those_that_a_slow_batch_returns(work, queue, patient, late_returns, monkeypatch):
    handler = Handler(12, at(3, lambda _: monkeypatch.setattr(batches, "_SLOW_S", -1.0)))
    assert work(handler, prefetch=16) == [(number, 1) for number in range(12)]


def test_group_returns_a_prefetched_job_with_one_operation(client, name, queue, patient, monkeypatch):
    def note(store, code, *arguments):
        codes.append(code)
        return apply(store, code, *arguments)

    codes, apply, handler = [], RemoteStore.apply, Handler(4)
    monkeypatch.setattr(RemoteStore, "apply", note)
    group = client.queue_group([*(f"{name}-{number}" for number in range(20)), name])
    group.work(handler, stop=handler.stop, prefetch=16)
    assert codes.count(Code.RETURN_JOB) == 3
    assert remaining(queue) == untried(4)


def test_stop_acknowledges_the_finished_jobs_and_returns_the_others(work, queue, patient):
    assert len(work(Handler(5), prefetch=16)) == 5
    assert remaining(queue) == untried(5)


def test_interrupt_costs_only_the_running_job_an_attempt(work, queue, patient):
    with pytest.raises(Interrupt):
        work(Handler(None, at(4, interrupt)), prefetch=16)
    assert remaining(queue) == [(4, 1), *untried(5)]


@pytest.mark.parametrize("codes", [[Code.TAKE_JOB, Code.TAKE_ANY_JOB], [Code.ACK_JOB]], ids=["unsent", "applied"])
def test_interrupt_between_batches_loses_no_acknowledgement_and_no_attempt(work, queue, patient, intercept, codes):
    with pytest.raises(Interrupt):
        work(Handler(None, at(6, lambda _: intercept(interrupt, *codes))), prefetch=16)
    assert remaining(queue) == untried(7)


@slow_test
@pytest.mark.timeout(300)
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_interrupt_at_any_line_ends_the_loop_and_affects_at_most_one_job(client, name, patient):
    """The lines are those from the second job to the fourth, which begins a batch."""

    def handle(job):
        if job.value == 1:
            tracing.enter_context(interrupts.at_line(line, lambda: fired.append(line) or interrupt(), coordination))
        elif job.value == 3:
            tracing.close()

    for line in itertools.count(1):
        queue, handler, fired = filled(client, f"{name}-{line}", 5), Handler(4, handle), []
        try:
            with ExitStack() as tracing:
                queue.work(handler, stop=handler.stop, prefetch=2)
        except Interrupt:
            pass
        else:
            assert not fired, "the interrupt was swallowed"
            break
        wait_until(lambda queue=queue: not queue.stats().running, f"no job is held after line {line}")
        taken = [*iter(lambda queue=queue: queue.take(0), None)]
        left = [(job.value, job.attempts - 1) for job in taken]
        for job in taken:
            job.ack()
        begun = len(handler.seen)
        assert left in (untried(begun, 4), [(begun - 1, 1), *untried(begun, 4)], [(begun, 1), *untried(begun + 1, 4)])


async def test_cancellation_costs_only_the_running_job_an_attempt(addresses, name, queue, patient):
    async def cancel(_):
        task.cancel()
        await asyncio.Event().wait()

    async with AsyncClient(addresses) as client:
        task = asyncio.create_task(client.queue(name).work(at(4, cancel), prefetch=16))
        with pytest.raises(asyncio.CancelledError):
            await task
    assert remaining(queue) == [(4, 1), *untried(5)]


def test_closing_the_client_settles_the_batch(addresses, client, name, queue, patient):
    with type(client)(addresses) as own, pytest.raises(NotApplied, match="closed"):
        own.queue(name).work(at(4, lambda _: own.close()), prefetch=16)
    wait_until(lambda: not queue.stats().running, "all leases are revoked")
    assert remaining(queue) == [(4, 1), *untried(5)]


def test_failure_affects_only_its_own_job(work, queue, patient, long_delay):
    assert work(Handler(12, at(4, lambda _: 1 / 0)), prefetch=16) == [(number, 1) for number in range(12)]
    assert (queue.count(), queue.stats().delayed) == (1, 1)


def test_jobs_that_the_handler_has_settled_are_left_alone(work, queue, patient, caplog):
    work(Handler(12, lambda job: {4: job.ack, 5: lambda: job.release(600)}.get(job.value, dict)()), prefetch=16)
    assert (queue.count(), queue.stats().delayed) == (1, 1)
    assert "job" not in caplog.text


def test_job_whose_hold_is_lost_does_not_begin(client, name, queue, patient):
    def lose_all(_):
        for lease in client._renewer.kept.copy():
            lease.lose()

    held = []
    handler = Handler(None, lambda job: held.append(job.remaining > 0) or (len(held) == 4 and lose_all(job)) or None)
    handler.stop.is_set = lambda: len(held) > 4 and not queue.count()
    queue.work(handler, stop=handler.stop, prefetch=16)
    assert all(held)
    assert sorted(handler.seen) == sorted([(3, 2), *((number, 1) for number in range(12))])


@pytest.mark.parametrize("retried", [3, 5])
def test_job_on_a_later_attempt_is_held_alone(work, client, name, queue, patient, late_returns, retried):
    """So neither can it use up other jobs' attempts, nor can they use up its last one."""
    for job in [queue.take() for _ in range(retried + 1)]:
        job.release(count_attempt=job.value == retried)
    beside = {}

    def handle(job):
        beside[job.value] = {key.rpartition(b"/")[2].decode() for key in client.keys(f"{name}/.taken/")}
        ids[job.value] = job.id

    ids = {}
    seen = work(Handler(12, handle), prefetch=16)
    assert seen == [(number, 1 + (number == retried)) for number in range(12)]
    assert beside[retried] == {ids[retried]}
    assert [value for value, held in beside.items() if ids[retried] in held] == [retried]


@pytest.mark.parametrize("prefetch", [2, 16])
@pytest.mark.parametrize(("count", "retried"), [(2, 0), (2, 1), (3, 0), (3, 1), (3, 2), (4, 2), (4, 3)])
@pytest.mark.parametrize("by", ["names", "prefix"])
def test_queue_of_a_group_keeps_its_turn_for_a_retried_job(client, name, patient, by, count, retried, prefetch):
    names = [f"{name}/{number}" for number in range(count)]
    for each in names:
        filled(client, each, 8)
    for job in [client.queue(names[retried]).take() for _ in range(2)]:
        job.release(count_attempt=job.value == 1)
    served = []
    handler = Handler(4 * count, lambda job: served.append(job.queue.decode()))
    group = client.queue_group(names) if by == "names" else client.queue_group(prefix=f"{name}/")
    group.work(handler, stop=handler.stop, prefetch=prefetch)
    assert (1, 2) in handler.seen
    assert sorted(served) == sorted(4 * names)


@pytest.mark.parametrize(
    ("prefetch", "error"), [(0, WrongValue), (1001, WrongValue), (True, WrongType), ("8", WrongType)]
)
def test_wrong_prefetch_is_refused(work, queue, prefetch, error):
    with pytest.raises(error, match="prefetch must be"):
        work(Handler(1), prefetch=prefetch)
