"""Authorizes the operations of a batch, and the keys of a read, one by one.

A batch may have operations of many threads of a client, so one that is not allowed must not make the others fail.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from operator import is_not
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.protocol.operations import (
    DENIED,
    Code,
    Fields,
    Malformed,
    Operation,
    arguments_of,
    decode_batch,
    decode_fields,
    encode_arguments,
    encode_operations,
)
from raftkv.protocol.requests import RequestKind
from raftkv.server.access.callers import Caller
from raftkv.server.access.permissions import ReadKeys, permissions_of_operation
from raftkv.state.etcd.requests import checked_revocation
from raftkv.wire.etcd.rpc_pb2 import LeaseRevokeRequest

_PLAIN_WRITES: Final = bytes([Code.SET, Code.DELETE, Code.SET_WITH_TTL])
_EXPLAINED: Final = 100
"""At most this many reasons name the user and the key. Otherwise a small request could cause a huge response."""


def authorize_batch(caller: Caller, batch: bytes) -> tuple[bytes, dict[int, str]]:
    """Return a valid batch as it has to enter the log, and position -> reason for the operations that are denied."""
    _, _, codes, fields = decode_fields(batch)
    may_write = caller.rights.may_write
    are_allowed = not codes.strip(_PLAIN_WRITES) and all(may_write(each[1]) for each in fields)
    if are_allowed and not _evicts_others(caller, fields):
        return batch, {}  # the usual case; the general check creates an object for each key, and is much slower
    decoded = decode_batch(batch)
    operations = [_with_author(with_digest(operation, caller), caller) for operation in decoded.operations]
    if any(map(is_not, operations, decoded.operations)):
        batch = encode_operations(operations, decoded.session, decoded.lowest_pending)
    return batch, _denials(enumerate(caller.denial(permissions_of_operation(each)) for each in operations))


def _evicts_others(caller: Caller, fields: list[Fields]) -> bool:
    quotas = caller.state.quotas
    touched = {quotas.of(each[1]) for each in fields} if quotas.all else ()
    return any(quota and caller.evicts_others(quota.prefix) for quota in touched)


def _with_author(operation: Operation, caller: Caller) -> Operation:
    """The log names no users, but the state machine has to know whether root sets a quota."""
    if operation.code is not Code.SET_QUOTA or caller.rights.is_root:
        return operation
    try:
        return Operation(*encode_arguments(arguments_of(operation)._replace(by_user=1)), operation.sequence)
    except Malformed:
        return operation  # it is denied


def denied_keys(caller: Caller, keys: Sequence[bytes]) -> dict[int, str]:
    """Position -> reason for the keys that the caller may not read."""
    may_read = caller.rights.may_read
    return _denials((at, caller.denial([ReadKeys(key)])) for at, key in enumerate(keys) if not may_read(key))


def _denials(reasons: Iterable[tuple[int, str]]) -> dict[int, str]:
    denied: dict[int, str] = {}
    for position, reason in reasons:
        if reason:
            denied[position] = reason if len(denied) < _EXPLAINED else DENIED
    return denied


def with_digest(operation: Operation, caller: Caller) -> Operation:
    """Add a digest of the lease's keys to a revocation. Return any other operation as it is.

    A revocation deletes the lease's keys, and the caller may have no right to keys that are attached later. The state
    machine refuses it if the digest differs. So take the digest first, and check the caller's permissions afterwards.
    """
    if operation.code is not Code.REQUEST or operation.key != bytes([RequestKind.LEASE_REVOKE]):
        return operation
    try:
        request = LeaseRevokeRequest.FromString(operation.value)
    except DecodeError:
        return operation  # the state machine can't decode it either, and refuses it
    return checked_revocation(request, caller.state.leases)._replace(sequence=operation.sequence)
