"""Decodes the requests of etcd's API, unless they are too large."""

from typing import Any, Final, cast

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from raftkv.common.protocol import errors
from raftkv.common.protocol.checks import GRPC_MARGIN_BYTES
from raftkv.common.protocol.field_count import SMALL_REQUEST_BYTES, has_too_many_fields
from raftkv.server.services.admission.limits import ServiceLimits, invalid
from raftkv.server.services.failures import too_large_message
from raftkv.wire.etcd import rpc_pb2 as rpc

_DEEPEST: Final = 49
"""How many levels of transactions may be inside the outermost one. protobuf decodes at most 100 levels of nested
messages, and every transaction, the outermost one too, needs two: for its operations, and for their requests."""


def limited[Request: Message](request_type: type[Request], limits: ServiceLimits) -> type[Request]:
    """Return a stand-in for the type of a request. Its `FromString` raises RpcError if the request is too large."""
    return cast("type[Request]", _LimitedType(request_type, limits))


class _LimitedType:
    def __init__(self, request_type: type[Message], limits: ServiceLimits) -> None:
        self.DESCRIPTOR = request_type.DESCRIPTOR
        self._decode = request_type.FromString
        self._is_transaction = request_type is rpc.TxnRequest
        self._limits = limits

    def FromString(self, data: bytes) -> Message:  # noqa: N802 (protobuf's name)
        if len(data) > SMALL_REQUEST_BYTES:
            self._check_size(data)
        try:
            return self._decode(data)
        except DecodeError:
            # etcd has the same error for deep nesting, but allows more levels than protobuf.
            if self._is_transaction and _is_nested_too_deep(data):
                raise errors.TOO_MANY_OPERATIONS.new() from None
            raise

    def _check_size(self, data: bytes) -> None:
        limits = self._limits
        largest = limits.max_request_bytes + GRPC_MARGIN_BYTES
        if len(data) > largest:
            raise too_large_message(len(data), largest)
        if has_too_many_fields(self.DESCRIPTOR, data, limits.max_fields):
            raise errors.TOO_MANY_OPERATIONS.new() if self._is_transaction else invalid(limits.too_many_fields)


def _is_nested_too_deep(transaction: bytes) -> bool:
    """Whether protobuf can't decode the transaction because it is nested too deep. May raise DecodeError if the
    transaction is malformed."""
    level = [transaction]
    for _ in range(_DEEPEST + 1):
        operations = [op for each in level for op in _parts(each, _BRANCHES)]
        level = [nested for op in operations for nested in _parts(op, _NESTED)]
    return bool(level)


def _parts(message: bytes, numbers: tuple[int, ...]) -> list[bytes]:
    """The encoded submessages of `message` in the fields with these numbers."""
    fields: Any = UnknownFieldSet(Empty.FromString(message))
    return [field.data for field in fields if field.field_number in numbers and isinstance(field.data, bytes)]


_BRANCHES: Final = (rpc.TxnRequest.SUCCESS_FIELD_NUMBER, rpc.TxnRequest.FAILURE_FIELD_NUMBER)
_NESTED: Final = (rpc.RequestOp.REQUEST_TXN_FIELD_NUMBER,)
