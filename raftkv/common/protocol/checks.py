"""Checks requests of etcd's API before they are carried out. These checks do not need the state."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable
from typing import Final

from google.protobuf.message import Message

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import MAX_NAME_BYTES
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.wire.etcd import rpc_pb2 as rpc

MAX_OPERATIONS: Final = 128
"""The most comparisons in a transaction, and the most operations in each of its two branches, by default."""
MAX_REQUEST_BYTES: Final = 3 << 19
"""The largest write, by default: 1.5 MiB, as in etcd."""
GRPC_MARGIN_BYTES: Final = 1 << 19
"""In etcd, the gRPC library refuses a request that exceeds the limit by more than this, with an error of its own."""
MAX_USER_NAME_BYTES: Final = 1024
"""The longest name of a new user or role."""
ENCODING_BYTES: Final = 110
"""The most bytes that a log entry with a single operation has besides the operation's key and value. 60 of them are for
the hash of a password: changes of user accounts are writes, too, and have it in the operation's field `expected`."""

_SORT_ORDERS: Final = frozenset(rpc.RangeRequest.SortOrder.values())
_SORT_TARGETS: Final = frozenset(rpc.RangeRequest.SortTarget.values())


def check_request(request: Message, max_operations: int = MAX_OPERATIONS) -> None:
    """Check a request of any type. Raises RpcError, like all functions here."""
    if isinstance(request, rpc.TxnRequest):
        check_transaction(request, max_operations)
    elif check := _CHECKS.get(type(request)):
        check(request)


def check_range(request: rpc.RangeRequest) -> None:
    _require_key(request.key)
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        raise errors.INVALID_SORT.new()


def check_put(request: rpc.PutRequest) -> None:
    _require_key(request.key)
    if request.ignore_value and request.value:
        raise errors.VALUE_PROVIDED.new()
    if request.ignore_lease and request.lease:
        raise errors.LEASE_PROVIDED.new()


def check_delete_range(request: rpc.DeleteRangeRequest) -> None:
    _require_key(request.key)


def check_transaction(request: rpc.TxnRequest, max_operations: int = MAX_OPERATIONS) -> bool:
    """Returns whether all its operations are ranges. `max_operations` limits three numbers: the comparisons, and the
    operations in each of the two branches. For a nested transaction, the limit is lower by the largest of these numbers
    in the outer one, as in etcd."""
    kinds = _check_operations(request, max_operations)
    for branch in request.success, request.failure:
        if len(branch) > 1 or "request_txn" in kinds:
            _Writes(branch)
    return kinds <= {"request_range"}


def check_size(what: str, name: bytes, limit: int) -> None:
    """Check the size of a name. `what` is the subject of the error."""
    if len(name) > limit:
        raise RpcError(StatusCode.INVALID_ARGUMENT, f"{what} has {len(name)} bytes; at most {limit} are allowed")


def _check_new_user(request: rpc.AuthUserAddRequest) -> None:
    check_size("the user's name", request.name.encode(), MAX_USER_NAME_BYTES)


def _check_new_role(request: rpc.AuthRoleAddRequest) -> None:
    check_size("the role's name", request.name.encode(), MAX_USER_NAME_BYTES)


def _check_new_permission(request: rpc.AuthRoleGrantPermissionRequest) -> None:
    check_size("the permission's key", max(request.perm.key, request.perm.range_end, key=len), MAX_NAME_BYTES)


def _require_key(key: bytes) -> None:
    if not key:
        raise errors.EMPTY_KEY.new()


def _check_operations(request: rpc.TxnRequest, max_operations: int) -> set[str]:
    """Returns the kinds of the operations."""
    compares, success, failure = request.compare, request.success, request.failure
    count = max(len(compares), len(success), len(failure))
    if count > max_operations:
        raise errors.TOO_MANY_OPERATIONS.new()
    for compare in compares:
        _require_key(compare.key)
    kinds = set()
    for op in (*success, *failure):
        kind = op.WhichOneof("request")
        if kind is None:
            raise errors.KEY_NOT_FOUND.new()
        if kind == "request_txn":
            _check_operations(op.request_txn, max_operations - count)
        else:
            inner = getattr(op, kind)
            _CHECKS[type(inner)](inner)
        kinds.add(kind)
    return kinds


_CHECKS: Final[dict[type[Message], Callable[..., object]]] = {
    rpc.RangeRequest: check_range,
    rpc.PutRequest: check_put,
    rpc.DeleteRangeRequest: check_delete_range,
    # Only requests that add a name are checked, so that longer names in the store can be used and removed.
    rpc.AuthUserAddRequest: _check_new_user,
    rpc.AuthRoleAddRequest: _check_new_role,
    rpc.AuthRoleGrantPermissionRequest: _check_new_permission,
}


class _Writes:
    """The keys that the operations of one branch may write, including those of nested transactions. Raises
    RpcError if they may put a key twice, or put a key and delete it. As in etcd, two cases are not noticed: the
    deleted range has no end, or a nested transaction deletes a key that an earlier nested one puts."""

    def __init__(self, operations: Iterable[rpc.RequestOp]) -> None:
        self.puts: set[bytes] = set()
        self._bounds: list[bytes] = []
        """The deleted ranges, merged and sorted: a start, its exclusive end, the next start, and so on."""
        nested = [op.request_txn for op in operations if op.HasField("request_txn")]
        own = [op.request_put.key for op in operations if op.HasField("request_put")]
        deletions = [op.request_delete_range for op in operations if op.HasField("request_delete_range")]
        for start, end in sorted([(each.key, each.range_end) for each in deletions]):
            self._delete(start, end or start + b"\0")
        for transaction in nested:
            then, otherwise = _Writes(transaction.success), _Writes(transaction.failure)
            # Only one of the branches runs. So both may put the same key, or one may put it and the other delete it.
            for key in then.puts | otherwise.puts:
                self._put(key)
            bounds = then._bounds + otherwise._bounds
            for position in range(0, len(bounds), 2):
                self._delete(bounds[position], bounds[position + 1])
        for key in own:
            self._put(key)

    def _put(self, key: bytes) -> None:
        if key in self.puts or bisect_right(self._bounds, key) % 2:
            raise errors.DUPLICATE_KEY.new()
        self.puts.add(key)

    def _delete(self, start: bytes, end: bytes) -> None:
        if start < end:
            first = bisect_left(self._bounds, start)
            last = bisect_right(self._bounds, end)
            # A bound at an odd position lies in a range that is deleted already, and is left out.
            self._bounds[first:last] = [bound for bound, at in ((start, first), (end, last)) if at % 2 == 0]
