"""A bulk write: any number of operations that occupy a single position in the order of a client's calls.

It waits in the session's queue like a single write. At the front of the queue it creates its *parts*, one ordinary call
for each operation, and only as many as the next request can take. So its size does not count towards the limits of the
queue, no I/O step takes long, and the parts are numbered, repeated and refused like any other writes.

Each method that changes the call may be interrupted and repeated (interrupts.py).
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from raftkv.client.errors import Error, partly_done
from raftkv.client.failures import is_lock_lost
from raftkv.client.pipeline.calls import PENDING, PendingCall

type Write = tuple[int, bytes, bytes, bytes]
"""The code, key, value and third field of an `Operation`."""

_STEP_WRITES: Final = 10_000
_STEP_BYTES: Final = 4 << 20


def in_steps(writes: Sequence[Write]) -> Iterator[Sequence[Write]]:
    """Split the writes into bulk writes that are short enough for the client's other calls to wait for one."""
    start = size = 0
    for position, (_, key, value, _) in enumerate(writes):
        if position - start == _STEP_WRITES or size >= _STEP_BYTES:
            yield writes[start:position]
            start, size = position, 0
        size += len(key) + len(value)
    yield writes[start:]


class BulkCall(PendingCall):
    """A call for many writes, which ends after all its parts. Its own outcome is an Error only if it was stopped early,
    as by its timeout.
    """

    def __init__(self, writes: Sequence[Write], deadline: float, max_size: int) -> None:
        """The call counts as at most `max_size` bytes while it waits."""
        super().__init__(writes[0][0], b"", b"", b"", deadline)
        self.writes = writes
        self.count = len(writes) + 1
        for _, key, value, _ in writes:
            self.size = min(self.size + len(key) + len(value), max_size)
            if self.size == max_size:
                break
        self.parts: list[PendingCall] = []
        """The parts whose outcomes are not yet in `_outcomes`, in order."""
        self._outcomes: list[Any] = []

    @property
    def has_more(self) -> bool:
        """Whether some writes have no part yet."""
        return self._next_position() < len(self.writes)

    def next_parts(self, max_count: int, max_bytes: int) -> list[PendingCall]:
        """Create the parts for the next writes, until one of these limits is reached. They come just before this call
        in the client's order."""
        start = self._next_position()
        order = self.order - len(self.writes) + start
        parts: list[PendingCall] = []
        for code, key, value, expected in self.writes[start : start + max_count]:
            part = PendingCall(code, key, value, expected, self.deadline)
            max_bytes -= part.size
            if max_bytes < 0 and parts:
                break
            part.order = order
            part.guard = self.guard
            parts.append(part)
            order += 1
        self.parts += parts
        return parts

    def postpone(self, deadline: float) -> None:
        """Restart the timeout of the call, and of its parts."""
        self.deadline = deadline
        for part in self.parts:
            part.deadline = deadline

    def holds_up(self, call: PendingCall) -> bool:
        """Whether a late call has waited behind this one, while the leader went on responding."""
        is_behind = self.outcome is PENDING and self.order < call.order and not call.was_sent
        return is_behind and bool(self._outcomes) and self.deadline > call.deadline

    def collect(self) -> bool:
        """Replace the leading parts that have ended by their outcomes, to free memory. Returns whether all writes have
        ended.
        """
        outcomes = []
        for part in self.parts:
            if part.outcome is PENDING:
                break
            outcomes.append(part.outcome)
        if outcomes:
            self._outcomes[self._position_of(self.parts[0]) :] = outcomes
            del self.parts[: len(outcomes)]
        return len(self._outcomes) == len(self.writes)

    def outcomes(self, error: Error | None) -> list[Any]:
        """Return the result or the Error of each write. Unfinished writes get `error`, which has ended the caller's
        wait.
        """
        if error is not None and self.outcome is PENDING and not self.withdraw():
            error = partly_done(error, "the write may have been applied")
        parts = self.parts.copy()  # copy these first, since an I/O step may be running `collect`
        outcomes = self._outcomes.copy()
        outcomes += [error] * (len(self.writes) - len(outcomes))
        for part in parts:
            if part.outcome is not PENDING:
                outcomes[self._position_of(part)] = part.outcome
        if self.guard is not None and any(is_lock_lost(each) for each in outcomes if isinstance(each, Error)):
            self.guard.note_refusal()
        return outcomes

    def _position_of(self, part: PendingCall) -> int:
        return part.order - self.order + len(self.writes)

    def _next_position(self) -> int:
        return self._position_of(self.parts[-1]) + 1 if self.parts else len(self._outcomes)
