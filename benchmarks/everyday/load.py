"""Repeats a call with many callers, and compares two rates."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from raftkv import Error

Call = Callable[[int], Awaitable[object]]
"""Takes the number of the caller, or of the item."""

VALUE: Final = "v" * 100
_IN_FLIGHT: Final = 1000


class Turn(NamedTuple):
    rate: float
    """Successful calls a second."""
    failed: int


async def repeat(call: Call, callers: int, seconds: float) -> Turn:
    """Each caller begins its next call when it has the response. It makes at least one."""
    began, done, failed = time.monotonic(), 0, 0

    async def caller(number: int) -> None:
        nonlocal done, failed
        while True:
            try:
                await call(number)
                done += 1
            except (Error, TimeoutError):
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


def cell(turns: Sequence[Turn]) -> str:
    """The ratio and both rates, from turns in the order A B B A."""
    first, second = (turns[0].rate + turns[3].rate) / 2, (turns[1].rate + turns[2].rate) / 2
    return f"**{first / second if second else float('inf'):.2f}x** {first:,.0f} / {second:,.0f}"
