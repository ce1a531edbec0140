"""The asyncio client: tasks that are cancelled or fail, closed event loops, and calls that are sent together.

The other tests of the client also run with asyncio (tests/support/ways.py).
"""

import asyncio
import inspect
import pickle
import pydoc
import threading
from annotationlib import Format
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pytest

import raftkv
from raftkv import AsyncClient, NotApplied, OutcomeUnknown
from raftkv.client.runtime.atomics import LazyAttribute
from raftkv.common.protocol.cluster_ids import with_origin
from raftkv.common.protocol.operations import Code
from tests.modules.client.pipeline.together import script
from tests.modules.client.timeouts import timeout_of
from tests.support.fake_cluster import FakeCluster, hang_undone, respond, then, wait_for
from tests.support.processes import wait_until
from tests.support.state_driver import SETTINGS, Driver

LONG = 60.0
"""Seconds; nothing here takes so long."""


def run(main: Coroutine[Any, Any, None]) -> None:
    """In a loop of its own. What goes wrong in one of the loop's callbacks, which asyncio only logs, is an error."""

    async def watched() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: trouble.append(context))
        await asyncio.wait_for(main, LONG)

    trouble: list[dict[str, Any]] = []
    asyncio.run(watched())
    assert not trouble


@pytest.fixture(autouse=True)
def run_in_loop():
    return run


async def until(condition: Callable[[], object], what: str) -> None:
    await asyncio.to_thread(wait_until, condition, what)


def written(cluster: FakeCluster) -> list[tuple[bytes, int, int]]:
    """Key, number and mark of each write that arrived."""
    return [
        (operation.key, operation.sequence, arrived.batch.lowest_pending)
        for arrived in cluster.arrived
        for operation in arrived.batch.operations
        if operation.code not in (Code.OPEN_SESSION, Code.CLOSE_SESSION)
    ]


async def test_each_call_has_its_result(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses) as client:
        assert await client.set("key", "old") is None  # type: ignore[func-returns-value]
        assert await client.get("key") == b"old"
        assert await client.get("missing") is None
        assert await client.set_if_absent("key", "other") is False
        assert await client.set_if_absent("another", "") is True
        assert await client.compare_and_set("key", "other", "new") is False
        assert await client.compare_and_set("key", "old", "new") is True
        assert await client.get("key") == b"new"
        assert await client.keys() == [b"another", b"key"]
        assert await client.keys("k") == [b"key"]
        assert await client.delete("key") is True
        assert await client.delete("key") is False
        assert [row.role for row in await client.status()] == ["leader", "follower", "follower"]
        assert [member.is_leader for member in await client.members()] == [True, False, False]
        assert await client.transfer_leadership(2) == 2


@pytest.mark.parametrize("name", ["Client", "Election", "Job", "Lease", "Lock", "Queue", "Semaphore", "Users", "Watch"])
def test_blocking_class_shows_the_parameters_and_docstrings_of_its_asyncio_twin(name: str) -> None:
    blocking, twin = getattr(raftkv, name), getattr(raftkv, f"Async{name}")
    shown = pydoc.plain(pydoc.render_doc(blocking))
    members = [each for each in dir(blocking) if not each.startswith("_") and not each.endswith("_async")]
    for member in members:
        own, other = getattr(blocking, member), getattr(twin, member)
        if isinstance(own, LazyAttribute):  # an attribute of the instance, which has no docstring at run time
            assert isinstance(other, LazyAttribute), member
            continue
        assert inspect.getdoc(own).splitlines()[0] in shown, member
        if not isinstance(own, property):
            assert [*inspect.signature(own).parameters] == [*inspect.signature(other).parameters]
            assert "Async" not in inspect.signature(own, annotation_format=Format.STRING).return_annotation
            assert not inspect.iscoroutinefunction(own)
            assert pickle.loads(pickle.dumps(own)) is own


# ---- order, and what goes out together -------------------------------------------------------------------------------


async def test_calls_of_one_round_are_sent_together_and_each_response_is_one_wake_up(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with AsyncClient(cluster.addresses) as client:
        await client.set("first", "")
        loop, wake_ups, requests = asyncio.get_running_loop(), [], cluster.leader.calls
        wake_up = loop.call_soon_threadsafe
        monkeypatch.setattr(loop, "call_soon_threadsafe", lambda *a, **k: wake_ups.append(a) or wake_up(*a, **k))
        await asyncio.gather(*(client.set(f"{i:03}", "") for i in range(400)))
        assert await asyncio.gather(*(client.get(f"{i:03}") for i in range(400))) == [b""] * 400
        # Each wake-up of tasks is scheduled twice. `run_step` only lets the loop take over a new connection.
        batches = {id(words[-1]) for words in wake_ups if words[0].__name__ != "run_step"}
        # The client's thread may have sent some of them before the round was over.
        assert len(batches) <= cluster.leader.calls - requests < 10
        monkeypatch.undo()
    assert [key for key, _, _ in written(cluster)] == [b"first", *(f"{i:03}".encode() for i in range(400))]


async def test_writes_of_tasks_are_applied_in_the_order_of_their_calls(cluster: FakeCluster) -> None:
    """Also those that wait while others are under way, and whichever round of the loop they come from."""
    release = threading.Event()
    async with AsyncClient(cluster.addresses) as client:
        await client.set("first", "")
        cluster.next_calls(then(lambda: release.wait(LONG), respond))  # `wait_for` would let later requests overtake
        tasks = [asyncio.create_task(client.set("held", ""))]
        for i in range(200):
            tasks.append(asyncio.create_task(client.set("key", str(i))))
            if i % 7 == 0:
                await asyncio.sleep(0)
        release.set()
        await asyncio.gather(*tasks)
        assert await client.get("key") == b"199"
    written_to_key = [op.value for a in cluster.arrived for op in a.batch.operations if op.key == b"key"]
    assert written_to_key == [b"%d" % i for i in range(200)]


@pytest.fixture
def new_cluster() -> Iterator[FakeCluster]:
    """Unlike `cluster`, it serves etcd's API."""
    settings = replace(SETTINGS, max_unanswered=1000, max_history_changes=1000, max_history_bytes=1 << 20)
    with FakeCluster(driver=Driver(settings)) as cluster:
        yield cluster


async def test_first_writes_of_tasks_are_applied_in_the_order_of_their_calls(new_cluster: FakeCluster) -> None:
    """Although a `put` first has to ask whether the cluster knows it. Some calls begin just after the response."""
    async with AsyncClient(new_cluster.addresses) as client:
        tasks, rest = list[asyncio.Task[Any]](), 20
        while rest:
            write = client.set if len(tasks) % 3 else client.put
            tasks.append(asyncio.create_task(write("key", str(len(tasks)))))
            await asyncio.sleep(0.001)  # else there are thousands before the cluster responds
            rest -= tasks[0].done()
        await asyncio.gather(*tasks)
        values = [op.value for a in new_cluster.arrived for op in a.batch.operations if op.key == b"key"]
        assert values == [b"%d" % i for i in range(len(tasks))]


async def test_end_of_the_block_waits_for_writes_after_the_first_put(new_cluster: FakeCluster) -> None:
    async with AsyncClient(new_cluster.addresses) as client:
        put = asyncio.create_task(client.put("key", "1"))
        tasks = [asyncio.create_task(client.set(f"key{i}", "")) for i in range(2000)]
    assert await asyncio.gather(*tasks, return_exceptions=True) == [None] * len(tasks)
    await put


async def test_cluster_that_has_no_history_yet_refuses_calls_that_need_it(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses, timeout=0.5) as client:
        with timeout_of(client):
            await client.set("key", "0")
        with pytest.raises(NotApplied, match="the cluster does not serve this yet") as refused:
            await client.put("key", "1")
        assert refused.value.code == "FAILED_PRECONDITION"
    assert cluster.machine.get(b"key") == b"0"


async def test_client_that_starts_over_follows_a_restored_cluster_at_its_addresses(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses) as client:
        await client.set("key", "0")
        has_arrived = script(cluster, hang_undone)
        in_doubt = asyncio.create_task(client.set("key", "1"))
        await until(has_arrived, "it has been sent")
        cluster.cluster_id, cluster.driver = with_origin(b"restored cluster", cluster.cluster_id), Driver(SETTINGS)
        client._store.start_over()
        with pytest.raises(OutcomeUnknown):
            await in_doubt
        assert await client.set_if_absent("key", "2")


async def test_writes_do_not_wait_for_a_cancelled_one(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses, timeout=3600) as client:
        cluster.elect(0)
        put = asyncio.create_task(client.put("key", "1"))
        await asyncio.sleep(0)
        later = asyncio.create_task(client.set("key", "2"))
        await asyncio.sleep(0)
        put.cancel()
        await asyncio.wait([put])
        cluster.elect(1)
        await asyncio.wait_for(later, LONG)
    assert [key for key, _, _ in written(cluster)] == [b"key"]


# ---- cancellation ----------------------------------------------------------------------------------------------------


async def test_write_of_a_task_cancelled_before_it_was_sent_is_never_applied(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses) as client:
        cluster.elect(0)
        tasks = [asyncio.create_task(client.set(f"key{i}", "")) for i in range(3)]
        await asyncio.sleep(0)
        tasks[1].cancel()
        with pytest.raises(asyncio.CancelledError):
            await tasks[1]
        cluster.elect(1)
        await asyncio.gather(tasks[0], tasks[2])
        assert await client.keys() == [b"key0", b"key2"]
    assert [(key, sequence) for key, sequence, _ in written(cluster)] == [(b"key0", 1), (b"key2", 2)]


async def test_write_of_a_task_cancelled_after_it_was_sent_gives_up_its_number(cluster: FakeCluster) -> None:
    """Or the session's mark would stay there, and the window run full, until the client's own time is over."""
    async with AsyncClient(cluster.addresses) as client:
        await client.set("key", "0")
        has_arrived = script(cluster, hang_undone)
        task = asyncio.create_task(client.set("key", "cancelled"))
        await until(has_arrived, "it has been sent")
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await client.set("key", "2")
        assert await client.get("key") == b"2"
    assert written(cluster) == [(b"key", 1, 1), (b"key", 3, 3)]


async def test_call_that_gets_no_thread_fails_and_is_not_carried_out_later(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    async with AsyncClient(cluster.addresses) as client:
        before = await client.members()
        with monkeypatch.context() as patched:
            patched.setattr(threading.Thread, "start", start)
            with pytest.raises(NotApplied, match="can't start new thread; nothing was done"):
                await client.remove_member(3)
        assert await client.members() == before


async def test_close_does_not_wait_for_cancelled_calls(cluster: FakeCluster) -> None:
    """They keep all threads of the loop busy, since they look for a leader until their time is over."""
    cluster.elect(0)
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    client = AsyncClient(cluster.addresses, timeout=3600)
    task = asyncio.create_task(client.members())
    await asyncio.sleep(0)
    wait_until(lambda: client._cluster._searchers, "the only thread looks for a leader")
    task.cancel()
    await asyncio.wait_for(client.close(), LONG)
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_call_is_given_up_when_wait_for_times_out(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses) as client:
        await client.set("key", "0")
        cluster.next_calls(hang_undone, hang_undone)
        calls: list[Callable[[], Awaitable[object]]] = [lambda: client.get("key"), lambda: client.set("key", "1")]
        for call in calls:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(call(), 0.2)
        await until(lambda: not client._driver.unfinished_calls(), "the client has given them up")
        assert await client.get("key") == b"0"


async def test_cancelled_task_does_not_lose_the_responses_of_others(cluster: FakeCluster) -> None:
    """The loop learns of all of them at once; one is cancelled when it has been told so and has not looked yet."""
    async with AsyncClient(cluster.addresses) as client:
        await client.set("key", "0")
        tasks = [asyncio.create_task(client.set_if_absent(f"key{i}", "")) for i in range(5)]
        await asyncio.sleep(0)
        wait_until(lambda: not client._driver.unfinished_calls(), "all have ended, while the loop stands still")
        tasks[2].cancel()
        done = await asyncio.gather(*tasks, return_exceptions=True)
        assert [result is True for result in done] == [True, True, False, True, True]
        assert isinstance(done[2], asyncio.CancelledError)


async def test_error_of_one_task_leaves_the_others_alone(cluster: FakeCluster) -> None:
    """Its sibling is cancelled in the middle of a call by who looks after both, and the client goes on."""
    async with AsyncClient(cluster.addresses) as client:
        await client.set("key", "0")
        has_arrived = script(cluster, hang_undone)
        sibling = asyncio.create_task(client.set("sibling", ""))
        await until(has_arrived, "it has been sent")
        refused, other = await asyncio.gather(
            client.set("k" * 2000, ""), client.set("other", ""), return_exceptions=True
        )
        assert isinstance(refused, ValueError)
        assert isinstance(refused, NotApplied)
        assert other is None
        sibling.cancel()
        await asyncio.wait([sibling])
        assert await client.keys() == [b"key", b"other"]


# ---- time, and the end -----------------------------------------------------------------------------------------------


async def test_call_of_a_task_ends_after_the_clients_timeout(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses, timeout=0.5) as client:
        with timeout_of(client):
            await client.set("key", "0")
        cluster.next_calls(hang_undone, hang_undone)
        write, read = await asyncio.wait_for(
            asyncio.gather(client.set("key", "1"), client.get("key"), return_exceptions=True), LONG
        )
        assert isinstance(write, OutcomeUnknown)
        assert isinstance(read, NotApplied)
        assert (write.code, read.code) == ("DEADLINE_EXCEEDED",) * 2


async def test_close_fails_the_calls_of_other_tasks(cluster: FakeCluster) -> None:
    client = AsyncClient(cluster.addresses)
    await client.set("key", "0")
    has_arrived = script(cluster, hang_undone, hang_undone)
    calls = [asyncio.create_task(client.set("key", "1")), asyncio.create_task(client.get("other"))]
    await until(has_arrived, "both have been sent")
    await client.close()
    write, read = await asyncio.gather(*calls, return_exceptions=True)
    assert isinstance(write, OutcomeUnknown)
    assert isinstance(read, NotApplied)
    assert (write.code, read.code) == ("CANCELLED",) * 2
    with pytest.raises(NotApplied, match="closed"):
        await client.get("key")
    await client.close()


async def test_end_of_the_block_waits_for_calls_of_other_tasks(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.addresses) as client:
        tasks = [asyncio.create_task(client.set(f"key{i}", "")) for i in range(2000)]
    assert await asyncio.gather(*tasks, return_exceptions=True) == [None] * len(tasks)


@pytest.mark.parametrize("call", [AsyncClient.status, AsyncClient.members, AsyncClient.close])
async def test_loop_goes_on_while_a_hanging_member_is_asked(
    cluster: FakeCluster, call: Callable[[AsyncClient], Coroutine[Any, Any, object]]
) -> None:
    async with AsyncClient(cluster.addresses) as client:
        await client.set("key", "")
        cluster.leader.pause()
        task = asyncio.create_task(call(client))
        await asyncio.sleep(0)
        assert not task.done()
        cluster.leader.resume()
        await task


def test_second_event_loop_is_refused(cluster: FakeCluster) -> None:
    client = AsyncClient(cluster.addresses)

    async def use() -> None:
        await client.set("key", "value")

    async def use_and_close() -> None:
        with pytest.raises(NotApplied, match=r"one event loop.*the write was not applied") as caught:
            await client.set("key", "other")
        assert caught.value.code == "FAILED_PRECONDITION"
        with pytest.raises(NotApplied, match=r"one event loop.*nothing was read"):
            await client.get("key")
        await client.close()

    run(use())
    run(use_and_close())
    assert cluster.machine.get(b"key") == b"value"


def test_response_after_the_loop_was_closed_is_dropped(cluster: FakeCluster) -> None:
    """The loop was stopped, not run to its end: the task and its call are still there."""
    client, release = AsyncClient(cluster.addresses), threading.Event()
    loop = asyncio.new_event_loop()
    loop.run_until_complete(client.set("key", "0"))
    has_arrived = script(cluster, wait_for(release))
    task = loop.create_task(client.set("key", "1"))
    loop.run_until_complete(until(has_arrived, "it has been sent"))
    loop.run_until_complete(loop.shutdown_default_executor())
    loop.close()
    release.set()
    wait_until(lambda: not client._driver.unfinished_calls(), "the response has arrived")
    assert not cluster.leader.last_stream.ended.is_set()
    client._driver.close()
    task._log_destroy_pending = False  # type: ignore[attr-defined]  # what asyncio says of it is meant here
