"""`work` of queues and groups, for threads and for asyncio."""

import asyncio
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from uuid import uuid4

import pytest

from raftkv import AsyncClient, Client, NotApplied, NotHeld, WrongType
from raftkv.client.coordination.holds import leases
from raftkv.client.coordination.queues import engine, job_ticket, options
from raftkv.client.coordination.queues.jobs import AsyncJob
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.operations import Code
from tests.support.application import application
from tests.support.long_tests import slow_test
from tests.support.processes import Cluster, wait_until


@pytest.fixture(autouse=True)
def tolerate_a_busy_machine(monkeypatch):
    monkeypatch.setattr(engine, "_CLEANUP_S", 10.0)


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture
def queue(client, name):
    """It has the jobs 0, 1 and 2."""
    return filled(client, name, 3)


def filled(client, name, count):
    queue = client.queue(name)
    client.transaction(then=[queue.putting(number) for number in range(count)])
    return queue


def remaining(queue):
    """Take all free jobs, and return the value and the earlier attempts of each."""
    return [(job.value, job.attempts - 1) for job in iter(lambda: queue.take(0), None)]


class Handler:
    """Records the value and the attempt of each job, calls `action`, and sets `stop` at the last of `calls`."""

    def __init__(self, calls, action=lambda job: None):
        self.seen = []
        self.stop = threading.Event()
        self._calls = calls
        self._action = action

    def __call__(self, job):
        self.seen.append((job.value, job.attempts))
        if len(self.seen) == self._calls:
            self.stop.set()
        return self._action(job)


@pytest.fixture(params=["queue", "group", "async queue", "async group"])
def work(request, addresses, name):
    """Runs a `Handler` with a client of its own, and returns what it has seen."""

    def start(client, handler, options):
        own = {"prefetch": options.pop("prefetch")} if "prefetch" in options else {}
        if "group" in request.param:
            return client.queue_group([name + "-other", name], **options).work(handler, stop=handler.stop, **own)
        return client.queue(name, **options).work(handler, stop=handler.stop, **own)

    async def in_loop(handler, options):
        async with AsyncClient(addresses) as client:
            await start(client, handler, options)

    def work(handler, **options):
        if "async" in request.param:
            asyncio.run(in_loop(handler, options))
        else:
            with Client(addresses) as client:
                start(client, handler, options)
        return handler.seen

    return work


@pytest.fixture
def intercept(monkeypatch, no_exchanges):
    """Calls a function once, when a client is about to wait for an operation with one of these codes."""

    def intercept(function, *codes):
        original, pending = RemoteStore.finish, [function]

        def finish(store, call):
            if call.code in codes and pending:
                pending.pop()()
            return original(store, call)

        monkeypatch.setattr(RemoteStore, "finish", finish)

    return intercept


class Interrupt(BaseException):
    """Stands for KeyboardInterrupt, which would end pytest."""


def interrupt(*_):
    raise Interrupt


def test_backlog_costs_one_log_entry_for_each_job(work, client, name):
    def last_index():
        return max(member.commit_index for member in client.status())

    filled(client, name, 100)
    before = last_index()
    assert work(Handler(100)) == [(number, 1) for number in range(100)]
    assert last_index() - before < 150  # sessions and leases need a few
    assert client.keys(name) == []


def test_nothing_is_prefetched(work, queue):
    running = []
    work(Handler(2, lambda _: running.append(queue.stats().running)))
    assert running == [1, 1]
    assert remaining(queue) == [(2, 0)]


def test_loop_waits_for_jobs_until_it_is_stopped(work, queue):
    handler = Handler(None)
    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        stack.callback(handler.stop.set)
        seen = threads.submit(work, handler)
        wait_until(lambda: not queue.count(), "the backlog is done")
        queue.put(3)
        wait_until(lambda: not queue.count(), "the new job is done")
    assert seen.result() == [(0, 1), (1, 1), (2, 1), (3, 1)]


def test_failing_job_is_logged_delayed_and_set_aside(work, queue, caplog):
    seen = work(Handler(4, lambda job: 1 / job.value), max_attempts=2)
    assert sorted(seen) == [(0, 1), (0, 2), (1, 1), (2, 1)]
    assert [*queue.failed.values()] == [0]
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [ZeroDivisionError] * 2


def test_retry_delay_doubles_up_to_a_minute(queue, monkeypatch):
    delays, release = [], AsyncJob.release
    monkeypatch.setattr(AsyncJob, "release", lambda job, delay, **_: delays.append(delay) or release(job))
    handler = Handler(9, lambda _: 1 / 0)
    queue.work(handler, stop=handler.stop)
    assert delays == [1, 2, 4, 8, 16, 32, 60, 60, 60]


def test_job_that_the_handler_has_settled_is_left_alone(work, queue, caplog):
    work(Handler(3, lambda job: job.ack() if job.value else job.release(600)))
    assert (queue.count(), queue.stats().delayed) == (1, 1)
    assert "job" not in caplog.text


@pytest.mark.parametrize("fails", [False, True])
def test_lost_job_does_not_end_the_loop(work, client, name, queue, fails, caplog):
    def lose_first(job):
        if (job.value, job.attempts) == (0, 1):
            client.delete(f"{name}/.taken/{job.id}")
            if fails:
                raise ValueError

    assert work(Handler(4, lose_first)) == [(0, 1), (0, 2), (1, 1), (2, 1)]
    assert "lost" in caplog.text
    assert queue.count() == 0


async def coroutine(job):
    pass


def generator(job):
    yield


async def async_generator(job):
    yield


@pytest.mark.parametrize(
    "handler", [None, lambda: None, coroutine, lambda job: coroutine(job), generator, async_generator]
)
def test_blocking_loop_refuses_a_handler_that_it_cannot_run(queue, handler):
    with pytest.raises(WrongType, match="handler"):
        queue.work(handler)
    assert remaining(queue) == [(0, 0), (1, 0), (2, 0)]


@pytest.mark.parametrize(("action", "attempts"), [(generator, 0), (async_generator, 0), (lambda _: Future(), 1)])
def test_job_is_not_acknowledged_if_the_handler_returns_unfinished_work(work, queue, action, attempts):
    with pytest.raises(WrongType, match="the handler returns a"):
        work(Handler(3, action))
    assert remaining(queue) == [(0, attempts), (1, 0), (2, 0)]


@pytest.fixture
def long_delay(monkeypatch):
    monkeypatch.setattr(options, "DEFAULT_BACKOFF", (600,))


def test_failure_in_a_with_block_is_delayed_too(queue, long_delay):
    def fail(job):
        with job:
            raise ValueError

    handler = Handler(3, fail)
    queue.work(handler, stop=handler.stop)
    assert queue.stats().delayed == 3


async def forget_await(job):
    job.release(60).close()


async def await_cancelled_task(job):
    task = asyncio.create_task(coroutine(job))
    task.cancel()
    await task


@pytest.mark.parametrize("action", [forget_await, await_cancelled_task])
async def test_mistake_with_asyncio_fails_only_the_job(addresses, name, queue, long_delay, action):
    handler = Handler(3, action)
    async with AsyncClient(addresses) as client:
        await client.queue(name).work(handler, stop=handler.stop)
    assert queue.stats().delayed == 3


@pytest.mark.parametrize("cleanup", [lambda: None, lambda: 1 / 0], ids=["returns", "raises"])
async def test_handler_cannot_swallow_a_cancellation(addresses, name, queue, cleanup):
    async def handle(job):
        task.cancel()
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        cleanup()

    handler = Handler(3, handle)
    async with AsyncClient(addresses) as client:
        task = asyncio.create_task(client.queue(name).work(handler, stop=handler.stop))
        with pytest.raises(asyncio.CancelledError):
            await task
    assert remaining(queue) == [(0, 1), (1, 0), (2, 0)]


async def test_handlers_own_block_does_not_acknowledge_a_cancelled_job(addresses, name, queue):
    async def handle(job):
        async with job:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

    async with AsyncClient(addresses) as client:
        task = asyncio.create_task(client.queue(name).work(handle))
        with pytest.raises(asyncio.CancelledError):
            await task
    assert remaining(queue) == [(0, 1), (1, 0), (2, 0)]


@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit])
def test_failing_cleanup_does_not_hide_an_interrupt(work, queue, kind, caplog):
    def handle(job):
        try:
            raise kind(3)
        finally:
            raise OSError("no rollback")

    with pytest.raises(kind, match="3"):
        work(Handler(3, handle))
    assert remaining(queue) == [(0, 1), (1, 0), (2, 0)]
    assert "no rollback" in caplog.text


def test_exit_that_the_handler_converts_fails_only_the_job(work, queue, long_delay):
    def handle(job):
        try:
            raise SystemExit(2)
        except SystemExit as error:
            raise ValueError("wrong arguments") from error

    work(Handler(3, handle))
    assert queue.stats().delayed == 3


async def test_second_cancellation_reaches_the_handler_too(addresses, name, queue):
    async def handle(job):
        for message in "first", "second":
            task.cancel(message)
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError as error:
                seen.append(str(error))

    seen = []
    async with AsyncClient(addresses) as client:
        task = asyncio.create_task(client.queue(name).work(handle))
        with pytest.raises(asyncio.CancelledError):
            await task
    assert seen == ["first", "second"]
    assert remaining(queue) == [(0, 1), (1, 0), (2, 0)]


@pytest.mark.parametrize("is_handler_first", [False, True])
async def test_handler_that_is_cancelled_along_with_the_loop_cleans_up(addresses, name, queue, is_handler_first):
    """`asyncio.run` cancels all tasks at its end, in any order."""

    async def handle(job):
        for each in (asyncio.current_task(), task)[:: 1 if is_handler_first else -1]:
            asyncio.get_running_loop().call_soon(each.cancel)
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await job.set(f"{name}-cleanup", "done")

    async with AsyncClient(addresses) as client:
        task = asyncio.create_task(client.queue(name).work(handle))
        with pytest.raises(asyncio.CancelledError):
            await task
        assert await client.get(f"{name}-cleanup") == b"done"
    assert remaining(queue) == [(0, 1), (1, 0), (2, 0)]


def test_job_that_arrives_after_stop_keeps_its_attempt(work, queue, intercept):
    handler = Handler(None)
    intercept(handler.stop.set, Code.ACK_JOB)
    assert work(handler) == [(0, 1)]
    assert remaining(queue) == [(1, 0), (2, 0)]


@pytest.mark.parametrize("codes", [[Code.TAKE_JOB, Code.TAKE_ANY_JOB], [Code.ACK_JOB]], ids=["unsent", "applied"])
def test_interrupt_between_jobs_loses_neither_the_acknowledgement_nor_an_attempt(work, queue, intercept, codes):
    with pytest.raises(Interrupt):
        work(Handler(3, lambda _: intercept(interrupt, *codes)))
    assert remaining(queue) == [(1, 0), (2, 0)]


def test_interrupted_handler_uses_an_attempt(work, queue):
    with pytest.raises(Interrupt):
        work(Handler(3, interrupt))
    assert remaining(queue) == [(0, 1), (1, 0), (2, 0)]


@pytest.mark.parametrize("is_in_flight", [False, True])
async def test_cancellation_between_jobs_costs_no_attempt(addresses, name, queue, intercept, is_in_flight):
    def cancel():
        asyncio.get_running_loop().call_soon(task.cancel)

    async def handle(job):
        if is_in_flight:
            intercept(cancel, Code.TAKE_JOB)
        else:
            cancel()

    async with AsyncClient(addresses) as client:
        task = asyncio.create_task(client.queue(name).work(handle))
        with pytest.raises(asyncio.CancelledError):
            await task
        assert remaining(queue) == [(1, 0), (2, 0)]


def test_blocking_handler_may_use_asyncio(addresses, client, name, queue):
    async def count():
        async with AsyncClient(addresses) as other:
            await other.incr(name + "-count")

    handler = Handler(2, lambda _: asyncio.run(count()))
    queue.work(handler, stop=handler.stop)
    assert client.get(name + "-count") == b"2"


def test_closing_the_client_ends_the_loop(client, queue):
    with pytest.raises(NotApplied, match="closed"):
        queue.work(lambda _: client.close())


@slow_test
def test_missing_right_ends_the_loop_but_does_not_undo_the_acknowledgement(tmp_path):
    with application(tmp_path) as app, Client(profile=app.profile) as client:
        app.cluster.add_app("mail")
        app.root.users.grant("shop", "raftkv.app.mail")
        queue = filled(client, "shop/jobs", 3)
        group = client.queue_group(["shop/jobs", "mail/jobs"])
        with pytest.raises(NotApplied) as caught:
            group.work(lambda _: app.root.users.revoke("shop", "raftkv.app.mail"))
        assert caught.value.code == "PERMISSION_DENIED"
        assert remaining(queue) == [(1, 0), (2, 0)]


@slow_test
@pytest.mark.parametrize("prefetch", [1, 16])
def test_loop_empties_a_full_store(tmp_path, prefetch):
    with Cluster(tmp_path, 1, {"MAX_STATE_BYTES": 1 << 20}) as nodes:
        nodes.start()
        with Client(nodes.addresses) as client:
            queue = filled(client, "jobs", 20)
            for size in 100_000, 5000, 200, 0:
                with suppress(NotApplied):
                    while True:
                        client.set(uuid4().hex, bytes(size))
            handler = Handler(20)
            queue.work(handler, stop=handler.stop, prefetch=prefetch)
            assert handler.seen == [(number, 1) for number in range(20)]
            assert queue.count() == 0


@slow_test
@pytest.mark.parametrize("through_outages", [False, True])
def test_loop_outlasts_an_outage_and_acknowledges_the_finished_job(tmp_path, caplog, through_outages):
    with Cluster(tmp_path, 1) as nodes, ThreadPoolExecutor() as threads:
        nodes.start()
        nodes.leader()
        with Client(nodes.addresses, timeout=2) as client:
            filled(client, "jobs", 3)
            queue = client.queue("jobs", ttl=60)
            handler = Handler(3, lambda job: job.value or nodes.nodes[0].kill())
            loop = threads.submit(queue.work, handler, stop=handler.stop, through_outages=through_outages)
            wait_until(lambda: "waits for the cluster" in caplog.text, "the calls have timed out")
            nodes.start()
            loop.result(60)
            assert sorted(handler.seen) == [(0, 1), (1, 1), (2, 1)]
            wait_until(lambda: not queue.count(), "all jobs are acknowledged")


@slow_test
@pytest.mark.parametrize("is_in_time", [True, False])
def test_job_is_acknowledged_after_its_lease_has_run_out_only_if_it_was_finished_before(
    tmp_path, monkeypatch, caplog, is_in_time
):
    def handle(job):
        if job.attempts == 1:
            nodes.nodes[0].kill()
            if not is_in_time:
                run_out()
                assert job.lost.is_set()

    def run_out():
        now = leases.now
        monkeypatch.setattr(leases, "now", lambda: now() + 600)

    async def run_out_first(store, finished, new):
        if finished and len(handler.seen) == 1:
            run_out()
        return await job_ticket.ack_and_take(store, finished, new)

    handler = Handler(None, handle)
    monkeypatch.setattr(engine, "ack_and_take", run_out_first)
    with Cluster(tmp_path, 1, is_forked=True) as nodes, ThreadPoolExecutor() as threads, ExitStack() as stack:
        nodes.start()
        with nodes.client(timeout=30) as other, nodes.client(timeout=1) as client:
            stack.callback(handler.stop.set)
            queue = filled(other, "jobs", 1)
            threads.submit(client.queue("jobs", ttl=600).work, handler, stop=handler.stop)
            wait_until(lambda: "is done, but may run again" in caplog.text, "the acknowledgement has failed", 60)
            nodes.start()
            wait_until(lambda: not queue.count(), "the job is acknowledged", 60)
    assert handler.seen == ([(0, 1)] if is_in_time else [(0, 1), (0, 2)])


@pytest.mark.parametrize("swallows", [False, True])
async def test_async_handler_is_cancelled_when_its_job_is_lost_and_the_loop_goes_on(addresses, name, queue, swallows):
    async def handle(job):
        if (job.value, job.attempts) == (0, 1):
            try:
                await client.delete(f"{name}/.taken/{job.id}")
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                cancelled.append(job.lost.is_set())
                if not swallows:
                    raise

    cancelled, handler = [], Handler(4, handle)
    async with AsyncClient(addresses) as client:
        await asyncio.wait_for(client.queue(name).work(handler, stop=handler.stop), 60)
    assert cancelled == [True]
    assert sorted(handler.seen) == [(0, 1), (0, 2), (1, 1), (2, 1)]
    assert queue.count() == 0


async def test_async_handler_that_has_settled_its_job_is_not_cancelled(addresses, name, queue):
    async def handle(job):
        await client.delete(f"{name}/.taken/{job.id}")
        with pytest.raises(NotHeld):
            await job.ack()
        ends.append(await client.exists(name))

    ends, handler = [], Handler(1, handle)
    async with AsyncClient(addresses) as client:
        await client.queue(name).work(handler, stop=handler.stop)
    assert ends == [False]
