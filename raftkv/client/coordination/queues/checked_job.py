"""Keeps the end of a handler or of a block from acknowledging a job that the program has not finished.

A call of `release` or `fail` without `await` has no effect, although the job was meant to stay. A transaction with
`acking` has none if it is not awaited, or if it takes the other branch. The job would then be gone without its writes.
"""

from collections.abc import Coroutine
from typing import Any, Final

from raftkv.client.arguments import Seconds
from raftkv.client.coordination.queues.jobs import AckJob, AsyncJob

_NOT_AWAITED: Final = "the call of `{0}` has had no effect: with asyncio, write `await job.{0}()`"
_HAS_FAILED: Final = (
    "the call of `{0}` has failed, so the job stays in its queue. To finish it anyway, call `job.ack()`"
)
_NOT_ACKED: Final = (
    "no transaction has carried out `job.acking()`, so the job stays in its queue: a condition has chosen the other "
    "branch, or the transaction was not awaited or has failed. To finish the job anyway, call `job.ack()`"
)


class CheckedJob[V](AsyncJob[V]):
    """A job whose `release` and `fail` are plain functions, which run even if nothing awaits their coroutines."""

    _settling_call = ""
    """`release` or `fail`, once the program has called that method."""
    _is_call_awaited = False
    _has_called_acking = False

    def acking(self) -> AckJob:
        self._has_called_acking = True
        return super().acking()

    def release(self, delay: Seconds = 0, *, count_attempt: bool = True) -> Coroutine[Any, Any, None]:
        self._settling_call = "release"
        return self._release(delay, count_attempt)

    def fail(self, reason: str) -> Coroutine[Any, Any, None]:
        self._settling_call = "fail"
        return self._fail(reason)

    async def _release(self, delay: Seconds, count_attempt: bool) -> None:
        self._is_call_awaited = True
        await super().release(delay, count_attempt=count_attempt)

    async def _fail(self, reason: str) -> None:
        self._is_call_awaited = True
        await super().fail(reason)

    def _why_unfinished(self) -> RuntimeError | None:
        """Return an error if the program has made a call that should have settled the job, but has not."""
        if self._is_settled:
            return None
        if self._settling_call:
            return RuntimeError((_HAS_FAILED if self._is_call_awaited else _NOT_AWAITED).format(self._settling_call))
        if self._has_called_acking and not self._ticket.is_ack_in_doubt:  # an unknown outcome has its own error
            return RuntimeError(_NOT_ACKED)
        return None

    async def _end_block(self, has_failed: bool) -> None:
        if not has_failed and (error := self._why_unfinished()):
            await self._end_block(has_failed=True)
            raise error
        await super()._end_block(has_failed)
