"""The services that a member offers its callers. All APIs (raftkv/server/api) call this one object."""

import math
import time
from collections.abc import Callable
from functools import partial

from raftkv.common.protocol.checks import ENCODING_BYTES
from raftkv.common.protocol.operations import Operation
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.protocol.revisions import to_etcd
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.transports import OpenedStream
from raftkv.common.system import clock
from raftkv.common.system.threads import new_thread
from raftkv.core.replica.inputs import FollowerWaits, LocalQuery, Served
from raftkv.core.state.etcd.requests import is_corrupt
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.profiles import DEFAULT_PROFILE, Profile
from raftkv.core.state.sorting import Sorter
from raftkv.server.config.fitted_limits import FittedLimits
from raftkv.server.services.admission.budgets import ResponseBudget
from raftkv.server.services.admission.lease_limit import LeaseLimit
from raftkv.server.services.admission.limits import ServiceLimits
from raftkv.server.services.admission.states import ServingState, State
from raftkv.server.services.admission.turns import Turns
from raftkv.server.services.auth.callers import Callers
from raftkv.server.services.auth.token_exchange import TokenExchange
from raftkv.server.services.auth.tokens import Tokens
from raftkv.server.services.auth.trust import TrustPolicy
from raftkv.server.services.coordination.locks import Locks
from raftkv.server.services.coordination.queues import Queues
from raftkv.server.services.coordination.waits import Waits
from raftkv.server.services.failures import DISK_HANGS, SERVER_STOPPED
from raftkv.server.services.host import Host, RunInBackground
from raftkv.server.services.kv.many_keys import ManyKeys
from raftkv.server.services.kv.retention import Retention
from raftkv.server.services.kv.service import KV
from raftkv.server.services.kv.space import Space
from raftkv.server.services.kv.undo import Undo
from raftkv.server.services.leases.lessor import CHECK_INTERVAL_S
from raftkv.server.services.leases.service import LeaseService
from raftkv.server.services.member_calls import member_streams
from raftkv.server.services.membership.changes import MemberChanges
from raftkv.server.services.membership.profiles import MemberProfiles
from raftkv.server.services.observation.holders import Holders
from raftkv.server.services.observation.schedules import Schedules
from raftkv.server.services.observation.traffic import Traffic
from raftkv.server.services.parts import Part
from raftkv.server.services.requests.costly_calls import CostlyCalls
from raftkv.server.services.requests.forwarding import METHOD, LeaderLink
from raftkv.server.services.requests.leader_only import LeaderOnly
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.services.ticker import Ticker
from raftkv.server.services.users.passwords import Passwords
from raftkv.server.services.users.service import UserService
from raftkv.server.services.watches.hub import EventHub
from raftkv.server.services.watches.limit import WatchLimit
from raftkv.server.services.watches.responses import Encoder
from raftkv.server.waiting import BlockingCaller
from raftkv.wire.etcd import rpc_pb2 as rpc


def _repeat(name: str, work: Callable[[], None], pause: Callable[[], bool]) -> None:
    """Do the work after each pause in a thread with this name, until `pause` returns False."""

    def run() -> None:
        while pause():
            work()

    new_thread(name, run).start()


class Server:
    def __init__(
        self,
        host: Host,
        limits: ServiceLimits,
        election_timeout: float,
        run_in_background: RunInBackground,
        needs_proof: Callable[[], bool] = lambda: False,
        profile: Profile = DEFAULT_PROFILE,
        pending_handshakes: Callable[[], int] = lambda: 0,
        fitted: Callable[[], FittedLimits] = FittedLimits,
        free_memory: Callable[[], float] = lambda: math.inf,
        trust: TrustPolicy | None = None,
    ) -> None:
        """For `needs_proof` and `trust` see `Callers`. `profile` is this member's profile. `fitted` returns the
        limits that fit the members' machines, as far as this member knows them. For `free_memory` see
        `ResponseBudget`."""
        self.host = host
        self.limits = limits
        self.timeout = timeout = 5.0 + 2 * election_timeout
        """The timeout, in seconds, of the requests that any member may serve."""
        self.run_in_background = run_in_background
        self.serving_state = ServingState(
            host.status, election_timeout, timeout, lambda: limits.needs_init and host.awaits_init
        )
        machine = self._machine = host.state
        self.tokens = Tokens(lambda: machine.auth, ttl=limits.token_ttl)
        self.callers = Callers(machine, self.tokens.user_of, needs_proof, limits.cert_login, limits.needs_init, trust)
        self.link = LeaderLink(
            lambda: host.membership.all_addresses_of(host.status().leader_id),
            self._connect,
            lambda call: self.proposer.is_open(call),
            lambda: machine.max_unanswered,
            timeout,
            limits.max_batch_bytes,
            limits.max_batch_operations,
            host.member_id,
            host.submit_together,
        )
        self.proposer: Proposer = Proposer(host, self.link, timeout, limits.max_batch_bytes)
        self.sorter = Sorter(machine, self.read_locally)
        largest = min(limits.max_request_bytes, limits.max_batch_bytes - ENCODING_BYTES)
        self.response_budget = budget = ResponseBudget(limits.max_unsent_bytes, limits.share_per_address, free_memory)
        alarm = self._raise_nospace_alarm if limits.nospace_alarm else None
        self.kv = KV(
            self.proposer, self.sorter, run_in_background, limits.max_txn_ops, largest, budget.lacks_budget, alarm
        )
        self.watches = EventHub(
            self.read_locally,
            Encoder(self.proposer.encoded_header),
            limits.watch_progress_interval,
            WatchLimit(
                limits.max_watches,
                limits.share_per_address,
                limits.max_unsent_bytes // 2,
                limits.max_name_bytes,
                machine.find,
            ),
        )
        self.leases = LeaseService(
            self.proposer,
            self.kv,
            self.callers,
            self.link,
            self.read_locally,
            LeaseLimit(host, fitted, limits.default_state_bytes),
            election_timeout,
            pending_handshakes,
        )
        turns = Turns(run_in_background)
        self.leader_only = LeaderOnly(
            self.proposer, limits, budget, self.sorter, self.leases, self.kv.deletions.applied_batch, turns
        )
        self.costly_calls = CostlyCalls(host, turns, self.leader_only.budget, limits.max_txn_ops)
        self.locks = Locks(
            self.kv, self.callers, self.leases, self.watches, partial(is_corrupt, machine), limits.max_name_bytes
        )
        self.waits = Waits(self.proposer)
        self.traffic = Traffic(machine, limits.slow_request)
        self.holders = Holders(self.proposer, self.traffic.clients)
        self.schedules = Schedules(self.proposer, self.traffic.clients)
        self.queues = Queues(self.proposer, self.traffic.clients)
        self.many_keys = ManyKeys(self.proposer, run_in_background, limits.max_batch_operations, limits.max_read_bytes)
        self.space = Space(self.proposer, self.sorter, self.read_locally, fitted, limits.default_state_bytes)
        self.undo = Undo(host, self.kv, limits)
        self._passwords = Passwords(limits.bcrypt_cost)
        self._token_exchange = TokenExchange(host, self.tokens)
        self.users = UserService(host, self.kv, self.proposer, self.tokens, self._passwords, run_in_background)
        self.profiles = MemberProfiles(host, profile)
        self.member_changes = MemberChanges(host, self.proposer, timeout, limits.members, self.profiles.advertiser_of)
        self.retention = Retention(
            machine,
            self.read_locally,
            self._compact,
            limits.history_retention,
            limits.min_history_bytes,
            limits.compaction_revisions,
            limits.default_history_bytes,
        )
        self._revision = -1
        """The last revision for which the watches were notified."""
        self._announced_auth = machine.auth
        self._pending: set[Operation] = set()
        self.ticker = Ticker()
        self.grace_period_end = 0.0
        """Until this time of `clock.now`, no call times out, since a long round is making progress."""
        self._parts = [
            # The proposer times out its calls before the link ticks, so that the link does not send them again.
            Part(self.proposer.tick, lambda: self.proposer.has_work),
            Part(self.kv.ranges.tick, lambda: self.kv.ranges.has_work),
            Part(self.costly_calls.tick, lambda: bool(self.costly_calls.waiting)),
            Part(self.kv.deletions.tick, stop=self.kv.deletions.end_period),
            Part(self.traffic.tick, stop=self.traffic.log.end_period),
            Part(self.locks.tick, lambda: bool(self.locks.retries)),
            Part(self.waits.tick, lambda: self.waits.has_work, stop=self.waits.timer.stop),
            Part(self.space.tick, stop=self.space.stop),
            Part(self.link.tick, lambda: self.link.has_work, stop=self.link.close),
            Part(self._token_exchange.tick, stop=self._token_exchange.cancel),
            Part(self.profiles.tick, stop=self.profiles.cancel),
            Part(has_work=lambda: self.sorter.has_waiting),
            Part(stop=self.watches.stop),
            Part(stop=self._passwords.stop),
        ]

    def start(self) -> None:
        self.watches.start()
        ticker = self.ticker
        sorter = self.sorter
        retention = self.retention
        _repeat("leases", self.leases.lessor.check, lambda: ticker.sleep(CHECK_INTERVAL_S))
        _repeat("rates", self.waits.offer_throttled, self.waits.timer.wait)
        _repeat("sorter", self.sort, lambda: ticker.sleep(0) if sorter.has_waiting else ticker.wait(sorter.has_work))
        _repeat(
            "history",
            lambda: retention.tick(time.monotonic(), self.host.status().serving),
            lambda: ticker.wait(retention.has_work),
        )

    def stop(self) -> None:
        """Fail the remaining calls and stop all parts. Call this once the replica has stopped."""
        self.ticker.stop()
        self._fail_all(SERVER_STOPPED)
        for part in self._parts:
            part.stop()

    @property
    def wants_commits(self) -> bool:
        """Whether the leader should send this member every entry and commit index at once."""
        return self.watches.is_needed or self.proposer.wants_commits

    def read_locally[T](self, read: Callable[[StateMachine], T]) -> T | None:
        """Read this member's state, and wait for the result. Returns None if the node is stopping, or if the replica
        has not responded within a minute, for example because the disk hangs."""
        caller = BlockingCaller()
        self.host.submit(LocalQuery(read, caller))
        outcome = caller.wait(60.0)
        return outcome.value if isinstance(outcome, Served) else None

    def raise_corrupt_alarm(self) -> None:
        """Propose the alarm, unless it is raised. As in etcd, member 0 stands for an unknown one. May fail silently."""
        if not is_corrupt(self._machine):
            request = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, alarm=rpc.CORRUPT)
            self._write_once(request_operation(RequestKind.ALARM, request))

    def _raise_nospace_alarm(self, done: Callable[[object], None]) -> None:
        if self._machine.max_state_bytes < self.limits.default_state_bytes:
            # Raise no alarm. The limit on the store's size was lowered to fit the machines, and rises again by itself,
            # whereas an alarm would last until an operator disarms it.
            done(None)
            return
        request = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=self.host.member_id, alarm=rpc.NOSPACE)
        self._write_as_member(request_operation(RequestKind.ALARM, request), done)

    def _compact(self, revision: int) -> None:
        self._write_once(request_operation(RequestKind.COMPACT, rpc.CompactionRequest(revision=to_etcd(revision))))

    def _write_once(self, operation: Operation) -> None:
        """Propose a write, unless the same one is pending. This is for writes that one thread repeats until the state
        shows their effect."""
        if operation not in self._pending:
            self._pending.add(operation)
            self._write_as_member(operation, lambda _: self._pending.discard(operation))

    def _write_as_member(self, operation: Operation, done: Callable[[object], None]) -> None:
        self.proposer.write(operation, self.callers.this_member().revision, done)

    # ---- regular work ------------------------------------------------------------------------------------------------

    def applied(self) -> None:
        """Notify the watches if the state has changed. Called under the replica's lock, after each of its rounds, and
        before the history drops changes, because the watches may not have received them yet."""
        self.serving_state.follow_start()
        revision = self._machine.revision
        if revision != self._revision:
            self.waits.follow(self._machine)
            self.watches.follow(self._machine, self._revision)
            self._revision = revision
        if self._machine.auth is not self._announced_auth:
            self._announce_auth()

    def _announce_auth(self) -> None:
        """On the leader, tell the followers at once that users or roles have changed. They check rights against their
        own state, so the change must not wait for the next heartbeat."""
        self._announced_auth = self._machine.auth
        host = self.host
        if host.is_leader:
            for peer in host.membership.addresses.keys() - {host.member_id}:
                host.delegate(FollowerWaits(peer))

    @property
    def has_work(self) -> bool:
        """Whether something waits for a retry or a timeout, so that `tick` has to be called often."""
        return any(part.has_work() for part in self._parts)

    def tick(self) -> None:
        """Repeat what has failed, and end what has timed out. Called at each tick of the `ticker`."""
        if clock.now() < self.grace_period_end:
            return
        for part in self._parts:
            part.tick()
        state = self.serving_state.state
        if state is State.REMOVED:
            self._fail_all(SERVER_STOPPED)
        elif state is State.HUNG:
            self.locks.fail_all(DISK_HANGS)  # all other calls have a timeout

    def sort(self) -> None:
        """Merge changed keys into the sorted index, and begin the reads that waited for the index. This method runs in
        a thread of its own because it waits for the replica's lock: while the disk hangs, `tick` must still let calls
        time out."""
        self.sorter.tick()

    def _fail_all(self, failure: RpcError) -> None:
        self.locks.fail_all(failure)
        self.kv.ranges.fail_waiting(failure)
        self.costly_calls.fail_waiting(failure)
        self.proposer.fail_all(failure)

    # ---- for the parts -----------------------------------------------------------------------------------------------

    def _connect(
        self, address: str, received: Callable[[bytes], None], ended: Callable[[RpcError], None]
    ) -> OpenedStream:
        return member_streams(self.host)(address, METHOD, received, ended)
