"""Stores the auth revision (of the users and roles) with which this thread has checked its current request.

Rights may change between the check and the moment when the write is applied. So a checked write enters the log with
this revision, and the state machine refuses the write if any user has lost a right since.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from google.protobuf.message import DecodeError, Message

from raftkv.protocol.operations import Code, Malformed, Operation, decode_batch, decode_fields, encode_operations
from raftkv.protocol.requests import RequestKind
from raftkv.state.etcd.leases import Lease
from raftkv.state.etcd.requests import checked_revocation
from raftkv.wire.etcd.rpc_pb2 import LeaseRevokeRequest


class _Checked(threading.local):
    revision = 0
    """0: the request was not checked, for example because authentication is off."""
    leases: Mapping[int, Lease] = {}
    """The lease that the request revokes, as it was before the check (`revoked_lease`). Revoking a lease deletes its
    keys, and the caller may have no right to keys that are attached after the check. So the revocation enters the log
    with a digest of this copy's keys, and fails if the lease has other keys when it is applied."""


CHECKED: Final = _Checked()


def revoked_lease(request: Message | None, leases: Mapping[int, Lease]) -> Mapping[int, Lease]:
    """Copy the lease that this request revokes; empty if it revokes none. Call this before the check of the caller. If
    another key is attached to the lease after that, the state machine refuses the revocation."""
    if not isinstance(request, LeaseRevokeRequest):
        return {}
    lease = leases.get(request.ID)
    return {} if lease is None else {request.ID: Lease(lease.ttl, lease.keys.copy())}


def with_digest(operation: Operation, leases: Mapping[int, Lease]) -> Operation:
    """Make the revocation of a lease fail if keys are attached to the lease, or detached from it, after this call.
    Return any other operation as it is. Call this before the check of the caller."""
    if operation.code is not Code.REQUEST or operation.key != bytes([RequestKind.LEASE_REVOKE]):
        return operation
    try:
        request = LeaseRevokeRequest.FromString(operation.value)
    except DecodeError:
        return operation  # the state machine can't decode it either, and refuses it
    return checked_revocation(request, leases)._replace(sequence=operation.sequence)


def with_digests(batch: bytes, leases: Mapping[int, Lease]) -> bytes:
    """Call `with_digest` for the operations of an encoded batch. Return a malformed batch as it is."""
    try:
        if Code.REQUEST not in decode_fields(batch)[2]:
            return batch  # the usual case
        decoded = decode_batch(batch)
    except Malformed:
        return batch
    operations = [with_digest(operation, leases) for operation in decoded.operations]
    return encode_operations(operations, decoded.session, decoded.lowest_unanswered)


@contextmanager
def checked_under(revision: int, leases: Mapping[int, Lease] | None = None) -> Iterator[None]:
    """Everything that this thread writes within the `with` block was checked under this auth revision. `leases` is the
    result of `revoked_lease`."""
    before, CHECKED.revision = CHECKED.revision, revision
    if leases is not None:
        CHECKED.leases = leases
    try:
        yield
    finally:
        CHECKED.revision = before
