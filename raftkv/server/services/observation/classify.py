"""Names what a request does, which keys it concerns, and how it has ended. Kinds and outcomes are labels of metrics,
so none of them is a client's text."""

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from raftkv.common.protocol import errors
from raftkv.common.protocol.key_ranges import quoted
from raftkv.common.protocol.operations import OPERATIONS, Code, Fields, Malformed, Operation, Status, arguments_of
from raftkv.common.protocol.queue_keys import JOBS
from raftkv.common.protocol.requests import (
    AUTH_CHANGES,
    CANCELLED_BY_OPERATOR,
    RELEASED_BY_OPERATOR,
    RequestKind,
    decode_request,
    is_too_complex,
)
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.machine import StateMachine
from raftkv.server.services import failures
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import Permission, ReadKeys, WriteKeys
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc

OK, DENIED, INVALID, NO_SPACE, EXHAUSTED, FAILED = "ok", "denied", "invalid", "no_space", "exhausted", "failed"
UNAUTHENTICATED, UNAVAILABLE = "unauthenticated", "unavailable"
"""The outcomes after which the library retries by itself, with a new token or at the new leader."""
REFUSALS: Final = {
    DENIED: "permission denied",
    INVALID: "invalid, or too large",
    NO_SPACE: "no space in the store or the quota",
    EXHAUSTED: "a limit of the node is reached",
}
"""Outcome that is logged -> its text in the log. The client's error message is not used, since it may contain a whole
key."""
OUTCOMES: Final[dict[int, str]] = {
    code.value[0]: outcome
    for outcome, codes in {
        OK: [StatusCode.OK],
        DENIED: [StatusCode.PERMISSION_DENIED],
        UNAUTHENTICATED: [StatusCode.UNAUTHENTICATED],
        INVALID: [StatusCode.INVALID_ARGUMENT],
        EXHAUSTED: [StatusCode.RESOURCE_EXHAUSTED],
        UNAVAILABLE: [StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED, StatusCode.CANCELLED],
    }.items()
    for code in codes
}
"""The number of a gRPC status -> the outcome. All others are FAILED."""
_OF_ERRORS: Final = {
    **dict.fromkeys((failures.PERMISSION_DENIED, failures.WRONG_PASSWORD, failures.NO_PASSWORD), DENIED),
    **dict.fromkeys((errors.USER_EMPTY, errors.OLD_AUTH_REVISION, failures.INVALID_TOKEN), UNAUTHENTICATED),
    **dict.fromkeys((errors.NO_SPACE, errors.QUOTA_EXCEEDED), NO_SPACE),
}

UNKNOWN: Final = "unknown"
KINDS: Final = {int(code): row.name.lower().replace("-", "_") for code, row in OPERATIONS.items()}
MAY_ADMINISTER: Final = bytes([Code.REQUEST, Code.SET_QUOTA])
_REQUEST: Final = int(Code.REQUEST)
_REQUEST_KINDS: Final = {bytes([kind]): kind.name.lower() for kind in RequestKind}
_INTERVENTIONS: Final = {
    (bytes([RequestKind.TXN]), CANCELLED_BY_OPERATOR): "cancel",
    (bytes([RequestKind.TXN]), RELEASED_BY_OPERATOR): "release",
}
CONDITION_FAILED: Final = "condition_failed"
"""The outcome of an operator's cancellation or release that has found a different job or hold than the request names.
It appears only in the log."""
ADMINISTRATIVE: Final = frozenset(
    [
        *(kind.name.lower() for kind in AUTH_CHANGES),
        *_INTERVENTIONS.values(),
        *("quota", "compact", "alarm", "move_leader", "transfer_leadership", "change_membership"),
        *("member_add", "member_remove", "member_update", "member_promote"),
    ]
)
READS: Final = frozenset(
    [
        *("get", "keys", "range", "range_stream", "watch", "wait", "queues", "locks", "usage", "old_keys", "leader"),
        "jobs",
        *("before_deletion", "lease_time_to_live", "lease_leases", "member_list", "status", "hash", "hash_kv"),
        *("authenticate", "auth_status", "user_get", "user_list", "role_get", "role_list", "alarm_list"),
        *("observe", "backup", "snapshot", "get_many", "schedules"),
    ]
)


def kind_of_method(path: str) -> str:
    """Return the kind of a gRPC method, such as "lease_grant" for "/etcdserverpb.Lease/LeaseGrant"."""
    return re.sub("(?<=[a-z])(?=[A-Z])", "_", path.rpartition("/")[2]).lower()


def kinds_of(operations: Iterable[Fields]) -> list[str]:
    """Return the kind of each operation of a batch."""
    return [
        _INTERVENTIONS.get((op[1], op[3])) or _REQUEST_KINDS.get(op[1][:1], UNKNOWN)
        if op[0] == _REQUEST
        else KINDS[op[0]]
        for op in operations
    ]


def outcome_of_change(kind: str, status: int) -> str:
    """Return the outcome to log for an administrative operation that was applied with this `Status`."""
    return CONDITION_FAILED if status == Status.NOT_DONE and kind in _INTERVENTIONS.values() else OK


def outcome_of(error: RpcError) -> str:
    """Classify the error with which a request has ended."""
    return _OF_ERRORS.get(error.kind) or OUTCOMES.get(error.status, FAILED)


def key_of_request(request: Any) -> bytes:
    """The first key of any message, or the name of its lock or queue; empty if it has none."""
    if isinstance(request, rpc.TxnRequest):
        for op in request.success[:1]:
            return key_of_request(getattr(op, op.WhichOneof("request") or "request_put"))
        return request.compare[0].key if request.compare else b""
    if isinstance(request, wire.GetManyRequest):
        return next(iter(request.keys), b"")
    key = getattr(request, "key", b"") or getattr(request, "prefix", b"") or getattr(request, "name", b"")
    return key.partition(JOBS)[0] if isinstance(key, bytes) else b""  # a `name` that is a str is a user's


def key_of_operation(operation: Operation) -> bytes:
    """Return the first key of an operation, or the name of its lock or queue; empty if it has none."""
    if operation.code != Code.REQUEST:
        return operation.key.partition(JOBS)[0]
    if not is_too_complex(operation):  # the operation may have been refused for that reason
        with suppress(Malformed):
            return key_of_request(decode_request(operation))
    return b""


def denied_key(caller: Caller, permissions: Iterable[Permission]) -> bytes:
    """Return the first key that the caller has no right to; empty if there is none."""
    of_keys = (each for each in permissions if isinstance(each, ReadKeys | WriteKeys))
    return next((each.key for each in of_keys if not each.is_allowed_to(caller)), b"")


def with_prefix(what: str, key: bytes, state: StateMachine) -> str:
    """Add what the log may say of a key: the prefix of its quota, or else its first part."""
    quota = state.quotas.of(key)
    if prefix := quota.prefix if quota else key[: key.find(b"/", 1) + 1]:
        return f"{what} in {quoted(prefix)}"
    return f"{what} of a key without a prefix" if key.strip(b"\0") else what


def describe_change(kind: str, request: Any, state: StateMachine) -> str:
    """Describe an administrative request by the fields that are known to hold no secret."""
    if isinstance(request, Operation):
        with suppress(Malformed):
            if request.code == Code.REQUEST:
                return describe_change(kind, decode_request(request), state)
            quota = arguments_of(request)
            return f"{kind} {quoted(quota.prefix)} max_bytes={quota.max_bytes} evicts={quota.evicts}"
        return kind
    words = [kind]
    if isinstance(request, rpc.TxnRequest):
        words += [f"lease={each.lease:x}" for each in request.compare[:2] if each.lease]
        words += [f"create_revision={each.create_revision}" for each in request.compare[:2] if each.create_revision]
        return with_prefix(" ".join(words), key_of_request(request), state)
    for field, value in request.ListFields():
        if field.name in ("name", "user", "role"):
            words.append(f"{field.name}={quoted(value.encode())}")
        elif isinstance(value, int):
            named = field.enum_type and field.enum_type.values_by_number.get(value)
            words.append(f"{field.name}={named.name if named else value}")
        elif isinstance(value, wire.Member):
            words.append(f"{field.name}={value.id} at {quoted(value.address.encode())}")
        elif field.name == "peerURLs":
            words.append(f"at {quoted(value[0].rpartition('@')[2].encode())}")
    return with_prefix(" ".join(words), key_of_request(getattr(request, "perm", request)), state)
