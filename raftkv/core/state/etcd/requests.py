"""Carries out the requests of etcd's API that change the state.

Each request is checked completely before it changes anything, so a request that fails changes nothing. A request that
succeeds increases the revision by one, even if it changes many keys. If it changes none, the revision stays the same.
"""

import hashlib
from collections.abc import Callable
from typing import Any, Final

from google.protobuf.message import Message

from raftkv.common.protocol import errors
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import CHANGED, MAX_PROCESS_BYTES, Operation, Result, Status
from raftkv.common.protocol.requests import (
    AUTH_CHANGES,
    ENDS_WITH_KEYS,
    LEASE_ID,
    MESSAGES,
    RequestKind,
    request_operation,
)
from raftkv.common.protocol.revisions import from_etcd
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.etcd.auth_changes import change
from raftkv.core.state.etcd.leases import Leases
from raftkv.core.state.etcd.responses import LargeResponse, RangeReader
from raftkv.core.state.etcd.transactions import transact
from raftkv.core.state.etcd.writes import check_lease, check_puts, delete_keys, put_key
from raftkv.core.state.key_index import sorted_in_pieces
from raftkv.core.state.pauses import in_pieces, let_others_run
from raftkv.core.state.store import Store
from raftkv.wire.etcd import rpc_pb2 as rpc

_MALFORMED: Final = Result(Status.FAILED, errors.MALFORMED.number)
# A constant, because reading a member of an Enum takes as long as finding a key.
_DONE: Final = Status.DONE


def checked_revocation(request: rpc.LeaseRevokeRequest, leases: Leases) -> Operation:
    """Encode the revocation of a lease by a user who may delete the lease's present keys. The revocation fails if the
    lease has other keys by the time the entry is applied. Use this only in entries of the kind CHECKED: in others, the
    keys are not compared."""
    digest = _digest_of_keys(leases.keys_of(request.ID), let_others_run)
    return request_operation(RequestKind.LEASE_REVOKE, request, digest)


def _check_keys(store: Store, id: int, digest: bytes) -> None:
    if store.leases.is_in_use(id) and _digest_of_keys(store.leases.keys_of(id), store.pause) != digest:
        raise errors.OLD_AUTH_REVISION.new()


def _digest_of_keys(keys: tuple[bytes, ...], pause: Callable[[], None]) -> bytes:
    digest = hashlib.sha256()
    for some in in_pieces(sorted_in_pieces(keys, pause), pause):
        digest.update(b"".join([b"%d:%s" % (len(key), key) for key in some]))
    return digest.digest()


def execute_put(store: Store, op: ops.Put) -> Result:
    key, value, encoded_lease = op
    if store.alarms:
        _check_alarms(store, RequestKind.PUT, b"")
    lease = 0
    if encoded_lease:
        if len(encoded_lease) != LEASE_ID.size:
            return _MALFORMED
        lease = LEASE_ID.unpack(encoded_lease)[0]
        store.reap_lease(lease)
        check_lease(store, lease)
    if not store.fits(key, len(value) + (store.lease_bytes(lease) if lease else len(encoded_lease))):
        raise errors.NO_SPACE.new()
    if lease:
        store.make_lease(lease)
        store.put_for_etcd(key, value, lease, store.revision + 1)
    else:
        store.put(key, value, 0, store.revision + 1)
    store.revision += 1
    return Result(_DONE, store.revision)


def execute_request(store: Store, op: ops.Request) -> Result:
    """Apply an encoded request of etcd's API. An invalid request raises RpcError or returns a failed result, and never
    raises anything else."""
    try:
        kind = op.kind[0]
        if kind in AUTH_CHANGES:
            if not store.is_checked:
                return _MALFORMED
            message_type, response_type = MESSAGES[RequestKind(kind)]
            store.auth = change(store.auth, message_type.FromString(op.message), op.secret)
            return Result(Status.DONE, store.revision, response_type())
        if store.alarms:
            _check_alarms(store, RequestKind(kind), op.message)
        request_type, carry_out = _KINDS[kind]
        request = request_type.FromString(op.message)
        if store.may_have_overdue:
            _reap_named(store, request)
        before = store.revision
        if store.is_checked and op.secret and isinstance(request, rpc.LeaseRevokeRequest):
            _check_keys(store, request.ID, op.secret)
        response = carry_out(store, request)
        if op.secret == ENDS_WITH_KEYS and store.has_renewals and isinstance(request, rpc.LeaseGrantRequest):
            store.leases[request.ID].ends_with_keys = True
        message = response.message if isinstance(response, LargeResponse) else response
        if isinstance(message, rpc.TxnResponse):
            status = Status.DONE if message.succeeded else Status.NOT_DONE
            return Result(
                status,
                store.revision | (CHANGED if store.revision != before else 0),
                response if store.needs_responses else None,
            )
        return Result(Status.DONE, store.revision, response)
    except RpcError:
        raise
    except MemoryError, RecursionError:
        raise  # the other members may succeed, so this one must stop before its state differs from theirs
    except Exception:
        # Every member fails in the same way, so the result can be an error. If this function raised instead, no member
        # could ever start again with this entry in its log.
        return _MALFORMED


def _reap_named(store: Store, request: Any) -> None:
    """Delete the overdue keys that a request names, either directly or by a lease id."""
    if isinstance(request, rpc.TxnRequest):
        for compare in request.compare:
            store.reap(compare.key)
        for op in (*request.success, *request.failure):
            if kind := op.WhichOneof("request"):
                _reap_named(store, getattr(op, kind))
    elif isinstance(request, rpc.PutRequest):
        store.reap(request.key)
        store.reap_lease(request.lease)
    elif isinstance(request, (rpc.RangeRequest, rpc.DeleteRangeRequest)):
        store.reap(request.key)


def is_corrupt(store: Store) -> bool:
    """Whether the alarm CORRUPT is raised. Then writes of etcd's API fail, even those that a member makes itself, for
    example to revoke an expired lease. Safe from any thread."""
    return rpc.CORRUPT in {kind for _, kind in list(store.alarms)}


def _check_alarms(store: Store, kind: RequestKind, message: bytes) -> None:
    """Refuse writes of etcd's API during an alarm, which only an operator can end, as in etcd. CORRUPT refuses all of
    them except changes of alarms and users. NOSPACE refuses new leases and all puts, even if there is space again, and
    any transaction with a put in either branch.

    Writes outside etcd's API, such as SET, are never refused because of an alarm. Existing logs have such writes
    from during an alarm, and must give the same state again. Nor can the leader refuse to propose them: the write
    may be a repetition of one that was applied before the alarm, and then "not applied" would be wrong."""
    alarms = {alarm for _, alarm in store.alarms}
    if rpc.CORRUPT in alarms and kind != RequestKind.ALARM:
        raise errors.CORRUPT.new()
    if rpc.NOSPACE in alarms and (
        kind in (RequestKind.PUT, RequestKind.LEASE_GRANT)
        or (kind == RequestKind.TXN and _has_put(rpc.TxnRequest.FromString(message)))
    ):
        raise errors.NO_SPACE.new()


def _has_put(request: rpc.TxnRequest) -> bool:
    """Whether either branch has a put. Nested transactions do not count, as in etcd."""
    return any(op.HasField("request_put") for op in (*request.success, *request.failure))


def put(store: Store, request: rpc.PutRequest) -> rpc.PutResponse:
    check_lease(store, request.lease)  # as in etcd, a put checks the lease first, but a transaction does not
    check_puts(store, [request])
    response = rpc.PutResponse()
    put_key(store, request, store.revision + 1, response)
    store.revision += 1
    return response


def delete_range(store: Store, request: rpc.DeleteRangeRequest) -> rpc.DeleteRangeResponse | LargeResponse:
    response = rpc.DeleteRangeResponse()
    reader = RangeReader()
    delete_keys(store, request, store.revision + 1, response, reader)
    if response.deleted:
        store.revision += 1
    complete: rpc.DeleteRangeResponse | LargeResponse = reader.complete(response)
    return complete


def txn(store: Store, request: rpc.TxnRequest) -> rpc.TxnResponse | LargeResponse:
    store.activity.transactions += 1
    return transact(store, request, store.needs_responses)


def compact(store: Store, request: rpc.CompactionRequest) -> rpc.CompactionResponse:
    revision = from_etcd(request.revision)
    if revision <= store.history.compacted:
        raise errors.COMPACTED.new()
    if revision > store.revision:
        raise errors.FUTURE_REVISION.new()
    store.before_compaction()
    store.history.compact(revision)
    return rpc.CompactionResponse()


def lease_grant(store: Store, request: rpc.LeaseGrantRequest) -> rpc.LeaseGrantResponse:
    if store.leases.is_in_use(request.ID):
        raise errors.LEASE_EXISTS.new()
    store.grant(request.ID, request.TTL, request.process[:MAX_PROCESS_BYTES])
    return rpc.LeaseGrantResponse(ID=request.ID, TTL=request.TTL)


def lease_revoke(store: Store, request: rpc.LeaseRevokeRequest) -> rpc.LeaseRevokeResponse:
    store.make_lease(request.ID)
    # Remove the lease before its keys, so that they need not be detached from it one by one.
    lease = store.leases.remove(request.ID)
    if lease is None:
        raise errors.LEASE_NOT_FOUND.new()
    store.activity.revoked_leases += 1
    if len(lease.keys) == 1:  # usual for a key with a time to live; `delete_all` would take twice as long
        [key] = lease.keys
        store.delete(key, store.find(key) or b"", store.revision + 1)
    else:
        store.activity.deletes += len(lease.keys)
        store.delete_all(sorted_in_pieces(lease.keys, store.pause), store.revision + 1)
    store.revision += bool(lease.keys)
    return rpc.LeaseRevokeResponse()


def alarm(store: Store, request: rpc.AlarmRequest) -> rpc.AlarmResponse:
    """Raise or end an alarm. The response contains the alarm, unless there was none to end."""
    given = request.memberID, request.alarm
    if request.action == rpc.AlarmRequest.ACTIVATE:
        store.alarms.add(given)
    elif request.action == rpc.AlarmRequest.DEACTIVATE and given in store.alarms:
        store.alarms.remove(given)
    else:
        return rpc.AlarmResponse()
    return rpc.AlarmResponse(alarms=[rpc.AlarmMember(memberID=request.memberID, alarm=request.alarm)])


_KINDS: Final[dict[int, tuple[type[Any], Callable[[Store, Any], Message | LargeResponse]]]] = {
    RequestKind.PUT: (rpc.PutRequest, put),
    RequestKind.DELETE_RANGE: (rpc.DeleteRangeRequest, delete_range),
    RequestKind.TXN: (rpc.TxnRequest, txn),
    RequestKind.COMPACT: (rpc.CompactionRequest, compact),
    RequestKind.LEASE_GRANT: (rpc.LeaseGrantRequest, lease_grant),
    RequestKind.LEASE_REVOKE: (rpc.LeaseRevokeRequest, lease_revoke),
    RequestKind.ALARM: (rpc.AlarmRequest, alarm),
}
