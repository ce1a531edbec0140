"""A client's calls, one object for each. The subclasses of `Call` pass the result to a waiting thread, or to a future.

The pipeline ends a call with `finish` or `fail`, or with `drop` if its caller has cancelled it. A call has the
attributes of an `Operation` (protocol/operations.py), so that it can be encoded like one.

A caller may cancel its call just when the pipeline is about to send it. A lock would not do here, since a thread that
is interrupted (Ctrl-C) might never release it. Instead, the pipeline *claims* a call before it sends it, and the caller
claims it before it cancels it. Only the first claim succeeds. If a call has to be sent again, and certainly had no
effect, the pipeline withdraws its claim, so the call can be cancelled again.
"""

from __future__ import annotations

import threading
from enum import Enum
from typing import Any, Final, NamedTuple

from raftkv.client.access.refusals import explain
from raftkv.client.errors import Error, NotApplied, OutcomeUnknown, WrongValue
from raftkv.compiling import mypyc_attr
from raftkv.protocol.operations import Code

GET: Final = -1
KEYS: Final = -2
CALL: Final = -3
"""These codes exist only in the client, not in the log. GET and KEYS are reads. CALL calls a method of etcd's API: the
call's `key` is the method's name, and its `value` is the request. Calls with the codes KEYS and CALL do not share a
message with others."""

SET: Final = Code.SET
PUT: Final = int(Code.PUT)
"""Calls with this code or REQUEST are writes of etcd's API. Like SET, and unlike a CALL, they are sent in the client's
session. Their answer is a RequestOutcome."""
INCREMENT: Final = int(Code.INCREMENT)
"""Its answer is the new number."""


class RequestOutcome(NamedTuple):
    """The result of a request of etcd's API that writes."""

    is_done: bool
    """False only for a transaction whose comparisons did not hold."""
    revision: int
    """The store's revision after the request. As in etcd, it is 1 in a new store; the state machine counts from 0."""
    has_changed: bool
    """Whether the request is a transaction that has changed a key."""
    response: bytes
    """The response without its header. It is empty if the request was applied at an earlier attempt whose response was
    lost."""


class State(Enum):
    WAITING = "waiting"
    """It will be sent."""
    IN_FLIGHT = "in flight"
    """It has been sent, and is not answered yet."""
    ENDED = "ended"
    """It is finished or was given up, and will not be sent again."""


# Access to an Enum's members is slow, and each call changes its state three times.
WAITING: Final = State.WAITING
IN_FLIGHT: Final = State.IN_FLIGHT
ENDED: Final = State.ENDED


@mypyc_attr(allow_interpreted_subclasses=True)
class Call:
    """One operation of a client. The attributes that `__init__` sets after `deadline` are for the pipeline."""

    __slots__ = (
        "code",
        "deadline",
        "expected",
        "has_callbacks",
        "in_doubt",
        "key",
        "order",
        "sequence",
        "session",
        "state",
        "unclaimed",
        "units",
        "value",
    )

    __deletable__ = ("unclaimed",)

    def __init__(self, code: Code | int, key: bytes, value: bytes, expected: bytes, deadline: float) -> None:
        """`deadline` is in seconds of `time.monotonic`."""
        self.code: Any = code
        self.key = key
        self.value = value
        self.expected = expected
        self.deadline = deadline
        self.state: State = WAITING
        self.in_doubt = False
        """The call has been sent, and may have been applied although there was no answer."""
        self.order = 0
        """The position of this write among all writes of the client, in the order in which they were first sent; 0: not
        sent yet. Unlike `sequence`, it continues in a new session."""
        self.sequence = 0
        """The sequence number in the session; 0: none yet."""
        self.session = 0
        """The session to which `sequence` belongs."""
        self.units = 0
        """The size of a large call while it waits in the outbox, in units of `outbox.SMALL_BYTES`."""
        self.unclaimed = True
        self.has_callbacks = False
        """Whether `run_callbacks` does anything."""

    @property
    def is_write(self) -> bool:
        return bool(self.code > 0)

    def claim(self) -> bool:
        """Claim the call, to send it or to cancel it. Returns whether this was the first claim.

        If several threads try at once, `del` raises for all but one. In a compiled class, `del` of a missing attribute
        does not raise. But the read before it does, and no other thread runs between the two.
        """
        try:
            if self.unclaimed:
                del self.unclaimed
        except AttributeError:
            return False
        return True

    def finish(self, answer: Any) -> None:
        """The call has succeeded. `answer` is the result of a read, a RequestOutcome, or whether a write's condition
        held."""
        raise NotImplementedError

    def fail(self, error: Error) -> None:
        raise NotImplementedError

    def drop(self) -> None:
        """End a call that its caller has cancelled. The pipeline may call this method more than once."""

    def run_callbacks(self) -> None:
        """Call the callbacks, after `finish` or `fail`."""

    def wake(self) -> None:
        """Wake the thread that waits for the call. This comes last, after the callbacks and after new calls have been
        sent, because the woken thread competes for the interpreter lock."""

    def error(self, code: str, text: str) -> Error:
        """Create the call's error. Its class and text say whether a write may have been applied."""
        text = explain(text) or text
        if self.is_write and self.in_doubt:
            return OutcomeUnknown(f"{text}; the write may have been applied", code)
        kind = WrongValue if code == "INVALID_ARGUMENT" else NotApplied
        return kind(f"{text}; {'the write was not applied' if self.is_write else 'nothing was read'}", code)

    def result_of(self, answer: Any) -> Any:
        return None if self.code == SET else answer


class BlockingCall(Call):
    """A call for which a thread waits. The thread waits on a plain lock: this is fastest, and can be interrupted at any
    time."""

    __slots__ = ("_answer", "_done", "_error")

    _answer: Any
    """Not set before `finish`."""

    def __init__(self, code: Code | int, key: bytes, value: bytes, expected: bytes, deadline: float) -> None:
        super().__init__(code, key, value, expected, deadline)
        self._done = threading.Lock()
        self._done.acquire()
        self._error: Error | None = None

    def finish(self, answer: Any) -> None:
        self._answer = answer

    def fail(self, error: Error) -> None:
        self._error = error

    def wake(self) -> None:
        self._done.release()

    def wait(self, seconds: float) -> bool:
        """Wait for the end of the call. Returns False if it has not ended within this time."""
        return self._done.acquire(timeout=seconds)

    def result(self) -> Any:
        """Return the result, after `wait` has returned True. Raises an Error if the call has failed."""
        if self._error is not None:
            raise self._error
        try:
            answer = self._answer
        except AttributeError:  # an exception, such as MemoryError, has interrupted the thread that finishes the calls
            self.in_doubt = True
            raise self.error("INTERNAL", "the client has failed while it processed the answer") from None
        return None if self.code == SET else answer
