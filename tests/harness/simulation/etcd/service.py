"""The services of etcd's API at a simulated member: the real ones, without their threads.

What their threads would do happens in events: the regular work of `Server.tick`, the rounds of the watches and the
look at the leases. All of them take the time from the world's true clock.
"""

import logging
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Receiver
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import Input, Write
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.store import Found
from raftkv.core.state.term_settings import TermSettings, encode_settings, encode_version
from raftkv.server.api.authenticator import Authenticator
from raftkv.server.api.etcd import watch_stream as stream
from raftkv.server.api.etcd.service import EtcdApi
from raftkv.server.api.native.service import NativeApi
from raftkv.server.api.state_gate import StateGate
from raftkv.server.config import NodeConfig
from raftkv.server.node.settings import service_limits
from raftkv.server.peers.membership import Membership
from raftkv.server.services.auth.tokens import Tokens
from raftkv.server.services.leases import lessor
from raftkv.server.services.requests import forwarding, proposer
from raftkv.server.services.server import Server
from raftkv.server.services.ticker import TICK_S
from raftkv.server.services.watches import hub
from raftkv.server.waiting import BlockingCaller
from tests.harness.simulation.etcd.connections import Action, ClientCall, Connections, ServerCall
from tests.harness.simulation.world import PlannedFailure, Violation, World, replaced
from tests.support.fake_host import offline_listener

if TYPE_CHECKING:
    from tests.harness.simulation.member import Member
    from tests.harness.simulation.plan import Plan


LOOK_S = 0.5
"""Between two looks at the leases."""
_LIMITS = replace(
    service_limits(NodeConfig()),
    share_per_address=1.0,
    max_key_bytes=1000,
    max_value_bytes=10_000,
    max_batch_bytes=100_000,
    max_batch_operations=1000,
    max_waiting_bytes=10_000_000,
    max_unsent_bytes=10_000_000,
    call_timeout=10.0,
)


@contextmanager
def virtual_time(world: World) -> Iterator[None]:
    """The services take the time from the world in this block, and their bugs are violations. Watches are served in
    small pieces, so that little traffic shows what much would."""

    class Complaint(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            error = record.exc_info[1] if record.exc_info else None
            if error is not None and not isinstance(error, PlannedFailure):
                raise Violation(f"{record.getMessage()}: {type(error).__name__}: {error}") from error

    complaint, log = Complaint(), logging.getLogger("raftkv")
    clocks = dict.fromkeys(("monotonic", "time", "perf_counter"), lambda: world.now)
    time = SimpleNamespace(**clocks, sleep=lambda seconds: None)
    services = [
        module
        for name, module in sorted(sys.modules.items())
        if name.startswith(("raftkv.server.services.", "raftkv.server.api.", "raftkv.core.state.sorting"))
    ]
    changed: list[tuple[Any, str, Any]] = [(module, "time", time) for module in services if hasattr(module, "time")]
    changed += [(lessor, "clock", SimpleNamespace(now=time.monotonic))]
    if not proposer.__file__.endswith(".py"):  # compiled modules keep the module `time` that they have imported
        changed += [(sys.modules["time"], "monotonic", time.monotonic)]
    changed += [(hub, "read_changes", partial(hub.read_changes, limit=3)), (stream, "_MAX_UNSENT", 2)]
    # Programs can't log in again (programs/users.py), so the clock of their tokens stands still.
    changed += [(Tokens.__init__, "__defaults__", (lambda: 0.0,))]
    log.addHandler(complaint)
    try:
        with replaced(changed):
            yield
    finally:
        log.removeHandler(complaint)


def serve_etcd(
    connections: Connections,
    members: Mapping[int, Member],
    plan: Plan,
    max_history_changes: int,
    users: Sequence[Proposal] = (),
) -> None:
    """Have each process of these members serve etcd's API. Leaders propose `users` until authentication is on."""
    settings = replace(plan.settings, max_history_changes=max_history_changes, max_history_bytes=1 << 20)
    for member in members.values():
        member.serve = lambda member: Service(member, connections, settings, users)


class _Server(Server):
    """Reaches other members, and reads its own, without threads."""

    def read_locally[T](self, read: Callable[[StateMachine], T]) -> T | None:
        return read(self.host.state)

    def _connect(self, address, received, ended):
        return self.host.connect(address, received, ended)


class Service:
    """Of one process of a member."""

    def __init__(
        self, member: Member, connections: Connections, settings: TermSettings, users: Sequence[Proposal]
    ) -> None:
        assert member.replica is not None
        self.name = member.name
        self.is_over = False
        self.monitor = SimpleNamespace(describe_disk=lambda: None)  # the detection of hung disks is not simulated
        self.founding = SimpleNamespace(missing_founders=())
        self._member = member
        self._replica = member.replica
        self._connections = connections
        self._world = connections.world
        self._settings, self._users = settings, users
        self._users_term = 0
        self._rng = connections.rng
        self._is_hub_due = self._is_batching = False
        self._server = server = _Server(self, _LIMITS, member.config.election_timeout, self._later)
        listener = offline_listener(self._note_bug, self._later)
        self._methods = listener.methods
        guard = Authenticator(server)
        self.link, self.before_compaction, self.auth_changed = server.link, server.applied, guard.check_open_calls
        self._native = NativeApi(server, guard, listener)
        EtcdApi(server, guard, listener)
        self._gate = StateGate(server.serving_state, listener.methods, self._later, guard.note_limit)
        connections.servers[self.name] = self
        self._repeat(TICK_S, self._tick)
        self._repeat(LOOK_S, self._server.leases.lessor.check)

    def end(self) -> None:
        """The process has ended."""
        self.is_over = True
        del self._connections.servers[self.name]
        self._connections.process_ended(self)

    def applied(self) -> None:
        """After each round of the replica."""
        self._server.applied()
        self._wake_hub()

    def _note_bug(self, error: BaseException) -> None:
        raise Violation(f"a call at {self.name} fails: {type(error).__name__}: {error}") from error

    # ---- as an end of connections ------------------------------------------------------------------------------------

    @property
    def is_paused(self) -> bool:
        return self._member.is_paused

    @property
    def latency(self) -> float:
        return self._member.latency

    def begin(self, path: str, call: ServerCall) -> Receiver:
        method = self._methods.find(path)
        if method is None:
            raise RpcError(StatusCode.UNIMPLEMENTED, path)
        real: Any = call
        return method.begin(real)

    def connect(self, address: str, received: Callable[[bytes], None], ended: Callable[[RpcError], None]) -> ClientCall:
        return self._connections.connect(self, address, forwarding.METHOD, received, ended)

    def carry_out(self, action: Action) -> None:
        with self._member.aside():
            self._is_batching = True
            action()
            self._server.proposer.flush()
            self._is_batching = False
        self._wake_hub()

    # ---- in the place of threads -------------------------------------------------------------------------------------

    def _tick(self) -> None:
        self._server.sort()
        self.propose_settings()
        if (
            self._replica.raft.is_serving
            and self.etcd_api_enabled
            and not self.state.auth.enabled
            and self._users_term != self.term
        ):
            self._users_term = self.term
            for proposal in self._users:
                self.submit(Write(proposal, BlockingCaller()))
        self._gate.tick()
        self._native.tick()
        self._server.tick()
        if self._replica.raft.is_serving and self.term > self._connections.leadership[0]:
            self._connections.leadership = self.term, self._world.now

    def _later(self, action: Action) -> None:
        self._connections.tell(self, action, within=0.1)

    def _repeat(self, seconds: float, action: Action) -> None:
        self._world.after(seconds * (0.9 + 0.2 * self._rng.random()), self._do_again, seconds, action)

    def _do_again(self, seconds: float, action: Action) -> None:
        if self.is_over:
            self._world.nothing_happened()
            return
        if not self.is_paused:
            self.carry_out(action)
        self._repeat(seconds, action)

    def _wake_hub(self) -> None:
        if self._server.watches.has_work and not self._is_hub_due and not self.is_over:
            self._is_hub_due = True
            self._later(self._run_hub)

    def _run_hub(self) -> None:
        self._is_hub_due = False
        self._server.watches.run_round()

    # ---- as the server's host (server.host.Host) ---------------------------------------------------------------------

    @property
    def membership(self) -> Membership:
        members = self._replica.raft.configuration.members
        addresses = {member: f"n{member}" for member in sorted(members)}
        return Membership(self._member.id, addresses, self._replica.machine.cluster_id)

    @property
    def state(self) -> StateMachine:
        return self._replica.machine

    def submit(self, item: Input) -> None:
        self._member.bring(item)

    delegate = enqueue = submit

    def submit_together(self, work):
        work()

    def is_batching(self) -> bool:
        return self._is_batching

    @property
    def serving_term(self) -> int:
        return self._member.serving_term

    def confirm(self, confirmed: Callable[[int], None]) -> bool:
        return self._member.confirm(partial(self._read_confirmed, confirmed))

    def _read_confirmed(self, confirmed: Callable[[int], None], term: int) -> None:
        if term:
            self._world.count("etcd's API", "reads that a quorum confirms")
        self.carry_out(partial(confirmed, term))

    def read_without_lock(self, keys: Any, confirmed_in: int = 0) -> Found | None:
        if not self._member._plan.confirms_reads:  # earlier seeds stand for runs in which these reads take the lock
            return None
        return self._replica.read_without_lock(keys, self._member.clock.read, confirmed_in)

    def read_with_revision(self, key: bytes, confirmed_in: int = 0) -> tuple[bytes | None, int] | None:
        if not (self._member._plan.confirms_reads or self._member.has_slow_syncs):
            return None
        return self._replica.read_with_revision(key, self._member.clock.read, confirmed_in)

    def status(self) -> ReplicaStatus:
        return self._replica.status()

    def database_bytes(self) -> int:
        return self._replica.machine.state_bytes

    def lacks_space_for(self, operation: Any) -> bool:
        return False

    @property
    def member_id(self) -> int:
        return self._member.id

    @property
    def cluster_id(self) -> int:
        return 1

    @property
    def term(self) -> int:
        return self._replica.raft.current_term

    @property
    def revision(self) -> int:
        return self._replica.machine.revision

    def supports(self, version: int) -> bool:
        return True

    def refuses_writes(self) -> bool:
        return self._replica.refuses_writes()

    @property
    def etcd_api_enabled(self) -> bool:
        return self._replica.machine.etcd_api_enabled

    @property
    def is_leader(self) -> bool:
        raft = self._replica.raft
        return raft.leader_id == raft.id

    def propose_settings(self) -> None:
        """As a node does."""
        settings, replica = self._settings, self._replica
        limits = settings.max_history_changes, settings.max_history_bytes
        if self._member._plan.programs and replica.raft.is_serving and replica.machine.cluster_version < STATE_VERSION:
            self.submit(Write(Proposal(EntryKind.SETTINGS, encode_version(STATE_VERSION)), BlockingCaller()))
        in_force = replica.machine.history_limits
        is_changing = self._member.small_machine is not None and self._member.has_faults and in_force[0] == limits[0]
        if replica.raft.is_serving and in_force != limits and not is_changing:
            self.submit(Write(Proposal(EntryKind.SETTINGS, encode_settings(settings)), BlockingCaller()))
