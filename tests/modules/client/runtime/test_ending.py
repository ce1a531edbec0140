"""Which exceptions shorten the wait for a release."""

import asyncio

import anyio
import pytest

from raftkv.client.runtime.ending import is_ending
from tests.support.long_tests import quick_test

pytestmark = quick_test


async def time_out_in_asyncio():
    await asyncio.wait_for(asyncio.Future(), 0.001)


async def time_out_in_anyio():
    with anyio.fail_after(0.001):
        await asyncio.Future()


async def is_ending_after(function):
    try:
        await function()
    except TimeoutError:
        return is_ending()
    raise AssertionError("no timeout")


@pytest.mark.parametrize("time_out", [time_out_in_asyncio, time_out_in_anyio])
async def test_timeout_is_an_ordinary_error_although_it_comes_from_a_cancellation(time_out):
    assert not await is_ending_after(time_out)


@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit, asyncio.CancelledError])
async def test_cleanup_that_fails_does_not_hide_the_ending(kind):
    try:
        raise kind
    except kind:
        assert is_ending()
        try:
            raise OSError
        except OSError:
            assert is_ending()


@pytest.mark.parametrize("time_out", [time_out_in_asyncio, time_out_in_anyio])
async def test_cleanup_that_times_out_does_not_hide_a_cancellation(time_out):
    async def program():
        asyncio.current_task().cancel()
        try:
            await asyncio.Future()
        except asyncio.CancelledError:
            return await is_ending_after(time_out)

    assert await asyncio.create_task(program())
