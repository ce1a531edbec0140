"""Reports a client's single requests to the server's `Traffic`. A forwarded request is reported only by the member that
forwards it."""

import time
from collections.abc import Iterable, Sequence
from random import random
from typing import Any, Final

from raftkv.common.protocol.client_identity import HEADER, MAX_HEADER_BYTES
from raftkv.common.protocol.operations import Result, Status, codes_of, decode_batch, has_any
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import AnyCall, at_end
from raftkv.common.rpc.errors import RpcError
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import Permission
from raftkv.server.services.failures import OPEN_MEMBERS
from raftkv.server.services.observation import classify
from raftkv.server.services.observation.classify import ADMINISTRATIVE, DENIED, FAILED, OK, OUTCOMES, READS
from raftkv.server.services.observation.clients import Origin
from raftkv.server.services.observation.request_log import REFUSED
from raftkv.server.services.observation.traffic import SAMPLED, Traffic

_HEADER: Final = HEADER.encode()
_OUTCOMES: Final = {code: OUTCOMES.get(code.value[0], FAILED) for code in StatusCode}
_NEVER_SLOW: Final = ADMINISTRATIVE | {"lock", "campaign", "authenticate"}
"""The kinds that are never logged as slow, since they wait for other clients or members, or hash a password."""
_LOGGED_IN_FULL: Final = (OPEN_MEMBERS,)
"""The refusals whose text is logged. It names no key, and says what the operator has to change."""


def origin_of(call: AnyCall, user: str) -> Origin:
    fields = call.request.fields
    header = fields.get(_HEADER, b"")
    user_agent = fields.get(b"user-agent", b"")
    return user, call.account.host, header[:MAX_HEADER_BYTES], user_agent[:MAX_HEADER_BYTES]


class CallMeter:
    """Measures one request. It does not keep the request's values, since MAX_WAITING_BYTES would not count them."""

    user = ""
    response_bytes = 0
    caller: Caller | None = None
    permissions: Iterable[Permission] = ()
    error: RpcError | None = None
    """The error with which the request has failed. It is more exact than the call's status, which for locks is always
    UNKNOWN."""

    def __init__(self, traffic: Traffic, call: AnyCall, kind: str, request: Any = None) -> None:
        self._traffic = traffic
        self._call = call
        self._began = time.monotonic()
        self.kind = "alarm_list" if kind == "alarm" and not request.action else kind
        self.key = classify.key_of_request(request)
        self.request_bytes: int = 0 if request is None else request.ByteSize()
        self.change = request if self.kind in ADMINISTRATIVE else None

    def note_batch(self, batch: bytes, results: Sequence[Result]) -> None:
        """Log each administrative change in a batch. In all other respects, a batch counts as one request."""
        if self.caller and has_any(codes_of(batch), classify.MAY_ADMINISTER):
            client = self._traffic.clients.find(origin_of(self._call, self.caller.name))
            operations = decode_batch(batch).operations
            for kind, operation, result in zip(classify.kinds_of(operations), operations, results, strict=False):
                if kind in ADMINISTRATIVE and result.status in (Status.DONE, Status.NOT_DONE):
                    self._traffic.note_change(client, kind, operation, classify.outcome_of_change(kind, result.status))

    def end_with_call(self) -> None:
        if self._call.account.is_limited:
            at_end(self._call, self._call_ended)

    def _call_ended(self) -> None:
        self.end(_OUTCOMES[self._call.code])

    def end(self, outcome: str = OK) -> None:
        """Report the request, which has ended with `outcome`. If `error` is set, its outcome counts instead."""
        traffic = self._traffic
        caller = self.caller
        kind = self.kind
        key = self.key
        if not self._call.account.is_limited:
            return
        client = traffic.clients.find(origin_of(self._call, caller.name if caller else self.user))
        client.request_bytes += self.request_bytes
        client.response_bytes += self.response_bytes
        if kind in READS:
            client.reads += 1
        else:
            client.writes += 1
        outcome = classify.outcome_of(self.error) if self.error else outcome
        if outcome == DENIED and caller:
            key = classify.denied_key(caller, self.permissions) or key
        # Do not report this as a denial: a node's web page asks about all leases to find those that its user may read.
        if outcome == DENIED and kind == "lease_time_to_live":
            outcome = FAILED
        if outcome != OK:
            traffic.note_failure(client, kind, key, outcome)
            if self.error and self.error.kind in _LOGGED_IN_FULL:
                traffic.log.add(REFUSED, client, kind, self.error.details)
        elif random() < SAMPLED:
            traffic.clients.sample(client, [key], 1 / SAMPLED)
        if self.change is not None:
            traffic.note_change(client, kind, self.change, outcome)
        if (seconds := time.monotonic() - self._began) >= traffic.slow_s and kind not in _NEVER_SLOW:
            traffic.note_slow(client, kind, key, seconds)
