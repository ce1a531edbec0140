"""Notices that a program has called a job's `release` or `fail` without `await`.

Such a call has no effect. The end of the handler or of the block would then acknowledge a job that was meant to stay.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any, Final, TypeVar

from raftkv.client.arguments import Seconds
from raftkv.client.coordination.queues.jobs import AsyncJob

V = TypeVar("V")
_NOT_AWAITED: Final = "the call of `{0}` has had no effect: with asyncio, write `await job.{0}()`"


class CheckedJob(AsyncJob[V]):
    """A job whose `release` and `fail` are plain functions, which run even if nothing awaits their coroutines."""

    _settling_call = ""
    """`release` or `fail`, once the program has called that method."""

    def release(self, delay: Seconds = 0, *, count_attempt: bool = True) -> Coroutine[Any, Any, None]:
        self._settling_call = "release"
        return self._release(delay, count_attempt)

    def fail(self, reason: str) -> Coroutine[Any, Any, None]:
        self._settling_call = "fail"
        return super().fail(reason)

    def _release(self, delay: Seconds, count_attempt: bool) -> Coroutine[Any, Any, None]:
        return super().release(delay, count_attempt=count_attempt)

    def _missing_await(self) -> RuntimeError | None:
        """Return the error for a call that has not been awaited, if there is one."""
        if self._settling_call and not self._is_settled:
            return RuntimeError(_NOT_AWAITED.format(self._settling_call))
        return None

    async def _end_block(self, has_failed: bool) -> None:
        if not has_failed and (error := self._missing_await()):
            await self._end_block(has_failed=True)
            raise error
        await super()._end_block(has_failed)
