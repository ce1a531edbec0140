"""Authorizes the operations of a batch, and the keys of a read, one by one.

A batch may have operations of many threads of a client, so one that is not allowed must not make the others fail.
"""

import struct
from collections.abc import Container, Sequence
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.common.protocol.field_count import SMALL_REQUEST_BYTES
from raftkv.common.protocol.guards import Guard
from raftkv.common.protocol.lock_keys import bounds
from raftkv.common.protocol.operations import (
    DENIED,
    OPERATIONS,
    Code,
    Fields,
    Malformed,
    Operation,
    arguments_of,
    decode_fields,
    encode_arguments,
    encode_operations,
)
from raftkv.common.protocol.requests import RequestKind
from raftkv.core.state.etcd.requests import checked_revocation
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import ReadKeys, permissions_of_operation
from raftkv.wire.etcd.rpc_pb2 import LeaseRevokeRequest

_PLAIN_WRITES: Final = bytes([Code.SET, Code.DELETE, Code.SET_WITH_TTL])
_UNDER_NAME: Final = bytes(
    (
        *(Code.LOCK, Code.UNLOCK, Code.LOCK_SHARED, Code.UNLOCK_SHARED, Code.PUT_JOB, Code.PUT_JOB_WITH_OPTIONS),
        *(Code.PUT_ORDERED_JOB, Code.TAKE_JOB, Code.START_JOB, Code.ACK_JOB, Code.FINISH_JOB, Code.RETURN_JOB),
    )
)
"""The frequent operations that need rights only to keys under `<name>/`, and to their leases."""
_LAYOUTS: Final = {code: OPERATIONS[code].layout for code in _UNDER_NAME}
_CODES: Final = {int(code): code for code in Code}
_EXPLAINED: Final = 100
"""At most this many reasons name the user and the key. Otherwise a small request could cause a huge response."""


def authorize_batch(caller: Caller, batch: bytes, invalid: Container[int] = ()) -> tuple[bytes, dict[int, str]]:
    """Return a valid batch as it has to enter the log, and position -> reason for the operations that are denied.
    `invalid` has the positions of operations that are refused anyway. Large requests among them are not decoded."""
    session, lowest_pending, codes, fields = decode_fields(batch)
    # Two quick checks allow the usual batches. The general one creates an object for each key, and is much slower.
    if not codes.strip(_PLAIN_WRITES) and _may_write_all(caller, fields):
        return batch, {}
    if not codes.strip(_UNDER_NAME) and _may_use_names(caller, fields):
        return batch, {}
    operations = []
    is_changed = False
    denied: dict[int, str] = {}
    for position, (code, key, value, expected, sequence) in enumerate(fields):
        operation = Operation(_CODES[code], key, value, expected, sequence)
        if position in invalid and code == Code.REQUEST and len(value) > SMALL_REQUEST_BYTES:
            operations.append(operation)
            continue
        operations.append(logged := _with_author(with_digest(operation, caller), caller))
        is_changed = is_changed or logged is not operation
        if reason := caller.denial(permissions_of_operation(logged)):
            _deny(denied, position, reason)
    return encode_operations(operations, session, lowest_pending) if is_changed else batch, denied


def _may_write_all(caller: Caller, fields: list[Fields]) -> bool:
    rights = caller.rights
    quotas = caller.state.quotas
    checked = None
    for _, key, _, _, _ in fields:
        if not rights.may_write(key):
            return False
        if quotas.all and (quota := quotas.of(key)) is not None and quota.evicts and quota is not checked:
            if caller.evicts_others(key):
                return False
            checked = quota
    return True


def _may_use_names(caller: Caller, fields: list[Fields]) -> bool:
    """Whether the caller may use each operation's lease, and read and write all keys under its name. That is more than
    the operations need."""
    rights = caller.rights
    checked: bytes | None = None
    for code, name, value, expected, _ in fields:
        if name != checked:
            first, end = bounds(name)
            # A quota that `first` lacks lies under the name, so it evicts only keys that the caller may delete.
            if not (rights.may_write(first, end) and rights.may_read(first, end)) or caller.evicts_others(first):
                return False
            checked = name
        layout = _LAYOUTS[code]
        try:
            arguments = layout.decode(name, value, expected)
        except struct.error:
            return False
        for lease in layout.leases:
            if not caller.may_write_lease(getattr(arguments, lease)):
                return False
    return True


def _with_author(operation: Operation, caller: Caller) -> Operation:
    """Mark a SET_QUOTA operation if its caller is not root. The log names no users, but the state machine has to know
    whether root has set a quota."""
    if operation.code is not Code.SET_QUOTA or caller.rights.is_root:
        return operation
    try:
        return Operation(*encode_arguments(arguments_of(operation)._replace(by_user=1)), operation.sequence)
    except Malformed:
        return operation  # the permission check denies a malformed operation


def denied_by_guards(caller: Caller, batch: bytes, guards: list[Guard]) -> dict[int, str]:
    """Return position -> reason for each operation whose guard has a key that the caller may not read. The result of a
    guarded write would reveal whether those keys exist.
    """
    denied: dict[int, str] = {}
    numbers: list[int] = []
    for first, last, holds in guards:
        for key, _, _ in holds:
            if not caller.rights.may_read(key):
                numbers = numbers or [fields[4] for fields in decode_fields(batch)[-1]]
                reason = caller.denial([ReadKeys(key)])
                for position, number in enumerate(numbers):
                    if first <= number <= last:
                        _deny(denied, position, reason)
                break
    return denied


def denied_keys(caller: Caller, keys: Sequence[bytes]) -> dict[int, str]:
    """Position -> reason for the keys that the caller may not read."""
    denied: dict[int, str] = {}
    for position, key in enumerate(keys):
        if not caller.rights.may_read(key):
            _deny(denied, position, caller.denial([ReadKeys(key)]))
    return denied


def _deny(denied: dict[int, str], position: int, reason: str) -> None:
    denied[position] = reason if len(denied) < _EXPLAINED else DENIED


def with_digest(operation: Operation, caller: Caller) -> Operation:
    """Add a digest of the lease's keys to a revocation. Return any other operation as it is.

    A revocation deletes the lease's keys, and the caller may have no right to keys that are attached later. The state
    machine refuses the revocation if the lease's keys no longer match the digest. So take the digest first, and check
    the caller's permissions afterwards.
    """
    if operation.code is not Code.REQUEST or operation.key != bytes([RequestKind.LEASE_REVOKE]):
        return operation
    try:
        request = LeaseRevokeRequest.FromString(operation.value)
    except DecodeError:
        return operation  # the state machine can't decode it either, and refuses it
    return checked_revocation(request, caller.state.leases)._replace(sequence=operation.sequence)
