"""Encodes the requests of etcd's API that change the state as operations of a batch."""

import struct
from enum import IntEnum
from typing import Final

from google.protobuf.message import DecodeError, Message
from google.protobuf.text_format import MessageToString

from raftkv.common.protocol.field_count import MAX_FIELDS, has_too_many_fields
from raftkv.common.protocol.operations import Code, Malformed, Operation
from raftkv.wire.etcd import rpc_pb2 as rpc


class RequestKind(IntEnum):
    """The type of a request in the log. The numbers are part of the log's format."""

    PUT = 1
    DELETE_RANGE = 2
    TXN = 3
    COMPACT = 4
    LEASE_GRANT = 5
    LEASE_REVOKE = 6
    ALARM = 7
    # The following change users and roles. They are valid only in log entries that say under which revision of the
    # users and roles their requests were allowed (state/entries.py).
    AUTH_ENABLE = 8
    AUTH_DISABLE = 9
    USER_ADD = 10
    USER_DELETE = 11
    USER_CHANGE_PASSWORD = 12
    USER_GRANT_ROLE = 13
    USER_REVOKE_ROLE = 14
    ROLE_ADD = 15
    ROLE_DELETE = 16
    ROLE_GRANT_PERMISSION = 17
    ROLE_REVOKE_PERMISSION = 18


MESSAGES: Final[dict[RequestKind, tuple[type[Message], type[Message]]]] = {
    RequestKind.PUT: (rpc.PutRequest, rpc.PutResponse),
    RequestKind.DELETE_RANGE: (rpc.DeleteRangeRequest, rpc.DeleteRangeResponse),
    RequestKind.TXN: (rpc.TxnRequest, rpc.TxnResponse),
    RequestKind.COMPACT: (rpc.CompactionRequest, rpc.CompactionResponse),
    RequestKind.LEASE_GRANT: (rpc.LeaseGrantRequest, rpc.LeaseGrantResponse),
    RequestKind.LEASE_REVOKE: (rpc.LeaseRevokeRequest, rpc.LeaseRevokeResponse),
    RequestKind.ALARM: (rpc.AlarmRequest, rpc.AlarmResponse),
    RequestKind.AUTH_ENABLE: (rpc.AuthEnableRequest, rpc.AuthEnableResponse),
    RequestKind.AUTH_DISABLE: (rpc.AuthDisableRequest, rpc.AuthDisableResponse),
    RequestKind.USER_ADD: (rpc.AuthUserAddRequest, rpc.AuthUserAddResponse),
    RequestKind.USER_DELETE: (rpc.AuthUserDeleteRequest, rpc.AuthUserDeleteResponse),
    RequestKind.USER_CHANGE_PASSWORD: (rpc.AuthUserChangePasswordRequest, rpc.AuthUserChangePasswordResponse),
    RequestKind.USER_GRANT_ROLE: (rpc.AuthUserGrantRoleRequest, rpc.AuthUserGrantRoleResponse),
    RequestKind.USER_REVOKE_ROLE: (rpc.AuthUserRevokeRoleRequest, rpc.AuthUserRevokeRoleResponse),
    RequestKind.ROLE_ADD: (rpc.AuthRoleAddRequest, rpc.AuthRoleAddResponse),
    RequestKind.ROLE_DELETE: (rpc.AuthRoleDeleteRequest, rpc.AuthRoleDeleteResponse),
    RequestKind.ROLE_GRANT_PERMISSION: (rpc.AuthRoleGrantPermissionRequest, rpc.AuthRoleGrantPermissionResponse),
    RequestKind.ROLE_REVOKE_PERMISSION: (rpc.AuthRoleRevokePermissionRequest, rpc.AuthRoleRevokePermissionResponse),
}
"""Kind -> the types of the request and of the response."""
AUTH_CHANGES: Final = frozenset(kind for kind in RequestKind if kind.name.startswith(("AUTH_", "USER_", "ROLE_")))
LEASE_ID: Final = struct.Struct("<q")
MAX_RENEWALS: Final = 500
"""The most leases that one call of RenewLeases, and one entry of the log, renews."""
REPORT_INTERVAL_S: Final = 10.0
"""A lease whose renewals carry a `HoldReport` is renewed at least this often, whatever its time to live."""
NOT_RENEWED: Final = -1
"""In place of a time to live: the lease may exist, but its renewal was refused."""
ENDS_WITH_KEYS: Final = b"ends with its keys"
"""Stored beside a grant whose lease is to end when it loses its last key."""
HEARTBEAT_LEASE: Final = b"sign of life"
"""Stored beside the grant of a lease that client/keys/heartbeat_leases.py requests. The mark tells the leader which
reserve of leases the grant may use. The state machine ignores it."""
OF_USERS_RESERVE: Final = b"user's reserve"
"""Stored beside a grant that a follower has already admitted from its user's reserve of leases. The leader can't decide
this, since it does not learn the user of a forwarded grant. The state machine ignores the mark."""
CANCELLED_BY_OPERATOR: Final = b"cancelled by an operator"
RELEASED_BY_OPERATOR: Final = b"released by an operator"
"""Stored beside the transactions of CANCEL --force and RELEASE, so that the leader logs them. The state machine ignores
these marks."""


def put_operation(request: rpc.PutRequest) -> Operation:
    """Encode a put with `Code.PUT` if possible, since that is smaller and faster than `Code.REQUEST`."""
    if request.prev_kv or request.ignore_value or request.ignore_lease:
        return request_operation(RequestKind.PUT, request)
    return Operation(Code.PUT, request.key, request.value, LEASE_ID.pack(request.lease) if request.lease else b"")


def request_operation(kind: RequestKind, request: Message, secret: bytes = b"") -> Operation:
    """Encode a request as an operation with `Code.REQUEST`.

    `secret` is stored beside the request, and is never printed. For a change of users it is, for example, the hash of a
    password (auth_changes.py). For the revocation of a lease it is a digest of the lease's keys, and for a grant or a
    transaction it may be one of the marks above.
    """
    return Operation(Code.REQUEST, bytes([kind]), request.SerializeToString(), secret)


def decode_request(operation: Operation) -> Message:
    """Decode a REQUEST. Raises Malformed."""
    try:
        return MESSAGES[RequestKind(operation.key[0])][0].FromString(operation.value)
    except IndexError, ValueError, DecodeError:
        raise Malformed("no request of etcd's API that is known here") from None


def is_too_complex(operation: Operation, max_fields: int = MAX_FIELDS) -> bool:
    """Whether decoding a REQUEST could take far more memory than its size. Only a transaction has lists."""
    if operation.key[:1] != bytes([RequestKind.TXN]):
        return False
    try:
        return has_too_many_fields(rpc.TxnRequest.DESCRIPTOR, operation.value, max_fields)
    except DecodeError:
        return True  # protobuf may decode any number of fields before it fails


def describe_request(operation: Operation) -> str:
    """Describe a REQUEST on one line, for people. Raises Malformed."""
    request = decode_request(operation)
    kind = RequestKind(operation.key[0]).name.replace("_", "-")
    return f"{kind} {MessageToString(request, as_one_line=True)}".rstrip()


def lease_of_put(operation: Operation) -> int:
    """The lease that a PUT attaches its key to; 0: none. Raises Malformed."""
    try:
        return int(LEASE_ID.unpack(operation.expected)[0]) if operation.expected else 0
    except struct.error:
        raise Malformed("the id of a lease has 8 bytes") from None
