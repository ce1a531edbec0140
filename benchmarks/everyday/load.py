"""Repeats a call with many callers, and compares two rates."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from itertools import batched
from typing import Final, NamedTuple

from raftkv import Error

type Call = Callable[[int], Awaitable[object]]
"""Takes the number of the caller, or of the item."""

VALUE: Final = "v" * 100
_IN_FLIGHT: Final = 1000


class Turn(NamedTuple):
    rate: float
    """Successful calls a second."""
    failed: int
    caller_us: float = 0.0
    """The CPU time of a call in the calling process, where that is measured."""


async def repeat(call: Call, callers: int, seconds: float) -> Turn:
    """Each caller begins its next call when it has the response. It makes at least one."""
    began, done, failed = time.monotonic(), 0, 0

    async def caller(number: int) -> None:
        nonlocal done, failed
        while True:
            try:
                await call(number)
                done += 1
            except Error, TimeoutError:
                failed += 1
            if time.monotonic() >= began + seconds:
                return

    await asyncio.gather(*map(caller, range(callers)))
    return Turn(done / (time.monotonic() - began), failed)


async def fill(call: Call, count: int) -> None:
    numbers = iter(range(count))

    async def lane() -> None:
        for number in numbers:
            await call(number)

    try:
        await asyncio.gather(*(lane() for _ in range(_IN_FLIGHT)))
    except Error as error:
        raise RuntimeError(f"{count:,} items can't be written: {error}") from None


def ratio(first: float, second: float) -> float:
    return first / second if second else float("inf")


def median_run[Run](runs: Sequence[Run], ratio_of: Callable[[Run], float]) -> Run:
    """The run whose ratio is the median, or the lower of the two in the middle.

    A table shows this run whole, because the medians of the rates need not have the median's ratio."""
    return sorted(runs, key=ratio_of)[(len(runs) - 1) // 2]


def cell(turns: Sequence[Turn]) -> str:
    """The ratio and both rates of the median run. Each run has four turns, in the order A B B A."""
    rates = [turn.rate for turn in turns]
    runs = [((a1 + a2) / 2, (b1 + b2) / 2) for a1, b1, b2, a2 in batched(rates, 4)]
    first, second = median_run(runs, lambda run: ratio(*run))
    return f"**{ratio(first, second):.2f}x** {first:,.0f} / {second:,.0f}"
