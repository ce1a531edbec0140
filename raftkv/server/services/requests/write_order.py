"""Keeps the writes of one stream in order, and in the sessions of its user.

Writes are proposed in the order in which they were sent, and none may overtake an earlier one. So if a write fails
(another member leads, or too many requests wait already), the stream accepts no more writes, and refuses those that are
not proposed yet (`is_broken`). The client then opens another stream, and sends its pending writes again.

When a user loses a right, the state machine refuses the writes that were checked before this change, and would apply
those that are checked after it. So the stream also accepts no more writes if earlier ones are still pending after
such a change, or were refused because of it. If such a refusal does not reach the client, the client repeats the write
on another stream, and gets the refusal that the session has stored. Later writes may have been applied by then, so the
client lets the write fail (client/pipeline/session.py).

Only the revocation of a lease may be applied out of order. The state machine refuses it if the lease has other keys
than at the check, but applies the writes that were proposed with it or soon after it.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import Result, Status, session_of
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.services.admission.limits import invalid
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.requests.session_ids import SessionIds

_UNCHECKED: Final = Result(Status.FAILED, errors.USER_EMPTY.number)
"""The result of a write that was not applied because authentication has been enabled since it was proposed."""
_NOT_APPLIED: Final = Result(Status.SESSION_UNKNOWN)
"""The client gets this result in place of `_UNCHECKED`, so that it sends the write again in a new session."""
_OUTDATED: Final = Result(Status.FAILED, errors.OLD_AUTH_REVISION.number)
"""The result of a write if rights have changed since it was checked, or if the keys of the lease to revoke have
changed."""
_FAILED: Final = Status.FAILED  # a constant, because reading a member of an Enum calls a function


class WriteOrder:
    def __init__(self, caller: Caller) -> None:
        self.stream = id(self)
        """See `Write.stream`."""
        self.is_broken = False
        """Whether a write has failed, so that no later one may be applied. It is never reset."""
        self._open_writes: deque[None] = deque()
        """Counts the batches without a result; single operations on a deque are atomic."""
        self._restricted_at = 0
        """`Auth.restricted_at` when the latest write was checked."""
        self._session_ids = SessionIds(caller.auth.token_key, caller.name) if caller.name else None

    def admit(self, batch: bytes, caller: Caller) -> tuple[bytes, bool]:
        """Return the batch with its session id decrypted (session_ids.py), and whether the batch opens a user's
        session. Raises RpcError if the batch might overtake an earlier write of this stream."""
        session_ids = self._session_ids
        opens_session = False
        if session_ids is not None:
            if caller.auth.restricted_at != self._restricted_at and self._open_writes:
                raise RpcError(StatusCode.FAILED_PRECONDITION, "rights have changed: send the writes again")
            self._restricted_at = caller.auth.restricted_at
            batch, opens_session = session_ids.decrypt_in(batch)
        if self.is_broken:  # check last: `end` sets the flag before it removes its batch from `_open_writes`
            raise RpcError(StatusCode.FAILED_PRECONDITION, "an earlier write of this stream was not carried out")
        return batch, opens_session

    def begin(self) -> None:
        """Count a batch that has passed all checks as pending, until `end`."""
        self._open_writes.append(None)

    def end(self, results: Sequence[Result], revision: int, opens_session: bool) -> Sequence[Result]:
        """Return the results of a batch as the client gets them. `revision` is the auth revision of its check."""
        session_ids = self._session_ids
        failed = [result for result in results if result.status is _FAILED]
        if not revision and _UNCHECKED in failed:
            self.is_broken = True  # authentication may be disabled again, and then later writes would be applied
            results = [_NOT_APPLIED if result == _UNCHECKED else result for result in results]
        if session_ids is not None and _OUTDATED in failed:
            self.is_broken = True  # the client sends this write again
        self._open_writes.pop()
        if session_ids is not None and opens_session:
            results = [Result(each.status, each.value and session_ids.encrypt(each.value)) for each in results]
        return results


class SingleWrite:
    """Takes the place of `WriteOrder` for a call with one request, whose client does not inspect each result."""

    stream = 0

    def admit(self, batch: bytes, caller: Caller) -> tuple[bytes, bool]:
        if not caller.is_unchecked and session_of(batch):  # only streams decrypt ids (session_ids.py)
            raise invalid("while authentication is on, only ServeClientStream takes the writes of a session")
        return batch, False

    def begin(self) -> None:
        """No other write can be pending."""

    def end(self, results: Sequence[Result], revision: int, opens_session: bool) -> Sequence[Result]:
        # UNAUTHENTICATED means that nothing has been done, so all writes must have failed. A batch may fail in part:
        # revoking a lease deletes its keys, and fails if these have changed since the check of the rights.
        first = results[0]
        if first in (_OUTDATED, _UNCHECKED) and results.count(first) == len(results):
            raise errors.ERRORS[first.value].new(StatusCode.UNAUTHENTICATED)
        return results
