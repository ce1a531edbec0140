"""Lists the permissions that a request needs, mostly to read and write keys.

A transaction needs those of its comparisons and of both branches. So whether it is refused does not depend on the
values of keys, and reveals nothing about them.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import ClassVar, Final, Protocol

from google.protobuf.message import Message

from raftkv.common.protocol.key_ranges import describe_keys, prefix_range
from raftkv.common.protocol.lock_keys import bounds, key_of
from raftkv.common.protocol.operations import OPERATIONS, Code, Malformed, Needs, Operation, arguments_of
from raftkv.common.protocol.requests import decode_request, lease_of_put
from raftkv.common.protocol.signatures import Lock, LockShared, TakeAnyJob, TakeJob, TakeJobByPrefix
from raftkv.core.state.auth.lease_rights import allows_all
from raftkv.core.state.auth.rights import Rights
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import election_pb2 as elections
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc

_DELETIONS: Final = frozenset({Code.DELETE, Code.UNLOCK, Code.UNLOCK_SHARED, Code.ACK_JOB})


class Principal(Protocol):
    """The user who calls (callers.Caller)."""

    @property
    def name(self) -> str: ...
    @property
    def rights(self) -> Rights: ...
    @property
    def roles(self) -> frozenset[str]: ...

    def keys_of_lease(self, lease: int) -> tuple[bytes, ...]: ...
    def may_write_lease(self, lease: int) -> bool: ...
    def evicts_others(self, key: bytes) -> bool: ...


@dataclass(slots=True)
class ReadKeys:
    """Reads a key or a range, or shows whether there are such keys."""

    key: bytes
    end: bytes = b""
    is_read: ClassVar[bool] = True

    def is_allowed_to(self, user: Principal) -> bool:
        return user.rights.may_read(self.key, self.end)

    def describe(self) -> str:
        return f"read {describe_keys(self.key, self.end)}"


@dataclass(slots=True)
class WriteKeys:
    key: bytes
    end: bytes = b""
    is_read: ClassVar[bool] = False

    def is_allowed_to(self, user: Principal) -> bool:
        return user.rights.may_write(self.key, self.end) and not user.evicts_others(self.key)

    def describe(self) -> str:
        return f"write {describe_keys(self.key, self.end)}"


@dataclass(slots=True)
class DeleteKeys(WriteKeys):
    """A write that needs no space, and so evicts nothing."""

    def is_allowed_to(self, user: Principal) -> bool:
        return user.rights.may_write(self.key, self.end)


@dataclass(slots=True)
class ReadLease:
    """Reads the keys that are attached to a lease."""

    lease: int
    is_read: ClassVar[bool] = True

    def is_allowed_to(self, user: Principal) -> bool:
        return allows_all(user.rights.may_read, user.keys_of_lease(self.lease))

    def describe(self) -> str:
        return f"read all keys of the lease {self.lease}"


@dataclass(slots=True)
class WriteLease:
    """The permission to renew a lease, which decides when its keys are deleted, or to attach a key to it. As in etcd,
    both need the same rights as revoking the lease."""

    lease: int
    is_read: ClassVar[bool] = False

    def is_allowed_to(self, user: Principal) -> bool:
        return user.may_write_lease(self.lease)

    def describe(self) -> str:
        return f"write all keys of the lease {self.lease}"


@dataclass(slots=True)
class RevokeLease(WriteLease):
    """Revokes a lease. Unlike `WriteLease`, it checks each key instead of using a cached result: the revocation's
    digest (batches.py) may include a key that is just being attached, which the cache does not cover yet."""

    def is_allowed_to(self, user: Principal) -> bool:
        return allows_all(user.rights.may_write, user.keys_of_lease(self.lease))


@dataclass(slots=True)
class Administer:
    """Needs the role `root`, unless the request is only about the caller: its own user, or a role that it has."""

    own_user: str = ""
    own_role: str = ""
    is_read: ClassVar[bool] = False

    def is_allowed_to(self, user: Principal) -> bool:
        is_own = self.own_user == user.name if self.own_user else self.own_role in user.roles
        return user.rights.is_root or is_own

    def describe(self) -> str:
        return "do this without the role root"


type Permission = ReadKeys | WriteKeys | ReadLease | WriteLease | Administer
"""Something that a request needs the right to do. Its method `describe` returns a phrase for a denial, such as "read
the key 'a'". The phrase contains only names that the request itself contains."""


def permissions_of(request: Message) -> Iterator[Permission]:
    """The permissions of a request. An unknown type needs the role `root`. The most frequent types come first."""
    match request:
        case rpc.PutRequest():
            yield WriteKeys(request.key)
            if request.prev_kv:
                yield ReadKeys(request.key)
            if request.lease:
                yield WriteLease(request.lease)
        case rpc.RangeRequest() | wire.OldKeysRequest():
            yield ReadKeys(request.key, request.range_end)
        case rpc.TxnRequest():
            for compare in request.compare:
                yield ReadKeys(compare.key, compare.range_end)
            for op in (*request.success, *request.failure):
                if kind := op.WhichOneof("request"):
                    yield from permissions_of(getattr(op, kind))
        case rpc.DeleteRangeRequest():
            yield DeleteKeys(request.key, request.range_end)
            if request.prev_kv:
                yield ReadKeys(request.key, request.range_end)
        case rpc.LeaseKeepAliveRequest():
            yield WriteLease(request.ID)
        case rpc.LeaseRevokeRequest():
            yield RevokeLease(request.ID)
        case rpc.LeaseTimeToLiveRequest():
            if request.keys:
                yield ReadLease(request.ID)
        case rpc.LeaseGrantRequest() | rpc.StatusRequest() | wire.UsageRequest():
            pass
        case wire.RenewLeasesRequest():
            pass  # each lease is checked separately, so that a refusal of one does not cost the client the others
        case wire.SchedulesRequest() | rpc.LeaseLeasesRequest():
            pass  # the response leaves out what the user may not read
        case wire.LocksRequest():
            if request.prefix:  # else the response leaves out what the user may not read
                yield ReadKeys(*prefix_range(request.prefix))
        case rpc.WatchCreateRequest():
            yield ReadKeys(request.key or b"\0", request.range_end)
        case locks.LockRequest() | elections.CampaignRequest():
            yield from _of_waiter(request)
        case locks.UnlockRequest():
            yield DeleteKeys(request.key)
        case elections.LeaderRequest():
            yield ReadKeys(*bounds(request.name))
        case elections.ProclaimRequest() | elections.ResignRequest():
            yield from _of_winner(request)
        case wire.WaitRequest() | wire.QueuesRequest():
            if request.name:
                yield from _of_name(request)
        case wire.JobsRequest():
            yield from (ReadKeys(*keys) for keys in TakeJob(request.name, lease=0).ranges())
        case wire.GetManyRequest():
            yield from map(ReadKeys, request.keys)
        case wire.BeforeDeletionRequest():
            yield ReadKeys(*prefix_range(request.prefix))
            yield DeleteKeys(*prefix_range(request.prefix))
        case rpc.AlarmRequest(action=rpc.AlarmRequest.GET):
            pass
        case rpc.AuthUserGetRequest():
            yield Administer(own_user=request.name)
        case rpc.AuthRoleGetRequest():
            yield Administer(own_role=request.role)
        case _:
            yield Administer()


def _of_waiter(request: locks.LockRequest | elections.CampaignRequest) -> Iterator[Permission]:
    """Each caller who wants the lock, or wants to win the election, writes the key `name/<lease>`, and waits until the
    keys of earlier callers are gone. If the request has no lease, the server creates one later. The key is not known
    yet, so the caller needs the right to write all such keys."""
    yield ReadKeys(*bounds(request.name))
    if request.lease:
        yield WriteKeys(key_of(request.name, request.lease))
        yield WriteLease(request.lease)
    else:
        yield WriteKeys(*bounds(request.name))


def _of_name(request: wire.WaitRequest | wire.QueuesRequest) -> list[Permission]:
    """The permissions to wait for a lock or a job, or to count jobs. These requests reveal which keys exist, so they
    need the right to read those keys."""
    ranges = TakeAnyJob(request.name, lease=0).ranges()
    if isinstance(request, wire.WaitRequest) and request.lease:
        ranges = (LockShared if request.is_shared else Lock)(request.name, b"", request.lease).ranges()
    elif isinstance(request, wire.WaitRequest) and request.is_prefix:
        ranges = TakeJobByPrefix(request.name, b"", lease=0).ranges()
    return [ReadKeys(*keys) for keys in ranges]


def _of_winner(request: elections.ProclaimRequest | elections.ResignRequest) -> Iterator[Permission]:
    if request.HasField("leader"):  # else the request is invalid, and is refused later
        yield ReadKeys(request.leader.key)
        yield (DeleteKeys if isinstance(request, elections.ResignRequest) else WriteKeys)(request.leader.key)
        if isinstance(request, elections.ProclaimRequest) and request.leader.lease:
            yield WriteLease(request.leader.lease)


def permissions_of_operation(operation: Operation) -> Iterator[Permission]:
    row = OPERATIONS[operation.code]
    try:
        if operation.code == Code.REQUEST:
            yield from permissions_of(decode_request(operation))
        if operation.code == Code.PUT and (lease := lease_of_put(operation)):
            yield WriteLease(lease)
        arguments = arguments_of(operation)
        if operation.code == Code.SET_QUOTA and not arguments.by_user:
            yield Administer()
        for name in row.layout.leases:
            if lease := getattr(arguments, name):
                yield WriteLease(lease)
        for key, end in arguments.ranges() if hasattr(arguments, "ranges") else [(operation.key, b"")]:
            if row.needs is Needs.READ_WRITE:
                yield ReadKeys(key, end)
            if row.needs is not Needs.NOTHING:
                yield (DeleteKeys if operation.code in _DELETIONS else WriteKeys)(key, end)
    except Malformed:
        yield Administer()
