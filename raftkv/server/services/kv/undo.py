"""Tells clients what they need to undo a deletion: the revision before it, and the keys of that revision."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from raftkv.common.protocol.key_ranges import LARGE_DELETION, describe_keys, prefix_range
from raftkv.common.protocol.lock_keys import key_of
from raftkv.common.protocol.operations import MAX_TTL_S
from raftkv.common.protocol.revisions import to_etcd
from raftkv.common.protocol.started_marks import is_started_hold
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system.units import show_bytes, show_seconds
from raftkv.core.state.deadlines.clock import Clock
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.etcd.ranges import RangeCopy, select_range
from raftkv.core.state.history import CHANGE_BYTES
from raftkv.core.state.machine import FrozenState
from raftkv.core.state.record import create_revision_of, lease_of, ttl_of, value_of
from raftkv.core.state.store import Store
from raftkv.server.services.admission.limits import ServiceLimits, invalid
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.host import Host
from raftkv.server.services.kv.deletion_log import Deletion
from raftkv.server.services.kv.range_reads import RangeRead
from raftkv.server.services.kv.service import KV
from raftkv.server.services.methods import Respond
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc

_PAGE_KEYS: Final = 1000
_PAGE_BYTES: Final = 512 << 10


class _Page(NamedTuple):
    """Pairs the response with a header, because `RangeRead` needs a result that has one."""

    response: wire.OldKeysResponse
    header: rpc.ResponseHeader


class Undo:
    """Serves the calls "BeforeDeletion" and "OldKeys", on the leader only. The methods with a `caller` are of the type
    `Method`."""

    def __init__(self, host: Host, kv: KV, limits: ServiceLimits) -> None:
        self._host = host
        self._kv = kv
        self._limits = limits

    def before_deletion(self, request: wire.BeforeDeletionRequest, caller: Caller, respond: Respond) -> None:
        """Respond with the current revision and the number of keys of a prefix that the client is about to delete. A
        large deletion is logged here: the client then deletes each key by its name, so the node would not see a
        range."""
        key, end = prefix_range(request.prefix)

        def on_counted(found: object) -> None:
            if not isinstance(found, rpc.RangeResponse):
                respond(found)
                return
            revision = found.header.revision
            if found.count >= LARGE_DELETION and not request.only_asks:
                ranges = describe_keys(key, end)
                self._kv.deletions.add(Deletion(found.count, revision, caller.name, ranges, "begins to delete"))
            response = wire.BeforeDeletionResponse(revision=revision, keys=found.count, retention=self._retention())
            response.max_history_changes, response.max_history_bytes = self._host.state.history_limits
            respond(response)

        self._kv.range(rpc.RangeRequest(key=key, range_end=end, count_only=True), caller, on_counted)

    def _retention(self) -> str:
        changes, size = self._host.state.history_limits
        changes = min(changes, self._limits.compaction_revisions or changes)
        limit = f"later changes exceed {show_bytes(size)}"
        if changes * CHANGE_BYTES < size:
            limit += f" or {changes} in number"
        seconds = self._limits.history_retention
        return f"for at least {show_seconds(seconds)}, unless {limit}" if seconds else f"until {limit}"

    def old_keys(self, request: wire.OldKeysRequest, caller: Caller, respond: Respond) -> None:
        """Respond with a page of a range at an earlier revision, with each key's remaining TTL. An ordinary range read
        would not do: it shows a deadline only as the id of a lease, which has ended with the key."""
        if not (request.key and request.range_end and request.revision > 0):
            raise invalid("expected a range of keys and a revision")
        machine = self._host.state
        keys = rpc.RangeRequest(
            key=request.key, range_end=request.range_end, revision=request.revision, limit=_PAGE_KEYS
        )

        def read(store: Store | RangeCopy) -> _Page | RpcError:
            if problem := why_unreadable(store, request.revision):
                return RpcError(StatusCode.OUT_OF_RANGE, problem)
            found, items = select_range(store, keys)
            clock = machine.clock
            time_ms = max(self._host.status().log_time_ms, machine.time_ms)
            response = wire.OldKeysResponse()
            size = 0
            for key, record in items:
                size += len(key) + len(record)
                if size > _PAGE_BYTES and response.keys:
                    break
                response.keys.append(old_key(key, record, machine.leases, clock, time_ms))
            response.more = len(response.keys) < found.count
            return _Page(response, found.header)

        def on_read(outcome: object) -> None:
            respond(outcome.response if isinstance(outcome, _Page) else outcome)

        RangeRead(self._kv.ranges, [keys], read, caller, on_read).begin(False)


def why_unreadable(state: Store | RangeCopy | FrozenState, revision: int) -> str:
    """Why this revision, in etcd's numbering, can't be read; empty if the history has it."""
    oldest, latest = to_etcd(state.history.compacted), to_etcd(state.revision)
    if revision < oldest:
        return f"revision {revision} is compacted, and the oldest is {oldest}: use --backup with an earlier backup"
    return f"there is no revision {revision}: the latest is {latest}" if revision > latest else ""


def old_key(key: bytes, record: bytes, leases: Mapping[int, LeaseRecord], clock: Clock, time_ms: int) -> wire.OldKey:
    """Describe a record, which the store may no longer have, at this time of the log."""
    found = wire.OldKey(key=key, value=value_of(record), create_revision=to_etcd(create_revision_of(record)))
    if not (id := lease_of(record)):
        return found
    lease = leases.get(id)
    if lease is None and (ttl := ttl_of(record)):
        left_ms = clock.left_ms(id, ttl, time_ms)
    elif lease is not None and lease.ends_with_keys and not key.endswith(key_of(b"", id)):
        # The lease exists only to give the key a TTL, as was usual before keys had deadlines of their own.
        ttl = lease.ttl
        left_ms = lease.renewed_ms + 1000 * lease.ttl - time_ms
    else:
        # An export needs the started mark together with its job.
        mark = found.value if is_started_hold(key, found.value) else b""
        return wire.OldKey(key=key, value=mark, state=wire.OldKey.LEASED)
    if left_ms <= 0:
        return wire.OldKey(key=key, state=wire.OldKey.EXPIRED)
    found.ttl = min((left_ms + 999) // 1000, ttl, MAX_TTL_S)
    return found
