"""The errors of the client library. Each is a `NotApplied` or an `OutcomeUnknown`.

`NotApplied` is definite: the call had no effect, and will have none. `OutcomeUnknown` means that a write may have
reached the log: it may have been applied, may be applied later, or may never be. A write ends like this if it was
sent, and the client could not find out its result.
"""

from collections.abc import Mapping
from enum import Enum
from types import MappingProxyType
from typing import Any, Final

NOT_READ: Final = "nothing was read"
NOT_DONE: Final = "nothing was done"


class Error(Exception):
    """A call that failed. `str(error)` is one line. For a write, it says whether the write may have been applied."""

    refused: Mapping[Any, NotApplied] = MappingProxyType({})
    """After `set_many` or a view's `update`: the keys that were certainly not stored, each with its own error."""
    unknown: Mapping[Any, OutcomeUnknown] = MappingProxyType({})
    """After `set_many` or a view's `update`: the keys that may have been stored, each with its own error."""
    _default_code = "UNKNOWN"
    _has_timed_out = False
    """Whether the call was retried until its deadline. If so, `code` only says how the last attempt failed."""
    _kind: Enum | None = None
    """A `FailureKind` of failures.py."""
    _consequence = ""
    """The end of the message, which says what the failure means for the caller. Empty unless `_because` has created the
    error."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code or self._default_code
        """The name of a gRPC status:

        * `UNAVAILABLE`: no leader was found, or the connection to it was lost.
        * `DEADLINE_EXCEEDED`: no response arrived within the timeout.
        * `INVALID_ARGUMENT`: a key or value is too long, the backup file already exists, or the backup's directory does
          not exist.
        * `UNAUTHENTICATED`: the password is wrong, the cluster requires a login, or a certificate is not accepted.
        * `PERMISSION_DENIED`: the user lacks the permission for this call.
        * `OUT_OF_RANGE`: the cluster no longer keeps the revision that a read or a watch asks for, or a counter would
          overflow.
        * `RESOURCE_EXHAUSTED`: the store is full, a quota is reached, a node is overloaded or is already sending two
          backups, or too many calls are waiting in this client.
        * `FAILED_PRECONDITION`: the call is not possible in the current state. Examples are an invalid membership
          change, a blocking call in a callback, a watch that was opened before a fork, and a backup that can't be
          written.
        * `ABORTED`: the client's session had expired when it retried a write, users or roles changed while the
          connection was lost, a new leader did not take over in time, or another item of `set_many` is invalid.
        * `CANCELLED`: the client was closed.
        * `DATA_LOSS`: a backup arrived damaged, a transaction was applied but its response is lost, or the cluster's
          data was replaced by an older copy during a watch.
        * `INTERNAL`: the client cannot understand the response. Check whether the node runs a different version.
        """
        self._reason = message
        """The message without its last part, which says what the failure means for the caller."""

    @classmethod
    def _because(cls, reason: str, consequence: str, code: str) -> Error:
        error = cls(f"{reason}; {consequence}" if consequence else reason, code)
        error._reason = reason
        error._consequence = consequence
        return error

    def _copy(self) -> Error:
        """Return an equal error without a traceback. An object that stores an error stores and raises only copies: the
        frames of a traceback refer to that object, so only the garbage collector could free it."""
        copy = type(self).__new__(type(self))
        copy.args = self.args
        vars(copy).update(vars(self))
        if self.__cause__ is not None:
            copy.__cause__ = self.__cause__
        return copy


class NotApplied(Error):
    """The call certainly had no effect. Every read that fails raises this class."""


class OutcomeUnknown(Error):
    """The write may have been applied, may be applied later, or may never be; but it is applied at most once."""


class WrongValue(NotApplied, ValueError):
    """An argument has an invalid value, or a stored value cannot be decoded. Nothing has been done, unless the
    message of a view's `pop` says otherwise."""

    _default_code = "INVALID_ARGUMENT"
    value: bytes | None = None
    """The stored bytes that could not be decoded; None if the error has another cause."""


class WrongType(NotApplied, TypeError):
    """An argument has a wrong type; nothing has been done."""

    _default_code = "INVALID_ARGUMENT"


class NotHeld(NotApplied, RuntimeError):
    """The client does not hold the lock or the semaphore's permit, or is not the present winner of its
    `Client.election`, perhaps because its lease has ended. Nothing has been done."""

    _default_code = "FAILED_PRECONDITION"


class WaitTimeout(NotApplied, TimeoutError):
    """`Queue.wait` has reached its timeout. Programs catch it as `TimeoutError`."""

    _default_code = "DEADLINE_EXCEEDED"


class Compacted(NotApplied):
    """The cluster's history no longer has changes that a watch has to report, or the revision of a scan. Newer changes
    have displaced them, or a client has compacted the history."""

    def __init__(self, revision: int, text: str = "") -> None:
        super().__init__(text or f"changes before revision {revision} are no longer kept", "OUT_OF_RANGE")
        self.revision = revision
        """The first revision at which a watch can begin. After a scan, it is only a lower bound."""

    def __setstate__(self, state: dict[str, Any] | None) -> None:
        super().__setstate__(state)
        self.args = (self._reason,)  # pickle has passed the message to `__init__` as the revision


def has_timed_out(error: Error) -> bool:
    """Whether the call has failed at its deadline, whatever the code of its last attempt was."""
    return error._has_timed_out


def partly_done(error: Error, consequence: str) -> Error:
    """Return the `OutcomeUnknown` of a call with several writes, of which one has failed with `error`."""
    unknown = OutcomeUnknown._because(error._reason, consequence, error.code)
    unknown._has_timed_out = error._has_timed_out
    return unknown


def restated(error: Error, kind: type[Error], consequence: str) -> Error:
    """Return an error with the reason and the code of `error`, but with another class and consequence."""
    new = kind._because(error._reason, consequence, error.code)
    new._has_timed_out = error._has_timed_out
    new._kind = error._kind
    return new


def not_done(kind: type[NotApplied], reason: str, code: str) -> Error:
    """Return an error whose message adds to the reason that nothing was done."""
    return kind._because(reason, NOT_DONE, code)


def reason_of(error: Error) -> str:
    """Return the message without its last part, which says what the failure means for the caller."""
    return error._reason
