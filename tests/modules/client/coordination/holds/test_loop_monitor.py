"""An event loop counts as stalled only while it runs nothing new."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client.coordination.holds.loop_monitor import LoopMonitor


@pytest.fixture
def block():
    """Blocks the caller for so many seconds of the monitor's time, and returns the stall that it has measured."""

    def block(monitor, seconds):
        for _ in range(4 * seconds):
            background.submit(monitor.check, next(times)).result()
        return monitor.stalled_s

    times = itertools.count(0, 0.25)
    with ThreadPoolExecutor(1) as background:
        yield block


async def test_one_long_step_is_a_stall(block):
    assert block(LoopMonitor(asyncio.get_running_loop(), 0), 20) > 19


async def test_steps_of_many_busy_tasks_do_not_add_up(block):
    async def step():
        return block(monitor, 2)

    monitor = LoopMonitor(asyncio.get_running_loop(), 0)
    assert max(await asyncio.gather(*[step() for _ in range(10)])) <= 2


async def test_callback_that_an_interrupt_has_ended_is_no_stall(block):
    monitor = LoopMonitor(loop := asyncio.get_running_loop(), 0)
    block(monitor, 1)
    loop._ready.pop()
    await asyncio.sleep(0)
    assert block(monitor, 1) < 1
