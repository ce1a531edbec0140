"""The event loop of simulated time."""

import asyncio

from tests.harness.simulation.programs.loop import SimulatedLoop


class Time:
    now = 0.0
    wakes = 0

    def wake(self):
        self.wakes += 1

    def run(self, loop, until):
        loop.run()
        while (when := loop.next_timer()) is not None and when <= until:
            self.now = when
            loop.run()


def test_sleeping_tasks_wake_in_the_order_of_their_times():
    time, told = Time(), []
    loop = SimulatedLoop(lambda: time.now, time.wake)

    async def nap(seconds):
        await asyncio.sleep(seconds)
        told.append((seconds, time.now))

    for seconds in (3.0, 1.0, 2.0, 9.0):
        loop.create_task(nap(seconds))
    time.run(loop, until=5.0)
    assert told == [(1.0, 1.0), (2.0, 2.0), (3.0, 3.0)]
    loop.end()


def test_callback_from_another_thread_wakes_the_loop():
    time, told = Time(), []
    loop = SimulatedLoop(lambda: time.now, time.wake)
    loop.call_soon_threadsafe(told.append, 1)
    assert (time.wakes, told) == (1, [])
    loop.run()
    assert told == [1]


def test_end_of_the_loop_cancels_all_tasks():
    time, told = Time(), []
    loop = SimulatedLoop(lambda: time.now, time.wake)

    async def clean_up():
        try:
            await asyncio.sleep(100)
        finally:
            told.append("cleans up")

    async def work():
        try:
            await asyncio.sleep(100)
        finally:
            await asyncio.create_task(clean_up())

    task = loop.create_task(work())
    loop.run()
    loop.end()
    assert task.cancelled()
    assert told == ["cleans up"]
