"""Refuses and ends the calls of etcd's API that this member can't serve, so that their clients go to another member.

* A removed member refuses all calls. (In etcd, the process exits.)
* A learner serves only reads of its own state, as in etcd, since it may lack much of the log.
* A member that knows no leader refuses clients that have sent the metadata `hasleader: true`. Without this metadata, a
  watch at a partitioned member stays open, and gets no events. But a member that has just started, or takes part in an
  election, is about to know its leader. It accepts these calls, and they wait like all others.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

from raftkv.protocol.operations import Operation
from raftkv.replica.replica import Status
from raftkv.rpc import StatusCode
from raftkv.rpc.call import AnyCall, Call, Receiver, Refusal, at_end
from raftkv.server.failures import NO_CONNECTION, NO_LEADER, NOT_FOR_LEARNERS, SERVER_STOPPED, STATUSES, Failure
from raftkv.wire.etcd import rpc_pb2 as rpc

_PATIENCE: Final = 3
"""If no leader is known for this many election timeouts, open streams that require one are ended, as in etcd."""
_LONGEST_TICK_S: Final = 0.2
"""The most that one tick adds to the time without a leader. Otherwise, after the process was suspended, the whole pause
would count, although the member has had no time to hear of a leader."""
_NOT_REPEATED: Final = (
    *(Operation, rpc.PutRequest, rpc.DeleteRangeRequest, rpc.TxnRequest, rpc.CompactionRequest),
    *(rpc.MemberAddRequest, rpc.MemberRemoveRequest, rpc.MemberUpdateRequest, rpc.MemberPromoteRequest),
    *(rpc.AuthenticateRequest, rpc.AuthStatusRequest, rpc.AuthEnableRequest, rpc.AuthDisableRequest),
    *(rpc.AuthUserAddRequest, rpc.AuthUserDeleteRequest, rpc.AuthUserChangePasswordRequest),
    *(rpc.AuthUserGrantRoleRequest, rpc.AuthUserRevokeRoleRequest, rpc.AuthRoleAddRequest, rpc.AuthRoleDeleteRequest),
    *(rpc.AuthRoleGrantPermissionRequest, rpc.AuthRoleRevokePermissionRequest),
)
"""Requests that etcd's Go client repeats only if it knows that the first attempt had no effect. NO_CONNECTION says so.
An `Operation` is a decoded PutRequest."""


class Admission:
    def __init__(self, status: Callable[[], Status], election_timeout: float, start_s: float = 0.0) -> None:
        """`start_s`: how long a member that has just started may take to hear of a leader."""
        self._status = status
        self._patience_s = _PATIENCE * election_timeout
        self._ticked_at = time.monotonic()
        self._leaderless_s = 0.0
        """For how long no leader has been known."""
        self._election_timeout = election_timeout
        self._start_s = start_s
        self._led_term = 0
        """The latest term whose leader was known; 0: none since the start."""
        self._is_stopped = False
        self._streams: dict[AnyCall, bool] = {}
        """Open stream -> whether it requires a leader. Needs no lock, since single operations on a dict are atomic."""
        self._refusal = self._find_refusal()

    @property
    def refusal(self) -> Failure | None:
        """The reason why this member refuses calls; None if it serves them. The last tick's refusal is checked again,
        since a node says that it is ready as soon as it has its vote."""
        return None if self._refusal is None else self._find_refusal()

    def _find_refusal(self) -> Failure | None:
        status = self._status()
        if status.is_removed or self._is_stopped:
            return SERVER_STOPPED
        return None if status.has_vote else NOT_FOR_LEARNERS

    def _lacks_leader(self, call: AnyCall) -> bool:
        """Whether the call requires a leader, and none is known or expected."""
        return _requires_leader(call) and not (status := self._status()).leader_id and not self._expects_leader(status)

    def _expects_leader(self, status: Status) -> bool:
        if not self._led_term:
            return self._leaderless_s < self._start_s
        # Thanks to PreVote, a partitioned member keeps its term. In a transfer of the leadership, the term grows.
        return status.term > self._led_term and self._leaderless_s < self._election_timeout

    def stop(self) -> None:
        """Refuse all further calls."""
        self._is_stopped = True
        self._refusal = SERVER_STOPPED

    def refusal_of(self, request: object, call: AnyCall) -> Failure | None:
        """Return why this member can't serve a unary call; None if it can."""
        if self._lacks_leader(call):
            return NO_LEADER
        refusal = self.refusal
        if refusal is None or (refusal is NOT_FOR_LEARNERS and _is_for_learners(request)):
            return None
        return NO_CONNECTION if isinstance(request, _NOT_REPEATED) else refusal

    def stream(self, begin: Callable[[Call], Receiver]) -> Callable[[Call], Receiver]:
        """Make a streaming method refuse calls that this member can't serve. If it can't serve an open call any more,
        `tick` ends the call."""

        def begin_if_served(call: Any) -> Receiver:
            if (refusal := self.refusal) is not None:
                raise refusal_with(refusal)
            if self._lacks_leader(call):
                raise refusal_with(NO_LEADER)
            self._streams[call] = _requires_leader(call)
            at_end(call, lambda: self._forget(call))
            return begin(call)

        return begin_if_served

    def _forget(self, call: AnyCall) -> None:
        self._streams.pop(call, None)

    def tick(self) -> None:
        """Update the refusal, and end streams that can't be served any more. Called several times a second."""
        now = time.monotonic()
        since_last_tick, self._ticked_at = now - self._ticked_at, now
        refusal = self._refusal = self._find_refusal()
        status = self._status()
        if status.leader_id:
            self._leaderless_s, self._led_term = 0.0, status.term
        else:
            self._leaderless_s += min(since_last_tick, _LONGEST_TICK_S)
        if refusal is None and (self._leaderless_s < self._patience_s or self._expects_leader(status)):
            return
        for call, requires_leader in list(self._streams.items()):
            if refusal is not None or requires_leader:
                finish(call, refusal or NO_LEADER)


def _requires_leader(call: AnyCall) -> bool:
    return call.request.fields.get(b"hasleader") == b"true"


def _is_for_learners(request: object) -> bool:
    return isinstance(request, rpc.StatusRequest) or (isinstance(request, rpc.RangeRequest) and request.serializable)


def finish(call: AnyCall, failure: Failure) -> None:
    call.finish(STATUSES[failure.status], failure.text)


def refusal_with(failure: Failure) -> Refusal:
    return Refusal(StatusCode.UNAVAILABLE, failure.text)
