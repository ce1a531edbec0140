"""Each thing that holds resources, by each way in which a program ends it, with the cluster up and down.

Every cell checks that the program's own cleanup runs, that no thread, file or task stays, and that the cluster keeps no
hold. Timeouts and leases last so long that a wait for one of them fails the test.
"""

import asyncio
import gc
import os
import signal
import sys
import threading
import warnings
from contextlib import suppress
from uuid import uuid4

import anyio
import pytest

from raftkv import AsyncClient, Client, Error
from raftkv.client.coordination.holds import leases
from raftkv.client.coordination.queues import batches, engine, jobs
from raftkv.testing import RaftCluster
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import wait_until

pytestmark = [pytest.mark.timeout(90), pytest.mark.skipif(sys.platform == "win32", reason="needs signals and /dev/fd")]

FOR_EVER = 600
HOLDS = ["lock", "lease", "election", "job"]
THINGS = ["client", *HOLDS, "work", "prefetch", "every", "watch", "mirror"]
STATES = ["up", pytest.param("hung", marks=slow_test), pytest.param("killed", marks=long_test)]


class Failure(Exception):
    """The program's own."""


@pytest.fixture(scope="module")
def lone():
    with RaftCluster(1) as cluster:
        anyio.run(anyio.sleep, 0)  # imports its backend
        yield cluster


def resources():
    return {*sys._current_frames()}, len(os.listdir("/dev/fd"))


class Cell:
    def __init__(self, cluster, state):
        self.name = uuid4().hex
        self.state = state
        self.stop = threading.Event()
        self.has_cleaned_up = False
        self._cluster = cluster
        with cluster.client() as client:
            client.queue(f"queue-{self.name}").put("job")
        self._before = resources()

    def client(self, kind, ending=None):
        """The normal end of a hold's block waits for the client's timeout."""
        is_short = self.state != "up" and ending in ("return", "exception")
        return kind(self._cluster.addresses, 2 if is_short else FOR_EVER)

    def queue(self, client):
        return client.queue(f"queue-{self.name}", ttl=FOR_EVER)

    def backlog(self, body):
        """Add six jobs, and return a handler that calls `body` in the middle of the third batch, at the fifth job."""
        with self._cluster.client() as client:
            client.transaction(then=[self.queue(client).putting(number) for number in range(2, 8)])
        return lambda job: body() if job.value == 5 else None

    def reach_state(self):
        [node] = self._cluster.nodes
        {"up": lambda: None, "hung": node.pause, "killed": node.kill}[self.state]()

    def check_nothing_stays(self):
        def has_returned():
            threads, files = resources()
            return threads <= self._before[0] and files <= self._before[1]

        wait_until(has_returned, "the client's threads and files are gone", 30)

    def holds(self):
        with self._cluster.client() as client:
            keys = [key for key in client.keys(self.name) if not key.endswith((b"/tick", b"/.schedule"))]
            return len(keys) + self.queue(client).stats().running

    def check(self, thing, ending):
        assert self.has_cleaned_up
        self.check_nothing_stays()
        if self.state == "up":
            assert self.holds() == 0
            with self._cluster.client() as client:
                is_acknowledged = thing in ("job", "work", "prefetch") and ending == "return"
                unstarted = [(6, 1), (7, 1)] if thing == "prefetch" else []
                assert self.queue(client).count() == (0 if is_acknowledged else 1) + len(unstarted)
                jobs = iter(lambda: self.queue(client).take(0), None) if unstarted else ()
                assert [(job.value, job.attempts) for job in jobs if job.value != 5] == unstarted


@pytest.fixture(params=STATES)
def cell(request, lone, monkeypatch):
    if request.param == "up":  # a busy machine may need more than a second
        monkeypatch.setattr(leases, "_CLOSE_S", 30.0)
        monkeypatch.setattr(engine, "_CLEANUP_S", 30.0)
    monkeypatch.setattr(batches, "_BATCH_S", FOR_EVER)
    former_handler = signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    yield Cell(lone, request.param)
    signal.signal(signal.SIGTERM, former_handler)
    lone.restore()


def outcome_of(function):
    """Return the class of what the function raises."""
    try:
        function()
    except (Failure, Error, SystemExit, asyncio.CancelledError) as error:
        return Error if isinstance(error, Error) else type(error)
    return None


def expected_outcome(thing, ending, state):
    if ending == "exception" and thing not in ("work", "prefetch", "every"):  # these log it
        return Failure
    if (thing, ending) == ("job", "return") and state != "up":  # the acknowledgement fails
        return Error
    return {"signal": SystemExit, "cancel": asyncio.CancelledError}.get(ending)


# ---- threads ---------------------------------------------------------------------------------------------------------


def begin(thing, client, cell):
    """Return an object that is held or open, and is a context manager."""
    if thing == "job":
        return cell.queue(client).take()
    if thing in ("watch", "mirror"):
        return getattr(client, thing)(prefix=cell.name)
    if thing == "lease":
        client.put(cell.name, "", made := client.lease(FOR_EVER).grant())
    elif thing == "election":
        (made := client.election(cell.name, FOR_EVER)).campaign()
    else:
        (made := client.lock(cell.name, FOR_EVER)).acquire()
    return made


def use(thing, client, cell, body):
    if thing == "client":
        client.get(cell.name)
        body()
    elif thing == "work":
        cell.queue(client).work(body, stop=cell.stop)
    elif thing == "prefetch":
        cell.queue(client).work(cell.backlog(body), stop=cell.stop, prefetch=16)
    elif thing == "every":
        client.every(cell.name, FOR_EVER, body, FOR_EVER, stop=cell.stop)
    else:
        with client.lock(cell.name, FOR_EVER) if thing == "lock" else begin(thing, client, cell):
            body()


@pytest.mark.parametrize("ending", ["return", "exception", "signal"])
@pytest.mark.parametrize("thing", THINGS)
def test_ending_in_a_thread(cell, thing, ending):
    def body(*_):
        cell.reach_state()
        try:
            if ending == "signal":
                signal.raise_signal(signal.SIGTERM)
            cell.stop.set()
            if ending == "exception":
                raise Failure
        finally:
            cell.has_cleaned_up = True

    def program():
        with client:
            use(thing, client, cell, body)

    client = cell.client(Client, ending)
    assert outcome_of(program) is expected_outcome(thing, ending, cell.state)
    cell.check(thing, ending)


@pytest.mark.parametrize("thing", [*HOLDS, "watch", "mirror"])
def test_object_that_a_thread_drops_lasts_at_most_as_long_as_its_client(cell, thing):
    with cell.client(Client) as client:
        begin(thing, client, cell)
        gc.collect()
        assert cell.holds() == (thing in HOLDS)
        cell.reach_state()
        cell.has_cleaned_up = True
    cell.check(thing, "drop")


# ---- tasks -----------------------------------------------------------------------------------------------------------


async def begin_in_task(thing, client, cell):
    if thing == "job":
        return await cell.queue(client).take()
    if thing in ("watch", "mirror"):
        return await getattr(client, thing)(prefix=cell.name)
    if thing == "lease":
        await client.put(cell.name, "", made := await client.lease(FOR_EVER).grant())
    elif thing == "election":
        await (made := client.election(cell.name, FOR_EVER)).campaign()
    else:
        await (made := client.lock(cell.name, FOR_EVER)).acquire()
    return made


async def use_in_task(thing, client, cell, body):
    if thing == "client":
        await client.get(cell.name)
        await body()
    elif thing == "work":
        await cell.queue(client).work(body, stop=cell.stop)
    elif thing == "prefetch":
        await cell.queue(client).work(cell.backlog(body), stop=cell.stop, prefetch=16)
    elif thing == "every":
        await client.every(cell.name, FOR_EVER, body, FOR_EVER, stop=cell.stop)
    else:
        async with client.lock(cell.name, FOR_EVER) if thing == "lock" else await begin_in_task(thing, client, cell):
            await body()


async def yield_often():
    for _ in range(20):
        await asyncio.sleep(0)


async def await_other_tasks():
    """Fails if a task stays. `asyncio.run` would hide that by cancelling it."""
    if others := asyncio.all_tasks() - {asyncio.current_task()}:
        assert not (await asyncio.wait(others, timeout=30))[1]


@pytest.mark.parametrize("ending", ["return", "exception", "signal", "cancel", "cancel scope", "end of run"])
@pytest.mark.parametrize("thing", THINGS)
def test_ending_in_a_task(cell, thing, ending):
    async def body(*_):
        cell.reach_state()
        try:
            has_begun.set()
            if ending not in ("return", "exception"):
                await asyncio.Future()
            cell.stop.set()
            if ending == "exception":
                raise Failure
        finally:
            with anyio.CancelScope(shield=True):
                await yield_often()
            cell.has_cleaned_up = True

    async def program(scope):
        with scope:
            async with client:
                await use_in_task(thing, client, cell, body)

    async def main():
        task = asyncio.create_task(program(scope := anyio.CancelScope()))
        await has_begun.wait()
        if ending == "end of run":
            return
        if ending == "signal":
            asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGTERM)
            await asyncio.Future()
        {"cancel": task.cancel, "cancel scope": scope.cancel}.get(ending, lambda: None)()
        await asyncio.wait([task])
        await await_other_tasks()
        assert scope.cancelled_caught == (ending == "cancel scope")
        task.result()

    client, has_begun = cell.client(AsyncClient, ending), asyncio.Event()
    assert outcome_of(lambda: asyncio.run(main())) is expected_outcome(thing, ending, cell.state)
    cell.check(thing, ending)


@pytest.mark.parametrize("thing", [*HOLDS, "watch", "mirror"])
def test_object_that_a_task_drops_lasts_at_most_as_long_as_its_client(cell, thing):
    async def main():
        async with client:
            await begin_in_task(thing, client, cell)
            gc.collect()
            assert cell.holds() == (thing in HOLDS)
            cell.reach_state()
            while cell.state != "up" and thing == "mirror" and not client._driver.unfinished_calls():
                await asyncio.sleep(0.05)  # until the mirror checks its member
            cell.has_cleaned_up = True
        await await_other_tasks()

    client = cell.client(AsyncClient)
    asyncio.run(main())
    cell.check(thing, "drop")


# ---- the client itself -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_client_that_is_dropped_closes_itself(cell, kind):
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "unclosed <(Async)?Client", ResourceWarning)
        if asyncio.iscoroutine(call := (client := cell.client(kind)).get(cell.name)):
            asyncio.run(call)
        cell.reach_state()
        del client, call
        gc.collect()
    cell.check_nothing_stays()


def test_close_completes_however_often_it_is_cancelled(cell):
    async def main():
        await begin_in_task("lock", client, cell)
        await begin_in_task("mirror", client, cell)
        cell.reach_state()
        closing = asyncio.create_task(client.close())
        while not closing.done():
            await asyncio.sleep(0)
            closing.cancel()
        cell.has_cleaned_up = closing.cancelled()
        await await_other_tasks()

    client = cell.client(AsyncClient)
    asyncio.run(main())
    cell.check("client", "cancel")


@slow_test
def test_clients_block_does_not_wait_for_the_revocation_of_a_cancelled_schedule(lone):
    async def main():
        async with cell.client(AsyncClient) as client:
            schedule = asyncio.create_task(client.every(cell.name, FOR_EVER, has_run.set, FOR_EVER))
            await has_run.wait()
            cell.reach_state()
            schedule.cancel()
            await asyncio.wait([schedule])

    cell, has_run = Cell(lone, "killed"), asyncio.Event()
    asyncio.run(main())
    cell.check_nothing_stays()
    lone.restore()


@slow_test
@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_clients_block_waits_for_the_acknowledgement_of_a_finished_job(lone, kind, monkeypatch):
    """The cluster returns only when the block has begun to wait, and `close` would not wait at all."""

    def interrupt(*_):
        raise SystemExit

    async def await_acknowledgements(renewer, seconds):
        lone.restore()
        await original(renewer, seconds)

    async def main():
        async with cell.client(AsyncClient) as client:
            with suppress(SystemExit):
                await cell.queue(client).work(lambda _: cell.reach_state())

    cell, original = Cell(lone, "killed"), leases.LeaseRenewer.await_acknowledgements
    monkeypatch.setattr(leases, "_CLOSE_S", 0.0)
    monkeypatch.setattr(jobs.JobTicket, "ack", interrupt)
    monkeypatch.setattr(leases.LeaseRenewer, "await_acknowledgements", await_acknowledgements)
    if kind is AsyncClient:
        asyncio.run(main())
    else:
        with cell.client(Client) as client, suppress(SystemExit):
            cell.queue(client).work(lambda _: cell.reach_state())
    with lone.client() as client:
        assert cell.queue(client).count() == 0
