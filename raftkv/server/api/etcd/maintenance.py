"""The service Maintenance."""

import hashlib
import math
import struct
from collections.abc import Generator, Iterator
from functools import partial
from typing import Any, Final, cast

from google.protobuf.message import Message

from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.revisions import from_etcd, to_etcd
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.core.replica.inputs import NotLeader, NotTransferred, Transferred, TransferRequest
from raftkv.core.state.machine import StateMachine
from raftkv.server.api.etcd.database.auth_buckets import auth_buckets
from raftkv.server.api.etcd.database.bolt_file import MAX_KEY_BYTES, Buckets, encode_database
from raftkv.server.api.etcd.database.contents import DatabaseContents, changes_in, copy_at, encode_revision, hash_of
from raftkv.server.api.etcd.database.quotas import quota_buckets
from raftkv.server.api.etcd_names import alarm_name
from raftkv.server.services import failures
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.membership.transfers import transfer_when_ready
from raftkv.server.services.methods import Respond
from raftkv.server.services.server import Server
from raftkv.server.services.steps import Steps, in_background, stepwise
from raftkv.wire.etcd import rpc_pb2 as rpc

_BLOB_BYTES: Final = 32 << 10
_EMPTY_BUCKETS: Final = (b"alarm", b"cluster", b"members", b"members_removed")
"""etcd expects these buckets in its database."""
_LEADER_LOST: Final = (failures.NO_LEADER, failures.LEADER_CHANGED, failures.TIMED_OUT, failures.NOT_CAPABLE)


class Maintenance:
    """Each method serves one RPC."""

    def __init__(self, server: Server) -> None:
        self._host = server.host
        self._rules = server.limits.members
        self._version = server.limits.etcd_version
        self._timeout = server.limits.call_timeout
        self._proposer = server.proposer
        self._kv = server.kv
        self._read_locally = server.read_locally
        self._in_background = in_background(server.run_in_background)

    def status(self, _: rpc.StatusRequest, caller: Caller, respond: Respond) -> None:
        status = self._host.status()
        machine = self._host.state
        me = self._host.member_id
        configuration = status.configuration
        size = max(self._host.database_bytes(), 1)
        errors = [] if status.leader_id else [failures.NO_LEADER.details]
        alarms = sorted(self._host.state.alarms.copy())  # this copy is atomic
        errors += [f"memberID:{member} alarm:{alarm_name(kind)} " for member, kind in alarms]
        respond(
            rpc.StatusResponse(
                header=self._proposer.header(machine.revision),
                version=self._version,
                dbSize=size,
                dbSizeInUse=size,
                dbSizeQuota=machine.max_state_bytes,
                leader=status.leader_id,
                raftIndex=status.commit_index,
                raftTerm=status.term,
                raftAppliedIndex=status.applied_index,
                errors=errors,
                isLearner=me in configuration.held if self._rules.max_learners else me not in configuration.voters,
                storageVersion="3.6.0",
            )
        )

    def defragment(self, _: rpc.DefragmentRequest, caller: Caller, respond: Respond) -> None:
        """There is nothing to do: the state is in memory, and snapshots have no gaps."""
        respond(rpc.DefragmentResponse(header=self._proposer.header()))

    @stepwise
    def move_leader(self, request: rpc.MoveLeaderRequest, caller: Caller) -> Steps[object]:
        if not self._host.is_leader:
            return failures.NOT_LEADER
        if not request.targetID:  # etcd refuses this, but for the replica it means any other member
            return failures.BAD_TRANSFEREE
        if request.targetID != self._host.member_id:  # the replica refuses its own id, but etcd does not
            outcome = yield lambda resume: self._host.enqueue(
                TransferRequest(request.targetID, resume, by_operator=True, can_wait=True)
            )
            if isinstance(outcome, NotTransferred) and outcome.is_behind:
                yield self._in_background
                outcome = transfer_when_ready(self._host, request.targetID, self._timeout, self._timeout)
            if isinstance(outcome, NotTransferred) and outcome.was_refused and not outcome.is_behind:
                return failures.BAD_TRANSFEREE
            if not isinstance(outcome, Transferred):
                return failures.NOT_LEADER if isinstance(outcome, NotLeader) else failures.TIMED_OUT
        return rpc.MoveLeaderResponse(header=self._proposer.header())

    def downgrade(self, _: rpc.DowngradeRequest, caller: Caller, respond: Respond) -> None:
        respond(failures.INVALID_DOWNGRADE)

    def alarm(self, request: rpc.AlarmRequest, caller: Caller, respond: Respond) -> None:
        if request.action != rpc.AlarmRequest.GET:
            self._kv.write(request_operation(RequestKind.ALARM, request), caller.revision, respond)
            return

        def read(machine: StateMachine) -> rpc.AlarmResponse:
            wanted = [
                rpc.AlarmMember(memberID=member, alarm=cast(Any, kind))
                for member, kind in sorted(machine.alarms)
                if request.memberID in (0, member) and request.alarm in (0, kind)
            ]
            return rpc.AlarmResponse(alarms=wanted)

        self._kv.read(read, caller, respond)

    # ---- methods that read the whole state, in a thread of their own -------------------------------------------------

    @stepwise
    def hash(self, _: rpc.HashRequest, caller: Caller) -> Steps[object]:
        """etcd returns the hash of the whole database here. This server returns the same as for HashKV."""
        contents = yield from self._copy_state(0, caller)
        yield self._in_background
        return rpc.HashResponse(hash=hash_of(contents), header=self._proposer.header())

    @stepwise
    def hash_kv(self, request: rpc.HashKVRequest, caller: Caller) -> Steps[object]:
        contents = yield from self._copy_state(request.revision, caller)
        yield self._in_background
        return rpc.HashKVResponse(
            hash=hash_of(contents),
            compact_revision=to_etcd(contents.history.compacted),
            hash_revision=to_etcd(contents.revision),
            header=self._proposer.header(),
        )

    def _copy_state(self, revision: int, caller: Caller) -> Steps[Any]:
        """Return the `DatabaseContents` at a revision of etcd's API. The hash depends on the last compaction, so a
        follower catches up first. Without a leader, the member's current state is used."""

        def copy(machine: StateMachine) -> DatabaseContents:
            return copy_at(machine, from_etcd(revision) if revision > 0 else machine.revision)

        if self._host.status().leader_id:
            try:
                return (yield partial(self._proposer.read, copy, caller))
            except RpcError as error:
                if error.kind not in _LEADER_LOST:
                    raise
        return (yield partial(self._proposer.read, copy, caller, serializable=True))

    def snapshot(self, *_: object) -> Generator[Message]:
        """Yield the state as a database file of etcd, in pieces, and its checksum at the end."""
        contents = self._read_locally(lambda machine: copy_at(machine, machine.revision))
        if contents is None:
            raise failures.TIMED_OUT.new()
        if any(len(name.encode()) > MAX_KEY_BYTES for name in (*contents.auth.users, *contents.auth.roles)):
            problem = f"etcd can't store the name of a user or role with more than {MAX_KEY_BYTES} bytes"
            raise RpcError(StatusCode.FAILED_PRECONDITION, f"{problem}: delete it, or use raftkv's BACKUP")
        header = self._proposer.header(contents.revision)
        remaining, pages = encode_database(lambda: _buckets_of(contents))
        digest = hashlib.sha256()
        for blob in _blobs_of(pages):
            digest.update(blob)
            remaining -= len(blob)
            yield rpc.SnapshotResponse(header=header, remaining_bytes=remaining, blob=blob, version=self._version)
        self._host.monitor.note_backup()
        yield rpc.SnapshotResponse(header=header, blob=digest.digest(), version=self._version)


def _blobs_of(pages: Iterator[bytes]) -> Iterator[bytes]:
    rest = bytearray()
    for page in pages:
        rest += page
        while len(rest) >= _BLOB_BYTES:
            yield bytes(rest[:_BLOB_BYTES])
            del rest[:_BLOB_BYTES]
    if rest:
        yield bytes(rest)


def _buckets_of(contents: DatabaseContents) -> Buckets:
    compacted = encode_revision(max(to_etcd(contents.history.compacted), 0))
    deadlines = contents.deadlines()
    ttls = {id: lease.ttl for id, lease in contents.leases.items()}
    for id, ttl in deadlines.ttls.items():
        ttls[id] = max(math.ceil(contents.clock.left_ms(id, ttl, contents.time_ms) / 1000), 1)
    # Sort the ids as unsigned numbers, like their encodings: a bucket is sorted by its keys.
    ids = sorted(ttls, key=lambda id: id % (1 << 64))
    leases = ((struct.pack(">q", id), _encode_lease(id, ttls[id])) for id in ids)
    return {
        b"key": changes_in(contents, has_overwritten=True),
        b"meta": [
            (b"consistent_index", struct.pack(">Q", 1)),
            (b"finishedCompactRev", compacted),
            (b"scheduledCompactRev", compacted),
        ],
        b"lease": leases,
        **deadlines.buckets(),
        **quota_buckets(contents.quotas),
        **auth_buckets(contents.auth),
        **dict.fromkeys(_EMPTY_BUCKETS, ()),
    }


def _encode_lease(id: int, ttl: int) -> bytes:
    """Encode a lease as in etcd's database: a message with the id in field 1 and the TTL in field 2. LeaseGrantRequest
    has the same two fields in the other order, so this function swaps the values."""
    return rpc.LeaseGrantRequest(TTL=id, ID=ttl).SerializeToString()
