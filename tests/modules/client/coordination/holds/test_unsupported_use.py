"""Pickling an object of a client, and awaiting one without asyncio, raise errors that name the cause."""

import copy
import pickle

import pytest

from raftkv import AsyncClient

OBJECTS = {
    "queue": ["unsupported"],
    "queue_group": [["unsupported"]],
    "lock": ["unsupported"],
    "semaphore": ["unsupported", 2],
    "election": ["unsupported"],
    "lease": [60],
    "watch": ["unsupported"],
    "mirror": ["unsupported"],
}
CALLS = {
    "enter": lambda client: client.__aenter__(),
    "get": lambda client: client.get("key"),
    "entry": lambda client: client.entry("key"),
    "status": lambda client: client.status(),
    "put": lambda client: client.queue("unsupported").put("job"),
    "take": lambda client: client.queue("unsupported").take(),
    "lock": lambda client: client.lock("unsupported").acquire(),
    "semaphore": lambda client: client.semaphore("unsupported", 2).acquire(),
    "lease": lambda client: client.lease(60).grant(),
    "watch": lambda client: client.watch("key").__aenter__(),
    "mirror": lambda client: client.mirror("key").__aenter__(),
}


def assert_not_pickled(made):
    with pytest.raises(TypeError, match=r"cannot be pickled.*pass the client and the name"):
        pickle.dumps(made)


@pytest.mark.parametrize("method", OBJECTS)
def test_pickling_says_what_to_pass_instead(client, method):
    assert_not_pickled(getattr(client, method)(*OBJECTS[method]))


@pytest.mark.parametrize("method", OBJECTS)
async def test_pickling_for_asyncio_says_what_to_pass_instead(addresses, method):
    async with AsyncClient(addresses) as client:
        assert_not_pickled(getattr(client, method)(*OBJECTS[method]))


async def test_queue_can_be_copied_but_its_job_cannot_be_pickled(addresses):
    async with AsyncClient(addresses) as client:
        queue = copy.copy(client.queue("copied"))
        await queue.put("job")
        async with await queue.take() as job:
            assert_not_pickled(job)


@pytest.mark.parametrize("name", CALLS)
def test_other_event_loop_is_named_as_the_cause(addresses, run_in_loop, name):
    client = AsyncClient(addresses)
    with pytest.raises(RuntimeError, match="does not support trio"):
        CALLS[name](client).send(None)  # as trio runs a coroutine
    run_in_loop(client.close())
