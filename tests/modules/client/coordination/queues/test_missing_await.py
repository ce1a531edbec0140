"""A job stays in its queue if a block calls its `release` or `fail` without `await`, or with a wrong argument."""

import asyncio
from uuid import uuid4

import pytest

from raftkv import AsyncClient, Client, WrongType


@pytest.mark.parametrize(("method", "argument"), [("fail", "no funds"), ("release", 5)])
@pytest.mark.parametrize("uses_work", [False, True])
async def test_block_keeps_a_job_whose_return_was_not_awaited(addresses, caplog, method, argument, uses_work):
    async def handle(job):
        stop.set()
        async with job:
            getattr(job, method)(argument).close()

    stop = asyncio.Event()
    async with AsyncClient(addresses) as client:
        queue = client.queue(uuid4().hex)
        await queue.put(1)
        if uses_work:
            await queue.work(handle, stop=stop)
            assert f"await job.{method}()" in caplog.text
        else:
            with pytest.raises(RuntimeError, match=f"await job.{method}"):
                await handle(await queue.take())
        assert (await queue.count(), (await queue.stats()).running) == (1, 0)


@pytest.mark.parametrize("method", ["fail", "release"])
def test_block_keeps_a_job_whose_return_was_refused(addresses, method):
    with Client(addresses) as client:
        queue = client.queue(uuid4().hex)
        id = queue.put(1)
        with pytest.raises(RuntimeError, match=f"`{method}` has failed"), queue.take() as job, pytest.raises(WrongType):
            getattr(job, method)(object())
        assert queue.job(id).state == "waiting"
