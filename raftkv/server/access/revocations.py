"""Makes the revocation of a lease fail if the lease gets other keys after the check of the caller.

A revocation deletes the lease's keys, and the caller may have no right to keys that are attached later. So it enters
the log with a digest of the keys. Take the digest first, and check the caller's permissions afterwards.
"""

from __future__ import annotations

from collections.abc import Mapping

from google.protobuf.message import DecodeError

from raftkv.protocol.operations import Code, Operation, decode_batch, encode_operations
from raftkv.protocol.requests import RequestKind
from raftkv.state.etcd.leases import Lease
from raftkv.state.etcd.requests import checked_revocation
from raftkv.wire.etcd.rpc_pb2 import LeaseRevokeRequest


def with_digest(operation: Operation, leases: Mapping[int, Lease]) -> Operation:
    """Add the digest to a revocation. Return any other operation as it is."""
    if operation.code is not Code.REQUEST or operation.key != bytes([RequestKind.LEASE_REVOKE]):
        return operation
    try:
        request = LeaseRevokeRequest.FromString(operation.value)
    except DecodeError:
        return operation  # the state machine can't decode it either, and refuses it
    return checked_revocation(request, leases)._replace(sequence=operation.sequence)


def with_digests(batch: bytes, leases: Mapping[int, Lease]) -> bytes:
    """Call `with_digest` for the operations of a valid batch."""
    decoded = decode_batch(batch)
    operations = [with_digest(operation, leases) for operation in decoded.operations]
    return encode_operations(operations, decoded.session, decoded.lowest_unanswered)
