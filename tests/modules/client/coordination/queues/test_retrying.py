"""`retry_all`, and `cancel` with `force`."""

import random
from uuid import uuid4

import pytest

from raftkv import AsyncClient, NotApplied, NotHeld, OutcomeUnknown
from raftkv.client.coordination.queues import retrying
from raftkv.client.store import RemoteStore
from tests.modules.client.coordination.queues.test_waiting_for_space import fill


@pytest.fixture
def name():
    return uuid4().hex


@pytest.fixture
def queue(client, name):
    return client.queue(name)


def add_failed(queue, id, ordering_key=None, value=0):
    queue.put(value, id=id, ordering_key=ordering_key)
    assert queue.cancel(id, force=True)


def drain(queue):
    ids = []
    while job := queue.take(timeout=0):
        ids.append(job.id)
        job.ack()
    return ids


@pytest.mark.parametrize("is_shuffled", [False, True])
def test_job_whose_id_was_put_again_does_not_disturb_the_order_of_the_others(queue, monkeypatch, is_shuffled):
    monkeypatch.setattr(retrying, "GROUP", 4)
    monkeypatch.setattr(retrying, "_RETRIED_AT_ONCE", 14)
    ids = [f"{number:02}" for number in range(20)]
    if is_shuffled:
        random.Random(1).shuffle(ids)
    for id in ids:
        add_failed(queue, id, "anna")
    again = ids.pop(2)
    queue.put(0, id=again, ordering_key="anna")
    assert queue.retry_all() == 19
    assert drain(queue) == [again, *ids]
    assert [*queue.failed] == [again]


@pytest.mark.parametrize("page", [2, 200])
def test_refused_job_holds_back_only_the_later_jobs_of_its_ordering_key(client, name, queue, monkeypatch, page):
    monkeypatch.setattr(retrying, "_RETRIED_AT_ONCE", page)
    add_failed(queue, "1", "anna")
    add_failed(queue, "2", "anna", "x" * 700_000)  # more than the reserve
    add_failed(queue, "3", "anna")
    add_failed(queue, "4", "bob")
    add_failed(queue, "5")
    add_failed(queue, "6", "anna")
    client.set_quota(f"{name}/", 750_000)
    fill(client, name, reserve=0)
    with pytest.raises(OutcomeUnknown, match=r"quota.*at least 3 of 6 jobs are back"):
        queue.retry_all()
    assert drain(queue) == ["1", "4", "5"]
    with pytest.raises(NotApplied, match="quota"):
        queue.retry_all()
    client.set_quota(f"{name}/", 5_000_000)
    assert queue.retry_all() == 3
    assert drain(queue) == ["2", "3", "6"]


def test_no_job_overtakes_one_whose_retry_has_an_unknown_outcome(queue, monkeypatch):
    async def lose_request_for_b(store, request, *arguments):
        if any(each.request_put.key.endswith(b"/b") for each in request.success):
            raise OutcomeUnknown("no response", "DEADLINE_EXCEEDED")
        return await transact(store, request, *arguments)

    for id in "cba":
        add_failed(queue, id, "anna")
    transact = RemoteStore.transact
    monkeypatch.setattr(RemoteStore, "transact", lose_request_for_b)
    with pytest.raises(OutcomeUnknown, match="at least 1 of 3"):
        queue.retry_all()
    assert [*queue.failed] == ["a", "b"]


def test_forced_cancel_takes_a_job_from_its_worker(queue):
    queue.put("value", id="a", priority=3)
    job = queue.take()
    assert not queue.cancel("a")
    assert queue.cancel("a", force=True)
    with pytest.raises(NotHeld):
        job.ack()
    assert dict(queue.failed) == {"a": "value"}
    assert not queue.cancel("a", force=True)


async def test_forced_cancel_and_retry_with_asyncio(addresses, name):
    async with AsyncClient(addresses) as client:
        queue = client.queue(name)
        id = await queue.put(1, delay=600)
        assert await queue.cancel(id, force=True)
        assert await queue.retry_all() == 1
        assert (await queue.job(id)).state == "waiting"
