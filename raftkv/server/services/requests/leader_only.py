"""The one path of the native API's requests: limits, authorization, the budget for waiting requests, and the replica.

A stream (stream_requests.py) has many requests, each with an id, and a unary call (client_calls.py) has one. They only
decode a request and encode its response.

No thread waits for an outcome: the replica passes it to a `_Waiter`, which responds. With a waiting thread for each
call, a node served less than a third as many.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.operations import (
    OPERATIONS,
    OUTDATED,
    Code,
    Result,
    codes_of,
    codes_where,
    has_any,
    without_operations,
)
from raftkv.common.protocol.versions import OLDEST_VERSION, STATE_VERSION
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.accounts import Account
from raftkv.core.replica.inputs import (
    Applied,
    NotLeader,
    Outcome,
    Query,
    Refused,
    ReplicaCaller,
    Served,
    Unknown,
    Write,
)
from raftkv.core.state.entries import proposal_of
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import lease_of, pack_head
from raftkv.core.state.store import Found
from raftkv.server.api.native.context import ClientContext
from raftkv.server.services.admission.lease_limit import GRANT_NOTHING, UNCOUNTED_BYTES
from raftkv.server.services.admission.oversized import find_oversized
from raftkv.server.services.auth.authorize import Authorization
from raftkv.server.services.auth.batches import authorize_batch, denied_keys
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import ReadKeys
from raftkv.server.services.coordination.queues import bytes_to_take
from raftkv.server.services.failures import NOT_STORABLE
from raftkv.server.services.requests.key_lists import KeyList, find_keys
from raftkv.wire import raft_pb2 as wire

Reasons = Mapping[int, str]
Refusals = Mapping[int, RpcError]
"""Position of an operation or a key -> why it is refused, in order."""
NOT_READ: Final = Found([], 0)
"""The result of a read that has read nothing, so that the client has to ask for all keys again."""
_NEW_OPERATIONS: Final = codes_where(lambda row: row.version > OLDEST_VERSION)
_WITH_TTL: Final = codes_where(lambda row: "delay" in row.layout.kinds or {"key", "ttl"} <= row.layout.kinds.keys())
_EMPTY: Final = pack_head(0, 0, 1)
"""A record with an empty value."""
_REQUEST: Final = int(Code.REQUEST)


class NativeRequests:
    """The requests of one call. A method raises RpcError if it refuses a whole request. Each `respond` gets the result,
    in any thread. It sends the response, or raises RpcError."""

    def __init__(self, context: ClientContext, account: Account, caller: Caller) -> None:
        self.context = context
        self.account = account
        self.caller = caller
        """Renewed before each request, unless it is unchecked."""
        self._may_grant = False
        """Whether the batch that was checked last may grant a lease. It is proposed before the next one is checked."""
        self._stream_id = 0
        """See `Write.stream`."""

    def is_waiting(self) -> bool:
        """Whether the call's queued requests should still be proposed."""
        raise NotImplementedError

    def fail(self, id: int, cause: RpcError | NotLeader | Unknown, is_write: bool) -> None:
        """Respond to a request that has no result."""
        raise NotImplementedError

    def refuse(self, denied: Reasons, invalid: Reasons, outdated: Reasons) -> Refusals:
        """Return the errors for the operations or keys of a request that are refused. The rest of the request is still
        carried out."""
        refused = {at: RpcError(StatusCode.FAILED_PRECONDITION, reason) for at, reason in outdated.items()}
        refused |= {at: RpcError(StatusCode.INVALID_ARGUMENT, reason) for at, reason in invalid.items()}
        refused |= {at: RpcError(StatusCode.PERMISSION_DENIED, reason) for at, reason in denied.items()}
        return dict(sorted(refused.items()))

    def refuse_excess(self, excess: Refusals, others: Refusals) -> Refusals:
        """Like `refuse`, for the operations that would exceed a quota or the limit of leases."""
        return dict(sorted({**excess, **others}.items()))

    def check_batch(self, batch: bytes, is_forwarded: bool = False) -> tuple[bytes, Refusals]:
        """Return the batch to propose, which may be empty, and the errors of the refused operations, which are removed
        from the batch. `is_forwarded`: another member has authorized the batch."""
        # The limits come first: checking the rights to millions of keys would block all clients.
        invalid = self.context.limits.check_batch(batch, is_forwarded)
        denied: Reasons = {}
        if not (is_forwarded or self.caller.is_unchecked):
            batch, denied = authorize_batch(self.caller, batch, invalid)
        codes = codes_of(batch)
        state = self.context.host.state
        may_be_new = state.cluster_version < STATE_VERSION and has_any(codes, _NEW_OPERATIONS)
        outdated = self._find_outdated(codes) if may_be_new else {}
        refused: Refusals = {}
        if denied or invalid or outdated:
            refused = self.refuse(denied, invalid, outdated)
        if _REQUEST in codes and (oversized := find_oversized(state, batch, refused, is_forwarded)):
            refused = self.refuse_excess(oversized, refused)
        self._may_grant = codes.translate(None, GRANT_NOTHING) != b""
        limit = self.context.server.leases.limit
        user = self.caller.name
        if self._may_grant and (grants := limit.check_batch(batch, len(codes), refused, user, is_forwarded)):
            refused = self.refuse_excess(grants, refused)
        if refused:
            batch = without_operations(batch, refused)
        if has_any(codes, _WITH_TTL):
            state.expects_deadline = True
        if _REQUEST in codes:
            self.context.server.leases.prepare_for(batch)
        return batch, refused

    def _find_outdated(self, codes: bytes) -> Reasons:
        """Find the operations that not every member can apply."""
        supported = {code: self.context.host.supports(OPERATIONS[code].version) for code in set(codes)}
        if None in supported.values():  # the client sends the batch again
            text = (
                "it is not known yet whether all members support this operation: each has to respond to a leader once"
            )
            raise RpcError(StatusCode.FAILED_PRECONDITION, text)
        return {position: OUTDATED for position, code in enumerate(codes) if not supported[code]}

    def propose(
        self, id: int, batch: bytes, auth_revision: int, respond: Callable[[Sequence[Result]], None], text: str = ""
    ) -> None:
        """Propose a checked batch. For the arguments see `proposal_of`."""
        if taken := bytes_to_take(self.context.host.state.jobs, batch):
            waiter: ReplicaCaller = _TakingWaiter(self, id, len(batch), respond, taken)
        else:
            waiter = _Waiter(self, id, len(text.encode() or batch), respond, is_write=True)
        if self._may_grant and self.context.requests.used > UNCOUNTED_BYTES:
            waiter = self.context.server.leases.limit.count_pending(batch, waiter)
        self.context.host.enqueue(Write(proposal_of(batch, auth_revision, text), waiter, taken > 0, self._stream_id))

    def read_keys(
        self, id: int, keys: Sequence[bytes], size: int, respond: Callable[[Refusals, Found], None], read: int = 0
    ) -> None:
        """Read the keys that the caller may read. `size` is the request's size, and `read` a `wire.Read`. `respond`
        gets NOT_READ if the caller has lost a right meanwhile."""
        caller = self.caller
        host = self.context.host
        invalid = self.context.limits.check_keys(keys)
        denied = {} if caller.is_unchecked else denied_keys(caller, keys)
        refused: Refusals = {}
        if denied or invalid:
            refused = self.refuse(denied, invalid, {})
            # Replace refused keys by the empty key, which never exists. If a denied key were read, the size of its
            # value could show in the response.
            keys = [b"" if position in refused else key for position, key in enumerate(keys)]

        def respond_if_allowed(found: Found) -> None:
            if caller.is_outdated:
                try:
                    Authorization(caller, [ReadKeys(key) for key in keys if key]).check()
                except RpcError:
                    found = NOT_READ
            respond(refused, _without_values(found) if read == wire.EXISTENCE else found)

        def find(machine: StateMachine) -> Found:
            found = machine.find_each(keys)
            if read != wire.TIMES_TO_LIVE:
                return found
            time_left = self.context.server.leases.time_left(machine)
            leases = [lease_of(record) if record else 0 for record in found.records]
            return Found([_EMPTY + b"%d" % time_left(lease) if lease else None for lease in leases], 0)

        needs_lock = read in (wire.TIMES_TO_LIVE, wire.VALUES_TOGETHER)
        found = NOT_READ if len(refused) == len(keys) else None if needs_lock else host.read_under_lease(keys)
        if found is None:
            host.enqueue(Query(find, _Waiter(self, id, size, respond_if_allowed), keys))
        else:
            respond_if_allowed(found)

    def list_keys(self, id: int, prefix: bytes, respond: Callable[[Sequence[bytes]], None]) -> None:
        """`respond` gets the keys with this prefix, sorted."""
        authorization = Authorization(self.caller, [ReadKeys(*prefix_range(prefix))])

        def respond_if_allowed(keys: KeyList) -> None:
            if not self.caller.is_unchecked:
                authorization.check()
            respond(keys.read())

        self.caller.require(authorization.permissions)
        find = partial(find_keys, self.context.server.sorter, prefix)
        self.context.host.enqueue(Query(find, _ListWaiter(self, id, len(prefix), respond_if_allowed)))


def _without_values(found: Found) -> Found:
    return Found([record and _EMPTY for record in found.records], 0)


class _Waiter:
    """Receives the outcome of a write or a read (ReplicaCaller). The request counts towards the budget until then, even
    if its call has ended earlier."""

    __slots__ = ("_id", "_is_write", "_requests", "_reserved", "_respond")

    def __init__(
        self, requests: NativeRequests, id: int, size: int, respond: Callable[[Any], None], is_write: bool = False
    ) -> None:
        self._reserved = requests.context.requests.reserve(size, requests.account)
        self._requests = requests
        self._id = id
        self._respond = respond
        self._is_write = is_write

    def is_waiting(self) -> bool:
        return self._requests.is_waiting()

    def respond(self, outcome: Outcome) -> None:
        requests = self._requests
        requests.context.requests.release(self._reserved, requests.account)
        if isinstance(outcome, (Applied, Served)):
            try:
                self._respond(outcome.results if isinstance(outcome, Applied) else outcome.value)
            except RpcError as error:
                requests.fail(self._id, error, self._is_write)
        elif isinstance(outcome, Refused):
            requests.fail(self._id, NOT_STORABLE, self._is_write)
        else:
            requests.fail(self._id, outcome, self._is_write)


class _TakingWaiter(_Waiter):
    """Receives the outcome of a write that takes large jobs. The memory for its response is reserved in advance, since
    the write can't be refused afterwards."""

    __slots__ = ("_taken",)

    def __init__(
        self, requests: NativeRequests, id: int, size: int, respond: Callable[[Any], None], taken: int
    ) -> None:
        requests.context.response_budget.reserve(taken, requests.account)
        self._taken = taken
        try:
            super().__init__(requests, id, size, respond, is_write=True)
        except RpcError:
            requests.context.response_budget.release(taken, requests.account)
            raise
        requests.context.large_takes.add(taken)

    def respond(self, outcome: Outcome) -> None:
        super().respond(outcome)
        self._requests.context.response_budget.release(self._taken, self._requests.account)
        self._requests.context.large_takes.add(-self._taken)


class _ListWaiter(_Waiter):
    """Receives a `KeyList`. A background thread responds with a long one, which would hold the replica's lock too
    long."""

    __slots__ = ()

    def respond(self, outcome: Outcome) -> None:
        if isinstance(outcome, Served) and outcome.value.takes_long:
            self._requests.context.run_long(partial(super().respond, outcome))
        else:
            super().respond(outcome)
