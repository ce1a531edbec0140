"""A call of the client, from its submission to its outcome, and the way to wait for that.

Ctrl-C, a signal handler or a finalizer may interrupt a caller at any line, so a call has no lock. Two rules replace it:

* A waiter first adds its callback and then reads `outcome`. The client first sets `outcome` and then runs the
  callbacks. So no waiter is missed.
* The session *claims* a call before it first sends it, and the caller claims it to cancel it. Only one claim succeeds.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from raftkv.client.errors import NOT_READ, Error, NotApplied, OutcomeUnknown, WrongValue
from raftkv.client.failures import received_error
from raftkv.client.waiting import NEVER, Mailbox, call_soon
from raftkv.wire import raft_pb2 as wire

if TYPE_CHECKING:
    import asyncio

_LOG: Final = logging.getLogger("concurrent.futures")

GET: Final = -1
KEYS: Final = -2
CALL: Final = -3
EXISTS: Final = -4
TTL: Final = -5
GET_MANY: Final = -6
"""These codes exist only in the client; those of writes are in protocol/operations.py. CALL calls a method of etcd's
API: the call's `key` is the method's name, and its `value` is the request."""
READS: Final = {GET: wire.VALUES, EXISTS: wire.EXISTENCE, TTL: wire.TIMES_TO_LIVE, GET_MANY: wire.VALUES_TOGETHER}
"""The reads of keys. Calls with the same code share a request."""

WRITE, READ, METHOD = range(3)
"""The kinds of calls. Each has its own queue, and a request has calls of one kind."""
_KINDS: Final = {**dict.fromkeys(READS, READ), KEYS: READ, CALL: METHOD}

PENDING: Final = object()
CANCELLED: Final = object()


class RequestOutcome(NamedTuple):
    """The result of a write of etcd's API."""

    is_done: bool
    """False only for a transaction whose comparisons did not hold."""
    revision: int
    """The store's revision after the request. As in etcd, it is 1 in a new store; the state machine counts from 0."""
    has_changed: bool
    """Whether the request is a transaction that has changed a key."""
    response: bytes
    """The response without its header. It is empty if the request was applied at an earlier attempt whose response was
    lost."""


class Applied(NamedTuple):
    """The result of an operation that returns a revision or a value."""

    is_done: bool
    revision: int
    """As etcd counts them; 0: the operation has changed nothing."""
    value: bytes = b""


class PendingCall:
    """It has the attributes of an `Operation` (protocol/operations.py), so that it can be encoded like one."""

    __slots__ = (
        *("code", "key", "value", "expected", "deadline", "kind", "size"),
        *("outcome", "callbacks", "future", "order", "sequence", "was_sent", "in_doubt"),
        *("_claim", "is_withdrawn", "is_submitted", "is_void"),
    )

    def __init__(self, code: int, key: bytes, value: bytes, expected: bytes, deadline: float) -> None:
        """`deadline` is in seconds of `time.monotonic`."""
        self.code: Any = code
        self.key = key
        self.value = value
        self.expected = expected
        self.deadline = deadline
        self.kind = _KINDS.get(code, WRITE)
        self.size = len(key) + len(value) + len(expected)
        self.outcome: Any = PENDING
        """Once the call has ended: its result, an Error, or CANCELLED."""
        self.callbacks: list[Callable[[PendingCall], object]] = []
        self.future: asyncio.Future[None] | None = None
        """Wakes the task that waits for the call."""
        self.order = 0
        """The position among the client's calls, in the order of their submission."""
        self.sequence = 0
        """The number of a write in the session; 0: none yet."""
        self.was_sent = False
        self.in_doubt = 0
        """The number of attempts that may have had an effect. An attempt counts from when it is sent, until a response
        proves that it had none."""
        self._claim = [None]
        """The thread that removes the item has claimed the call. That is atomic, and callers must take no lock."""
        self.is_withdrawn = self.is_submitted = False
        self.is_void: Callable[[], bool] | None = None
        """Whether the lock or job in whose name the call is made is lost. It is checked before each attempt."""

    def claim(self) -> bool:
        """Return whether this is the first claim."""
        try:
            self._claim.pop()
        except IndexError:
            return False
        return True

    def withdraw(self) -> bool:
        """Claim the call for its caller. Returns whether it has not been sent, and never will be."""
        self.is_withdrawn = self.is_withdrawn or self.claim()
        return self.is_withdrawn

    def error(self, code: str, text: str) -> Error:
        """Create the call's error. Its class and text say whether a write may have been applied."""
        if self.kind == WRITE and self.in_doubt:
            return received_error(OutcomeUnknown, code, text, "the write may have been applied")
        consequence = "the write was not applied" if self.kind == WRITE else NOT_READ
        return received_error(WrongValue if code == "INVALID_ARGUMENT" else NotApplied, code, text, consequence)

    def wait(self, timeout: float | None) -> bool:
        """Block until the call has ended, or for `timeout` seconds. Returns whether it has ended."""
        if self.outcome is PENDING:
            done: Mailbox[PendingCall] = Mailbox()
            self.callbacks.insert(0, done.put)  # before the program's callbacks, which may take long
            if self.outcome is PENDING and done.take(NEVER if timeout is None else time.monotonic() + timeout) is None:
                with suppress(ValueError):
                    self.callbacks.remove(done.put)
        return self.outcome is not PENDING

    def result(self) -> Any:
        """Return the result of a call that has ended, or raise its Error."""
        if not isinstance(self.outcome, Error):
            return self.outcome
        try:
            raise self.outcome
        finally:
            del self  # the traceback refers to this frame

    def run_callbacks(self, logged: type[BaseException] = Exception) -> None:
        """Call each callback once. Exceptions of the type `logged` are only logged."""
        while self.callbacks:
            try:
                callback = self.callbacks.pop(0)
            except IndexError:
                return  # another thread was quicker
            try:
                callback(self)
            except logged:
                _LOG.exception("exception calling callback for a future of raftkv")


class UnattendedCall(PendingCall):
    """The call of a future. No caller waits for it who could fall back on old_nodes.py. So if the cluster seems to lack
    its operation, the session waits for a new status before it fails the call."""

    __slots__ = ()


class ManyKeysCall(PendingCall):
    """Reads keys at one moment. The result has their values, or is None if one response could not hold them."""

    __slots__ = ("keys",)

    def __init__(self, keys: list[bytes], deadline: float) -> None:
        super().__init__(GET_MANY, b"", b"", b"", deadline)
        self.keys, self.size = keys, sum(map(len, keys))


def keys_of(calls: Sequence[PendingCall]) -> list[bytes]:
    """The keys of a request with these reads."""
    if calls[0].code == GET_MANY:
        return [key for call in cast("Sequence[ManyKeysCall]", calls) for key in call.keys]
    return [call.key for call in calls]


def notify(calls: Iterable[PendingCall]) -> None:
    """Wake the threads and tasks that wait for these calls, which have ended. An event loop is woken only once."""
    loops: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
    for call in calls:
        if call.future is not None:
            loops.setdefault(call.future.get_loop(), []).append(call.future)
        elif call.callbacks:
            call.run_callbacks(BaseException)  # SystemExit must not end a thread of the client
    for loop, futures in loops.items():
        call_soon(loop, _wake_tasks, futures)


def _wake_tasks(futures: list[asyncio.Future[None]]) -> None:
    try:
        for future in futures:
            if not future.done():  # else its task was cancelled
                future.set_result(None)
    except BaseException:  # Ctrl-C: if the loop runs again, it has to wake the other tasks
        futures[0].get_loop().call_soon(_wake_tasks, futures)
        raise
