"""An interrupt leaves nothing held, and nothing succeeds in the name of a lock or job that is lost."""

import asyncio
import gc
import itertools
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from contextvars import Context
from uuid import uuid4

import pytest

from raftkv import AsyncClient, NotApplied, NotHeld, OutcomeUnknown, Put
from raftkv.client.coordination.holds import leases
from raftkv.common.protocol.operations import Code
from tests.modules.client.coordination.holds.test_outages import lone, restore  # noqa: F401
from tests.modules.client.timeouts import timeout_of
from tests.support.interrupts import Interrupted, at_line, interrupt
from tests.support.long_tests import LONG, slow_test, slow_variants
from tests.support.processes import ROOT, run, wait_until


@pytest.fixture
def name():
    return uuid4().hex


def hold(client, kind, name, **options):
    """Enter the block of something that then has a key with a lease under the name."""
    if kind == "job":
        client.queue(name).put("job")
        return client.queue(name, ttl=600).take()
    arguments = {"lease": (), "semaphore": (name, 1)}.get(kind, (name,))
    held = getattr(client, kind)(*arguments, ttl=600, **options)
    held.__enter__()
    if kind == "election":
        held.campaign()
    elif kind == "lease":
        client.put(name, "", held)
    return held


def interrupt_exit(held, line):
    """Returns False if `__exit__` has fewer lines. Its first two only enter the `try`, and run no signal handler."""
    try:
        with at_line(line + 2, interrupt):
            held.__exit__(None, None, None)
    except Interrupted:
        return True
    return False


@pytest.fixture
def lines():
    yield itertools.count(1, 1 if LONG else 11)
    gc.collect()  # a coroutine that was never begun must not warn in a later test


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("kind", ["lock", "semaphore", "election", "job", "lease"])
@slow_variants
def test_nothing_is_held_after_an_interrupt_at_any_line_of_exit(client, name, kind, lines):
    for line in lines:
        if not interrupt_exit(hold(client, kind, name), line):
            break
        wait_until(lambda: not any(each.lease for each in client.range(prefix=name)), f"it is free after line {line}")
    assert line > 20


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_interrupt_of_an_inner_block_leaves_the_outer_one_its_lock(client, name, lines):
    lock = client.lock(name, reentrant=True)
    for line in lines:
        with lock:
            if not interrupt_exit(lock.__enter__(), line):
                break
            assert lock.locked()
        assert not lock.locked()
    assert line > 20


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("is_nested", [True, False])
@pytest.mark.parametrize("guard", [True, False])
def test_thread_can_end_the_block_of_another_one_after_an_interrupt_of_its_own(client, name, guard, is_nested):
    lock = client.lock(name, reentrant=True, guard=guard)
    if is_nested:
        lock.acquire()
    assert interrupt_exit(lock.__enter__(), 1)
    if is_nested:
        lock.release()
    with ThreadPoolExecutor(1) as other:
        other.submit(lock.__enter__).result()
        with pytest.raises(NotHeld, match="began on one thread and ended on another"):
            lock.__exit__(None, None, None)
    assert not lock.locked()


@pytest.mark.parametrize("guard", [True, False])
def test_end_of_a_block_whose_lock_was_released_leaves_the_next_holder_its_lock(client, name, guard):
    lock = client.lock(name, reentrant=True, guard=guard)
    with ThreadPoolExecutor(1) as other:
        with pytest.raises(NotHeld, match="not held by this thread"), lock:  # noqa: PT012
            lock.release()
            other.submit(lock.__enter__).result()
            with pytest.raises(ValueError, match="timeout"):
                lock.acquire(timeout=-5)
        assert lock.locked()
        other.submit(lock.__exit__, None, None, None).result()
    assert not lock.locked()


@pytest.mark.parametrize("guard", [True, False])
def test_released_block_that_ends_in_another_context_leaves_the_next_holder_its_lock(client, name, guard):
    lock = client.lock(name, reentrant=True, guard=guard)
    Context().run(lock.__enter__)
    lock.release()
    with ThreadPoolExecutor(1) as other:
        other.submit(lock.__enter__).result()
        with pytest.raises(NotHeld, match="not held by this thread"):
            lock.__exit__(None, None, None)
        assert lock.locked()
        other.submit(lock.__exit__, None, None, None).result()
    assert not lock.locked()


def interrupt_enter(unheld, line):
    """Returns False if `__enter__` has fewer lines."""
    try:
        with at_line(line, interrupt):
            unheld.__enter__()
    except Interrupted:
        return True
    unheld.__exit__(None, None, None)
    return False


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("step", ["exit", "enter"])
@pytest.mark.parametrize("kind", ["lock", "election"])
@slow_variants
def test_interrupted_block_does_not_guard_the_writes_after_it(client, name, kind, step, lines):
    for line in lines:
        if step == "exit":
            was_interrupted = interrupt_exit(held := hold(client, kind, name), line)
        else:
            was_interrupted = interrupt_enter(held := getattr(client, kind)(name, ttl=600), line)
        if not was_interrupted:
            break
        assert held.acquire() if kind == "lock" else held.campaign()
        client.delete(held.compare().key)
        client.set(f"written-{name}", str(line))  # a block that is still open would refuse this
        with suppress(NotHeld):
            held.release() if kind == "lock" else held.resign()
    assert line > 10


def assert_powerless(client, held, key):
    assert not client.transaction(when=held, then=Put(key, "then"), otherwise=Put(key, "otherwise"))
    for call in (lambda: held.set(key, "set"), lambda: held.delete(key), getattr(held, "ack", held.release)):
        with pytest.raises(NotHeld):
            call()
    assert client.get(key) == b"otherwise"


def let_leases_run_out(monkeypatch):
    now = leases.now
    monkeypatch.setattr(leases, "now", lambda: now() + 600)


@pytest.mark.parametrize("kind", ["lock", "job"])
def test_lost_holder_does_nothing_although_the_cluster_still_has_its_key(client, name, kind, monkeypatch):
    held = hold(client, kind, name, guard=False)
    let_leases_run_out(monkeypatch)
    assert client.exists(held.compare().key)
    assert_powerless(client, held, f"{name}-result")


def test_job_is_no_true_condition_if_another_worker_holds_it_since_the_same_revision(client, name):
    job = hold(client, "job", name)
    with client.lease(60) as of_another_worker:
        client.put(job.compare().key, "", of_another_worker)
        assert not client.transaction(when=job)


@slow_test
async def test_writes_that_wait_for_the_cluster_are_not_sent_after_the_loss(lone, monkeypatch):  # noqa: F811
    async with AsyncClient(lone.addresses, 60) as client:
        await client.queue("queue").put("job")
        job, lock = await client.queue("queue", ttl=600).take(), await client.lock("lock", 600).__aenter__()
        lone.nodes[0].kill()
        writes = lock.set("key", ""), client.transaction(when=lock, then=Put("key", "")), job.set("key", "")
        outcomes = asyncio.gather(*writes, return_exceptions=True)
        await asyncio.sleep(0)
        let_leases_run_out(monkeypatch)
        await asyncio.to_thread(lone.nodes[0].start)
        assert {*map(type, await outcomes)} <= {NotHeld, OutcomeUnknown}
        assert (await client.get("key"), await client.queue("queue").count()) == (None, 1)


@slow_test
@pytest.mark.parametrize("is_restored", [False, True])
def test_late_acknowledgement_goes_only_to_the_same_cluster(lone, tmp_path, monkeypatch, is_restored):  # noqa: F811
    with lone.client(timeout=1) as client:
        with timeout_of(client):
            job = hold(client, "job", "queue")
            client.backup(tmp_path / "backup")
        lone.nodes[0].kill()
        with pytest.raises(OutcomeUnknown, match="repeats the acknowledgement"), job:
            pass
        let_leases_run_out(monkeypatch)
        if is_restored:
            restore(lone.nodes[0], tmp_path / "backup")
            assert client.queue("queue", ttl=600).take().attempts == 2
        else:
            lone.nodes[0].start()
            with timeout_of(client):
                wait_until(lambda: not client.queue("queue").count(), "the job is acknowledged", 60)


@pytest.mark.usefixtures("no_exchanges")
def test_repeated_ack_does_not_report_success_for_a_job_that_was_lost_meanwhile(client, name, monkeypatch):
    async def lose_job_and_request(call):
        if call.code != Code.ACK_JOB:
            return await finish(call)
        monkeypatch.undo()
        await client._store.revoke(lease)
        raise OutcomeUnknown("no response", "DEADLINE_EXCEEDED")

    queue, finish = client.queue(name), client._store.finish
    queue.put("job")
    job = queue.take(through_outages=True)
    lease = client.entry(job.compare().key).lease
    monkeypatch.setattr(client._store, "finish", lose_job_and_request)
    with pytest.raises(OutcomeUnknown):
        job.ack()
    assert queue.take(30).attempts == 2


@pytest.mark.parametrize(("timeout", "expected"), [(NotApplied, NotHeld), (OutcomeUnknown, OutcomeUnknown)])
@pytest.mark.usefixtures("no_exchanges")
def test_ack_that_waits_through_outages_ends_if_the_job_is_lost_as_an_attempt_times_out(
    client, name, monkeypatch, timeout, expected
):
    async def lose_job_and_time_out(call):
        if call.code != Code.ACK_JOB:
            return await finish(call)
        monkeypatch.undo()
        await client._store.revoke(lease)
        assert job.lost.wait(60)
        raise timeout("no member responds", "UNAVAILABLE")

    queue, finish = client.queue(name, ttl=3), client._store.finish
    queue.put("job")
    job = queue.take(through_outages=True)
    lease = client.entry(job.compare().key).lease
    monkeypatch.setattr(client._store, "finish", lose_job_and_time_out)
    with pytest.raises(expected):
        job.ack()


@pytest.mark.parametrize("was_applied", [True, False], ids=["applied", "the hold was deleted"])
@pytest.mark.usefixtures("no_exchanges")
def test_repeated_ack_finds_out_whether_an_attempt_that_timed_out_was_applied(client, name, monkeypatch, was_applied):
    async def lose_response(call):
        if call.code != Code.ACK_JOB:
            return await finish(call)
        monkeypatch.undo()
        await (finish(call) if was_applied else client._store.apply(Code.DELETE, hold_key, b"", b""))
        raise OutcomeUnknown("no response", "DEADLINE_EXCEEDED")

    queue, finish = client.queue(name), client._store.finish
    queue.put("job")
    job = queue.take(through_outages=True)
    hold_key = job.compare().key
    monkeypatch.setattr(client._store, "finish", lose_response)
    with nullcontext() if was_applied else pytest.raises(OutcomeUnknown):
        job.ack()
    assert (queue.count(), job.lost.is_set()) == ((0, False) if was_applied else (1, True))


@slow_test
def test_holders_do_nothing_in_a_restored_cluster_that_has_their_keys(lone, tmp_path):  # noqa: F811
    [node] = lone.nodes
    with ThreadPoolExecutor() as threads, lone.client(timeout=2) as client:
        with timeout_of(client):
            held = [hold(client, kind, kind, guard=False) for kind in ("lock", "job")]
            client.queue("patient").put("job")
            patient = client.queue("patient", ttl=600).take(through_outages=True)
            client.backup(tmp_path / "backup")
        node.kill()
        acking = threads.submit(patient.ack)  # it waits for the cluster, and so follows the restored one
        shutil.rmtree(node.data_dir)
        words = ["restore", str(tmp_path / "backup"), "1", node.address, "--data-dir", str(node.data_dir)]
        assert run([sys.executable, "-m", "raftkv", *words], ROOT, 60).status == 0
        node.start()
        assert isinstance(acking.exception(60), NotHeld | OutcomeUnknown)
        with timeout_of(client):
            for each in held:
                assert client.exists(each.compare().key)
                assert_powerless(client, each, "result")
            assert [client.queue(name).count() for name in ("job", "patient")] == [1, 1]


@slow_test
async def test_acquire_goes_on_with_a_new_lease_if_its_first_one_is_lost_before_a_retry(lone, monkeypatch):  # noqa: F811
    async with AsyncClient(lone.addresses, 60) as client:
        async with client.lock("lock", 600) as lock:  # the client keeps this lease for the next lock
            pass
        lone.nodes[0].pause()
        acquiring = asyncio.create_task(lock.acquire())
        await asyncio.sleep(0)
        with timeout_of(client, 0.2), pytest.raises(NotApplied):
            await client.get("key")
        let_leases_run_out(monkeypatch)
        lone.nodes[0].kill()
        await asyncio.to_thread(lone.nodes[0].start)
        assert (await acquiring, lock.locked()) == (True, True)
