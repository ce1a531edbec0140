"""Grants, renews and revokes leases."""

import math
import random
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import MAX_PROCESS_BYTES, MAX_TTL_S, encode_operations
from raftkv.common.protocol.requests import ENDS_WITH_KEYS, MAX_RENEWALS, NOT_RENEWED, RequestKind, request_operation
from raftkv.common.rpc.errors import RpcError
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.core.state.entries import proposal_of
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.etcd.requests import is_corrupt
from raftkv.core.state.key_index import sorted_in_pieces
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.pauses import in_pieces
from raftkv.core.state.record import ttl_of
from raftkv.server.services import failures
from raftkv.server.services.admission.lease_limit import LeaseLimit
from raftkv.server.services.admission.limits import invalid
from raftkv.server.services.auth.batches import with_digest
from raftkv.server.services.auth.callers import Caller, Callers
from raftkv.server.services.auth.permissions import WriteLease, permissions_of
from raftkv.server.services.kv.service import KV
from raftkv.server.services.leases.lessor import LeaseTable, Lessor
from raftkv.server.services.leases.listing import LeaseListing
from raftkv.server.services.leases.renewals import RenewalLog
from raftkv.server.services.methods import Respond
from raftkv.server.services.requests.forwarding import LeaderLink
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.services.steps import Steps, run_steps, stepwise
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc

_MAX_REVOKED: Final = 2000
"""The most revocations in an entry. Other requests wait while it is applied, and each entry waits for a commit."""
_REVOCATION_BYTES: Final = 64
_MAX_ASKED: Final = 500
"""The most leases whose remaining times one request may ask for."""
_FEW_DEADLINES: Final = 100
"""If more keys than this have a deadline, a request with `may_omit_deadlines` gets no ids of deadlines. The web page
asks about each listed lease to find the locks, and many deadlines would hide the locks."""
_EXPIRED: Final = -1
"""The remaining time of a lease that does not exist."""
NEEDS_LOGIN: Final = -1
"""What the leader tells a follower instead of a TTL if the caller is anonymous, and authentication is enabled."""


class LeaseService:
    """Serves the Lease service. The methods with a `caller` are of the type `Method`."""

    def __init__(
        self,
        proposer: Proposer,
        kv: KV,
        callers: Callers,
        leader: LeaderLink,
        read_locally: Callable[[Callable[[StateMachine], Any]], Any],
        limit: LeaseLimit,
        election_timeout: float,
        pending_handshakes: Callable[[], int] = lambda: 0,
    ) -> None:
        """`leader` forwards renewals and requests for remaining times, since only the leader knows when leases expire.
        For `read_locally` see `Server`."""
        self._proposer = proposer
        self._kv = kv
        self._callers = callers
        self._leader = leader
        self._read_locally = read_locally
        self._renewals = RenewalLog(proposer)
        self._listing = LeaseListing(proposer, kv.ranges.run_in_background)
        self._brief_listing = LeaseListing(proposer, kv.ranges.run_in_background, _FEW_DEADLINES)
        self.limit = limit
        self.lessor = Lessor(
            self._read_table, self.end_expired, self._renewals.record_time, election_timeout, pending_handshakes
        )
        self.min_ttl = math.ceil(1.5 * election_timeout)
        self._most_in_entry = min(_MAX_REVOKED, proposer.entry_bytes // _REVOCATION_BYTES) or 1
        self._expired: deque[tuple[int, LeaseRecord]] = deque()
        """The leases that the latest check has found, and that are still to be revoked."""
        self._revoking: set[int] = set()
        """The expired leases whose revocation is pending. If commits are slow, several checks find the same ones."""
        self._random = random.SystemRandom()
        self.renewed = self.expired = 0
        """How many leases this member has renewed, and has revoked at their end, while it led. For metrics."""

    def grant(self, request: rpc.LeaseGrantRequest, caller: Caller, respond: Respond) -> None:
        if request.TTL > MAX_TTL_S:
            raise errors.LEASE_TTL_TOO_LARGE.new()
        # Some clients use only the low bits of an id, so these must differ from lease to lease. In etcd they contain a
        # time; here they are random. An id has at least 17 decimal digits, so that the interactive client can tell its
        # decimal form from a hexadecimal id, which has at most 16 (shell/commands/options.py).
        id = request.ID or self._random.randrange(10**16, 1 << 63)
        granted = rpc.LeaseGrantRequest(ID=id, TTL=max(request.TTL, self.min_ttl))
        granted.process = request.process[:MAX_PROCESS_BYTES]
        if refusal := self.limit.check_request(granted, caller.name):
            respond(refusal)
        else:
            mark = self.limit.mark_for_leader(id, caller.name)
            self._kv.write(request_operation(RequestKind.LEASE_GRANT, granted, mark), caller.revision, respond)

    def revoke(self, request: rpc.LeaseRevokeRequest, caller: Caller, respond: Respond) -> None:
        operation = request_operation(RequestKind.LEASE_REVOKE, request)
        if caller.revision:
            operation = with_digest(operation, caller)
            caller.require(permissions_of(request))  # check again, to cover all keys in the digest
        self._kv.write(operation, caller.revision, respond)

    @stepwise
    def keep_alive(self, request: rpc.LeaseKeepAliveRequest, caller: Caller) -> Steps[object]:
        """Renew a lease. If it does not exist, the response has the TTL 0: an error would end the stream, which many
        leases share."""
        ttl = yield from self.renew(request.ID, caller.is_unchecked)
        if ttl == NEEDS_LOGIN:
            return failures.AUTH_ENABLED
        return rpc.LeaseKeepAliveResponse(header=self._proposer.header(), ID=request.ID, TTL=ttl)

    @stepwise
    def renew_many(self, request: wire.RenewLeasesRequest, caller: Caller) -> Steps[object]:
        """Renew several leases. Only the leader serves this. The client counts each TTL from when it has sent the
        request."""
        if len(request.ids) > MAX_RENEWALS:
            raise invalid(f"a request renews at most {MAX_RENEWALS} leases")
        ttls = {id: 0 for id in request.ids if not caller.denial([WriteLease(id)])}
        found = yield partial(
            self._proposer.read_as_leader, lambda machine: {id: machine.leases.get(id) for id in ttls}
        )
        caller.renewed()  # raises RpcError if authentication has been enabled meanwhile
        term = self._proposer.host.term
        if alive := {id: lease.ttl for id, lease in found.items() if lease and self.lessor.keep_alive(lease, term)}:
            yield partial(self._renewals.record, [*alive], term)
        self.renewed += len(alive)
        ttls.update(alive)
        cluster_id = self._proposer.header().cluster_id
        return wire.RenewLeasesResponse(ttls=[ttls.get(id, NOT_RENEWED) for id in request.ids], cluster_id=cluster_id)

    @stepwise
    def leases(self, request: rpc.LeaseLeasesRequest, caller: Caller) -> Steps[object]:
        listing = self._brief_listing if request.may_omit_deadlines else self._listing
        return listing.read(caller)

    @stepwise
    def time_to_live(self, request: rpc.LeaseTimeToLiveRequest, caller: Caller) -> Steps[object]:
        def read(machine: StateMachine) -> rpc.LeaseTimeToLiveResponse:
            lease = _find(machine, request.ID)
            if lease is None:
                return rpc.LeaseTimeToLiveResponse(ID=request.ID, TTL=_EXPIRED)
            response = rpc.LeaseTimeToLiveResponse(ID=request.ID, grantedTTL=lease.ttl)
            if request.keys and request.process:  # only a request with `keys` is checked for the right to read them
                response.process = lease.process
            for some in in_pieces(sorted_in_pieces(lease.keys if request.keys else (), machine.pause), machine.pause):
                response.keys.extend(some)
            return response

        if request.IDs:
            return (yield from self._times_to_live([*request.IDs], caller))
        response = yield partial(self._kv.read, read, caller)
        if response.TTL != _EXPIRED:
            response.TTL = yield from self.remaining(request.ID)
        if response.TTL == _EXPIRED:  # the lease may have expired since the read
            return rpc.LeaseTimeToLiveResponse(header=response.header, ID=request.ID, TTL=_EXPIRED)
        return response

    def _times_to_live(self, ids: list[int], caller: Caller) -> Steps[rpc.LeaseTimeToLiveResponse]:
        """Respond with the remaining seconds of each lease, as in `remaining`. Raises LEADER_CHANGED unless this member
        leads."""

        def read(machine: StateMachine) -> tuple[list[int], bool]:
            ttls = [*map(self.time_left(machine), ids)]
            return ttls, 0 in ttls or machine.clock.unmeasured is not None

        if len(ids) > _MAX_ASKED:
            raise invalid(f"a request asks for the times of at most {_MAX_ASKED} leases")
        ttls, may_be_overdue = yield partial(self._proposer.read_as_leader, read)
        # Read again, and pass the ids as `deadlines`, so that overdue keys are deleted before the read. Passing them in
        # every call would double the work.
        if may_be_overdue:
            ttls, _ = yield partial(self._proposer.read_as_leader, read, deadlines=ids)
        caller.renewed()  # raises RpcError if authentication has been enabled meanwhile
        return rpc.LeaseTimeToLiveResponse(header=self._proposer.header(), TTLs=ttls)

    # ---- renewal and expiry ------------------------------------------------------------------------------------------

    def renew(self, id: int, is_anonymous: bool = False, may_forward: bool = True) -> Steps[int]:
        """Renew a lease. Returns its TTL in seconds, 0 if there is no such lease, or NEEDS_LOGIN. `is_anonymous`: the
        member that received the call has not checked the caller, because authentication was off in its state. Without
        `may_forward`, the renewal fails if this member can't renew the lease itself."""
        host = self._proposer.host
        try:
            lease = yield from self._find_as_leader(id)
            if lease is None:
                return 0
            if is_anonymous and host.state.auth.enabled:
                return NEEDS_LOGIN
            term = host.term
            # An id without a lease is that of a key's deadline, which its first renewal turns into a lease.
            if id not in host.state.leases:
                yield partial(self._renewals.record, [id], term)
                return lease.ttl if id in host.state.leases else 0
            if self.lessor.keep_alive(lease, term):
                yield partial(self._renewals.record, [id], term)
                # Restart the TTL after the commit too, since etcd's clients count it from the response.
                if self.lessor.keep_alive(lease, term):
                    self.renewed += 1
                    return lease.ttl
        except RpcError as error:
            # After these two errors, the renewal may be repeated at the leader, since it is idempotent.
            if error.kind not in (failures.LEADER_CHANGED, failures.TIMED_OUT_LEADER_LOST):
                raise
            if not may_forward:
                raise failures.LEADER_CHANGED.new() from None
            return int((yield partial(self._leader.keep_alive, id, is_anonymous=is_anonymous)))
        if _still_exists(host.state, id, lease):
            yield from self._end([id], term)
        return 0

    def remaining(self, id: int) -> Steps[int]:
        """Return the remaining time of a lease in whole seconds, or -1 if there is no such lease."""
        host = self._proposer.host
        try:
            lease = yield from self._find_as_leader(id)
        except RpcError as error:
            if error.kind is not failures.LEADER_CHANGED:
                raise
            return int((yield partial(self._leader.time_to_live, id)))
        return _EXPIRED if lease is None else self.time_left(host.state)(id)

    def time_left(self, machine: StateMachine) -> Callable[[int], int]:
        """Return a function from the id of a lease to its remaining seconds, or to -1 if there is no such lease. Only
        for a leader under the replica's lock."""
        host = self._proposer.host
        term = host.term
        time_ms = self._log_time(host.status())

        def left(id: int) -> int:
            if id in machine.leases:
                return self.lessor.remaining(machine.leases[id], term, time_ms)
            if (record := machine.find_by_deadline(id)) is None:
                return _EXPIRED
            ttl = ttl_of(record)
            return max(min(machine.clock.left_ms(id, ttl, time_ms or machine.time_ms) // 1000, ttl - 1), 0)

        return left

    def _find_as_leader(self, id: int) -> Steps[LeaseRecord | None]:
        """Look up a lease by a linearizable read. Raises LEADER_CHANGED unless this member leads. If a lease is found,
        the calling steps continue under the replica's lock."""
        if not id:
            return None  # no lease has the id 0, which protobuf omits: the leader would refuse the request as empty
        if not self._proposer.host.is_leader:
            raise failures.LEADER_CHANGED.new()
        lease: LeaseRecord | None = yield partial(self._proposer.read_as_leader, partial(_find, id=id), deadlines=[id])
        return lease

    def prepare_for(self, batch: bytes) -> None:
        """Propose an entry of the kind RENEWALS if a client's batch needs one. Call this before the batch is proposed.

        A lease ends with its keys only if the log has such an entry before the grant. The search for ENDS_WITH_KEYS may
        also match a part of a value, but a needless entry does no harm."""
        host = self._proposer.host
        if ENDS_WITH_KEYS in batch:
            host.state.expects_deadline = True
            if not host.state.has_renewals:
                self._renewals.record_time(host.term)

    def _read_table(self) -> LeaseTable:
        host = self._proposer.host

        def read(machine: StateMachine) -> LeaseTable | None:
            status = host.status()
            # A leader serves before it has applied the entries of earlier terms, which may have renewals.
            if not status.serving or machine.applied_term != status.term:
                return None
            granted, machine.leases.granted = machine.leases.granted, []
            time_ms = self._log_time(status)
            return LeaseTable(status.term, machine.leases, is_corrupt(machine), time_ms, granted, machine.time_ms)

        table: LeaseTable | None = self._read_locally(read) if host.is_leader else None
        if table is None:
            host.state.leases.granted = None
        return table or LeaseTable(0, {})

    def _log_time(self, status: ReplicaStatus) -> int | None:
        """The leader's log time; None if the log may lack renewals."""
        return status.log_time_ms if self._proposer.host.state.has_renewals else None

    def end_expired(self, leases: Mapping[int, LeaseRecord], term: int) -> None:
        """Revoke expired leases, if this member is still the leader of `term`.

        A revocation names only the lease's id. A client may have revoked an expired lease itself, and have granted a
        new lease with the same id, which must not end. So this method waits until the entries that are in the log now
        are applied, and then revokes only the leases that still exist. `_end` explains why a client's later revocation
        does no harm."""

        # Revoke the leases of locks first, since a client may be waiting for the lock. They are recognized by having a
        # short TTL, and by not ending with their keys.
        by_urgency = sorted(leases.items(), key=lambda item: (item[1].ends_with_keys, item[1].ttl))
        self._expired = expired = deque(by_urgency)
        run_steps(self._end_all(expired, term))

    def _end_all(self, expired: deque[tuple[int, LeaseRecord]], term: int) -> Steps[None]:
        """Revoke the leases one entry after the other, so that other writes have their turn."""

        def find(machine: StateMachine) -> list[int]:
            some = [expired.popleft() for _ in range(min(len(expired), self._most_in_entry))]
            return [id for id, lease in some if _still_exists(machine, id, lease)]

        while expired and expired is self._expired:
            found = yield partial(self._proposer.read_after, self._proposer.host.status().last_log_index, find)
            if found := [id for id in found if id not in self._revoking]:
                self._revoking.update(found)
                try:
                    yield from self._end(found, term)
                finally:
                    self._revoking.difference_update(found)

    def _end(self, leases: list[int], term: int) -> Steps[None]:
        """Revoke the leases in `term`. These revocations must not end a new lease with the same id. The caller holds
        the replica's lock, and has just found the leases in the state, so no client's revocation of them has got a
        response yet. If a client waits for that response before it grants the id again, its grant enters the log after
        these revocations, and the new lease stays."""
        revocations = [request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=id)) for id in leases]
        batch = encode_operations(revocations, 0, 0)
        revision = self._callers.this_member().revision
        yield lambda done: self._proposer.propose_in_term(proposal_of(batch, revision), term, [done])
        self.expired += len(leases)


def _find(machine: StateMachine, id: int) -> LeaseRecord | None:
    """Return the lease with this id. A key's deadline is returned as a lease too, since etcd's clients see it as
    one."""
    if id not in machine.leases and (record := machine.find_by_deadline(id)):
        return LeaseRecord(ttl_of(record), set(machine.leases.keys_of(id)))
    return machine.leases.get(id)


def _still_exists(machine: StateMachine, id: int, lease: LeaseRecord) -> bool:
    """Whether this lease is still in the state. False also if its id has been granted again."""
    return id in machine.leases and machine.leases[id].grant is lease.grant
