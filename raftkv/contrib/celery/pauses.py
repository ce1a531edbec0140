"""Finds out whether the queues of a worker's reserved tasks have been paused since the worker took them.

One read each second covers all queues, however many tasks there are. A worker without reserved tasks reads nothing.
"""

import time
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

from raftkv import AsyncClient, Error
from raftkv.client.internal import PAUSE, PAUSED


class Pauses:
    INTERVAL_S: Final = 1.0

    def __init__(self, key_of: Callable[[str], str]) -> None:
        """`key_of` returns the name under which the cluster knows a queue."""
        self._key_of = key_of
        self._paused_at: dict[str, float] = {}
        """For each queue that the last read has found paused, when that read began (time.monotonic)."""

    def is_paused(self, queue: str, taken_at: float) -> bool:
        """Whether the queue was found paused after a job was taken from it. Safe from any thread.

        A pause that was seen before the take must have ended, or the cluster would not have delivered the job.
        """
        return self._paused_at.get(queue, taken_at) > taken_at

    async def read(self, client: AsyncClient, queues: Collection[str]) -> None:
        """Read the pauses of these queues.
        A read that fails changes nothing, so an outage does not count as a pause."""
        began = time.monotonic()
        with suppress(Error):
            values = await client.get_many([self._key_of(name).encode() + PAUSE for name in queues]) if queues else []
            self._paused_at = {name: began for name, value in zip(queues, values, strict=True) if value == PAUSED}
