"""Reads and writes keys, ranges and transactions."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

from raftkv.common.protocol import checks
from raftkv.common.protocol.errors import ERRORS, NO_SPACE, error_of
from raftkv.common.protocol.operations import Operation, Result, Status
from raftkv.common.protocol.protobuf import only_header
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.etcd.ranges import range_of_one_key, read_range
from raftkv.core.state.etcd.responses import SMALL_BYTES, LargeResponse, range_response
from raftkv.core.state.etcd.transactions import transact
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.sorting import Sorter
from raftkv.server.services.admission.comparisons import refusal_if_costly
from raftkv.server.services.admission.oversized import refusal_if_oversized
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.failures import TOO_LARGE, too_large_message
from raftkv.server.services.host import RunInBackground
from raftkv.server.services.kv.deletion_log import DeletionLog
from raftkv.server.services.kv.range_reads import RangeRead, RangeReads
from raftkv.server.services.methods import Pending, Respond
from raftkv.server.services.requests.proposer import Proposer
from raftkv.wire.etcd import rpc_pb2 as rpc


class HasHeader(Protocol):
    @property
    def header(self) -> rpc.ResponseHeader: ...


class KV:
    """Serves the KV service. The methods that take a request, a `caller` and `respond` are of the type `Method`."""

    def __init__(
        self,
        proposer: Proposer,
        sorter: Sorter,
        run_in_background: RunInBackground,
        max_operations: int,
        max_request_bytes: int = checks.MAX_REQUEST_BYTES,
        lacks_budget: Callable[[bool], bool] = lambda _: False,
        raise_nospace: Callable[[Respond], None] | None = None,
    ) -> None:
        """`max_operations` is the most comparisons in a transaction, and the most operations in each of its branches.
        `max_request_bytes` is the size of the largest write. For `lacks_budget` see `RangeReads`. `raise_nospace`
        raises the alarm NOSPACE after a write has exceeded the quota, and calls its argument when it has finished."""
        self._raise_nospace = raise_nospace
        self._proposer = proposer
        self.ranges = RangeReads(proposer, sorter, run_in_background, lacks_budget)
        self.deletions = DeletionLog()
        self._max_operations = max_operations
        self._max_request_bytes = max_request_bytes
        self.failed_writes = 0
        """The number of writes for which the proposer returned an RpcError, for metrics. Errors of the state machine do
        not count. The number may be slightly too low, since threads change it without a lock."""
        self.read_transactions = 0
        """The number of transactions without writes, for metrics. Like `failed_writes`, it may be slightly too low."""

    def range(self, request: rpc.RangeRequest, caller: Caller, respond: Respond) -> None:
        checks.check_range(request)
        select = partial(read_range, request=request)
        RangeRead(self.ranges, [request], select, caller, respond).begin(request.serializable)

    def encoded_range(
        self, request: rpc.RangeRequest, caller: Caller, respond: Respond, is_sent_whole: bool = False
    ) -> Pending | None:
        """Like `range`, for a client: the response may also be encoded already, or be a `LargeResponse`."""
        key = request.key
        is_serializable = request.serializable
        # The fast path is for a request with only a short key, and perhaps `serializable`, which its size reveals: two
        # bytes precede a key of less than 128 bytes, and `serializable` takes two. Any other request is longer.
        if not key or request.ByteSize() != len(key) + (4 if is_serializable else 2):
            checks.check_range(request)
            select = partial(range_response, request=request)
            return RangeRead(self.ranges, [request], select, caller, respond, is_sent_whole).begin(is_serializable)
        read = partial(self._read_one_key, request, key)
        self._proposer.read(read, caller, respond, is_serializable, (key,), partial(self._read_without_lock, caller))
        return None

    def _read_without_lock(self, caller: Caller, keys: Sequence[bytes], *, confirmed_in: int = 0) -> object:
        """The `Shortcut` for `_read_one_key`."""
        host = self._proposer.host
        found = host.read_with_revision(keys[0], confirmed_in=confirmed_in)
        # Checked after the read: the key may have been written since authentication was enabled.
        if found is None or (caller.is_unchecked and host.state.auth.enabled):
            return None
        record, revision = found
        if record is not None and len(record) > SMALL_BYTES:
            return None
        return range_of_one_key(self._proposer.encoded_header(revision), keys[0], record)

    def _read_one_key(self, request: rpc.RangeRequest, key: bytes, machine: StateMachine) -> object:
        header = self._proposer.encoded_header(machine.revision)
        record = machine.find(key)
        if record is None or len(record) <= SMALL_BYTES:
            return range_of_one_key(header, key, record)
        response = range_response(machine, request)
        response.header.MergeFromString(header)
        return response

    def put(self, request: rpc.PutRequest, caller: Caller, respond: Respond) -> None:
        checks.check_put(request)
        self.write(put_operation(request), caller.revision, respond)

    def delete_range(self, request: rpc.DeleteRangeRequest, caller: Caller, respond: Respond) -> None:
        checks.check_delete_range(request)
        self.write(request_operation(RequestKind.DELETE_RANGE, request), caller.revision, respond, caller)

    def txn(self, request: rpc.TxnRequest, caller: Caller, respond: Respond) -> Pending | None:
        """Carry out a transaction. If it reads, the response may be a `LargeResponse`."""
        only_reads = checks.check_transaction(request, self._max_operations)
        host = self._proposer.host
        if refusal := refusal_if_costly(host.state, request):
            raise refusal
        if only_reads:
            self.read_transactions += 1
            ranges = [op.request_range for op in (*request.success, *request.failure)]
            is_serializable = all(each.serializable for each in ranges) and bool(ranges)
            ranges += [rpc.RangeRequest(key=compare.key, range_end=compare.range_end) for compare in request.compare]
            select = partial(transact, request=request)
            return RangeRead(self.ranges, ranges, select, caller, respond).begin(is_serializable)
        if request.reserve and host.is_leader and (refusal := refusal_if_oversized(host.state, request)):
            raise refusal
        self.write(request_operation(RequestKind.TXN, request), caller.revision, respond, caller)
        return None

    def compact(self, request: rpc.CompactionRequest, caller: Caller, respond: Respond) -> None:
        self.write(request_operation(RequestKind.COMPACT, request), caller.revision, respond)

    # ---- what the other services use too -----------------------------------------------------------------------------

    def write(self, operation: Operation, auth_revision: int, respond: Respond, deleter: Caller | None = None) -> None:
        """Apply an operation, and pass its response to `respond`. If the operation may delete a range, `deleter` is its
        caller, for the log of large deletions."""
        size = len(operation.key) + len(operation.value)
        if size > self._max_request_bytes:
            largest = self._max_request_bytes + checks.GRPC_MARGIN_BYTES
            respond(TOO_LARGE if size <= largest else too_large_message(size, largest))
            return
        # If the alarm NOSPACE is raised already, this write's failure must not raise it again: an operator may disarm
        # the alarm while the write is pending.
        raise_nospace = None if self._raise_nospace is None or self._has_nospace() else self._raise_nospace

        def on_outcome(outcome: Result | RpcError) -> None:
            if deleter is not None and isinstance(outcome, Result):
                self.deletions.applied(deleter, operation, outcome)
            if isinstance(outcome, RpcError):
                self.failed_writes += 1
                respond(outcome)
            elif outcome.status is Status.FAILED:
                if raise_nospace is not None and ERRORS[outcome.value] is NO_SPACE and not self._has_nospace():
                    raise_nospace(lambda _: respond(NO_SPACE))
                else:
                    respond(ERRORS[outcome.value])
            elif outcome.status is Status.NO_SPACE:
                # A prefix quota is full, which must not raise the alarm for all keys.
                respond(error_of(outcome.value, outcome.response))
            elif outcome.response is None:  # `Code.PUT`
                respond(only_header(self._proposer.encoded_header(outcome.revision)))
            elif isinstance(outcome.response, LargeResponse) and outcome.response.has_copies:
                self.ranges.run_in_background(partial(self._read_copies, outcome.response, outcome.revision, respond))
            else:
                respond(self._with_header(outcome.response, outcome.revision))

        self._proposer.write(operation, auth_revision, on_outcome)

    def read(self, read: Callable[[StateMachine], HasHeader], caller: Caller, respond: Respond) -> None:
        """Respond with the result of `read`, which may raise RpcError."""

        def read_with_header(machine: StateMachine) -> HasHeader:
            return self._with_header(read(machine), machine.revision)

        self._proposer.read(read_with_header, caller, respond)

    def _has_nospace(self) -> bool:
        alarms = self._proposer.host.state.alarms
        return bool(alarms) and rpc.NOSPACE in [kind for _, kind in alarms.copy()]  # this copy is atomic

    def _read_copies(self, response: LargeResponse, revision: int, respond: Respond) -> None:
        response.read_copies()
        respond(self._with_header(response, revision))

    def _with_header(self, response: HasHeader, revision: int) -> HasHeader:
        response.header.MergeFromString(self._proposer.encoded_header(revision))
        return response
