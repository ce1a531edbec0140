"""Assembles one member of a cluster from its parts, and starts and stops them.

The algorithm itself is in raftkv/core/raft. The parts give it threads, the network, a clock and a disk. Begin with
rounds.py and host.py.

Shared state outside the replica has locks of its own, or is changed by single atomic operations. __init__.py lists all
threads.

An exception in any thread stops the whole node (`fail`), unless a call or a connection has caused it. Without one of
its threads, or after a failed write to the disk, the node's responses could be wrong. Threads inherit `fail` from
their creator (system/threads.py), so a method that the program's own thread calls needs `failures_to` if it may create
one, as any round of the replica may.
"""

import logging
import math
import os
import random
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv.common.protocol.endpoints import split_list
from raftkv.common.protocol.networks import parse_networks
from raftkv.common.rpc.sockets.connecting import connect_from
from raftkv.common.rpc.sockets.listening import ServerSockets
from raftkv.common.rpc.tls.server import ServerTls
from raftkv.common.system import clock, timed_waits
from raftkv.common.system.threads import Fail, failures_to
from raftkv.core.raft.stalls import WarningNote
from raftkv.core.raft.types import Configuration
from raftkv.core.replica.inputs import Input, LocalQuery, Wake
from raftkv.core.replica.replica import Replica
from raftkv.core.state.hooks import Hooks
from raftkv.core.storage.interface import LogStorage
from raftkv.server.api.listener import Listener
from raftkv.server.api.pools import Pools
from raftkv.server.config import NodeConfig
from raftkv.server.node import start_and_stop
from raftkv.server.node.apis import Apis, PageChecks
from raftkv.server.node.checks_thread import ChecksThread
from raftkv.server.node.host import MemberHost
from raftkv.server.node.loading import DeferredHooks, recover
from raftkv.server.node.member_addresses import MemberAddresses
from raftkv.server.node.member_hosts import MemberHosts
from raftkv.server.node.monitors.clock_steps import log_steps
from raftkv.server.node.monitors.directory_monitor import DirectoryMonitor
from raftkv.server.node.monitors.disk_monitor import DiskMonitor
from raftkv.server.node.monitors.message_log import MessageLog
from raftkv.server.node.monitors.monitor import Monitor
from raftkv.server.node.monitors.own_name import OwnName
from raftkv.server.node.outbox import Outbox, connector, wall_clocks
from raftkv.server.node.ports import own_profile
from raftkv.server.node.replica_lock import ReplicaLock
from raftkv.server.node.rounds import Rounds, StoppedRounds
from raftkv.server.node.settings import core_config, listener_limits, lowered_buffers, service_limits, snapshot_policy
from raftkv.server.node.sizing.memory import memory_limit
from raftkv.server.node.sizing.sizer import Sizer
from raftkv.server.node.snapshot_thread import SnapshotThread
from raftkv.server.node.ticks import Ticks
from raftkv.server.peers.bootstrap.drivers.founding import DEFAULT_START, Founding, StartMode
from raftkv.server.peers.confirmer import Confirmer
from raftkv.server.peers.registry import PeerRegistry
from raftkv.server.peers.snapshot.protocol import IncomingSnapshot
from raftkv.server.peers.snapshot.receiver import SnapshotReceiver
from raftkv.server.peers.snapshot.sender import SnapshotSenders
from raftkv.server.peers.transport.receiver import PeerCalls
from raftkv.server.services.auth.trust import TrustPolicy
from raftkv.server.services.parts import Part
from raftkv.server.services.server import Server
from raftkv.server.waiting import BlockingCaller

log = logging.getLogger("raftkv")

STOP_GRACE: Final = 1.0
"""When the node stops, calls in flight have this many seconds to succeed."""


def _ignore(*_: object) -> None: ...


def _log_note(note: str) -> None:
    log.log(logging.WARNING if isinstance(note, WarningNote) else logging.INFO, note)


class NodeRuntime:
    """One member, running in this process from `start` to `stop`."""

    def __init__(
        self,
        config: NodeConfig,
        storage: LogStorage,
        sockets: ServerSockets,
        tls: ServerTls | None,
        fail: Fail,
        page_checks: PageChecks,
        progress: Callable[[int, int], None] = _ignore,
        mode: StartMode = DEFAULT_START,
        warn: Callable[[str], None] = log.warning,
    ) -> None:
        """Recover the state machine from `storage`; for `progress` and `warn` see `recover`. `sockets` are bound
        already (`startup.bind_ports`). `fail` gets an exception that has to stop the node; `fail` should not return."""
        self._config = config
        self._storage = storage
        self._fail = fail
        self._nonce = os.urandom(16)
        self._file_system = storage.file_system()
        with failures_to(self._fail):
            self.lock: ReplicaLock[Input] = ReplicaLock(clock.now, fail)
            hooks = DeferredHooks()
            self.state = recover(storage, progress, hooks.for_machine(), warn)
            self._build_replica()
            if mode.is_new:
                self._replica.raft.expect_no_leader(clock.now())
            self._build_host(mode, tls)
            self._build_server(mode, sockets, tls and tls.with_members(self._member_addresses))
            self._build_apis(page_checks)
            self._build_monitor()
            self._build_rounds(hooks)
            self._parts = self._list_parts()

    def _build_replica(self) -> None:
        storage = self._storage
        self._snapshot_thread = SnapshotThread(storage, self.lock.submit, must_hurry=lambda: self._sizer.must_hurry())
        self._replica: Replica = Replica(
            configuration=Configuration(frozenset(storage.identity.members), addresses=storage.identity.members),
            me=storage.identity.member_id,
            config=core_config(self._config, self._nonce, self.state.max_state_bytes),
            storage=storage,
            machine=self.state,
            rng=random.Random(os.urandom(16)),
            now=clock.now(),
            send=_ignore,  # until `_build_rounds`
            note=_log_note,
            policy=snapshot_policy(self._config),
            saver=self._snapshot_thread,
            index_reached=lambda: self._checks.comparison.index_reached(),
            state_replaced=lambda: self._checks.comparison.state_replaced(),
            wall_clocks=lambda: wall_clocks(self.host),
            cpu_time=time.thread_time,
            expects_history=True,
            wall_time=clock.wall_time,
        )

    def _build_host(self, mode: StartMode, tls: ServerTls | None) -> None:
        config = self._config
        storage = self._storage
        replica = self._replica
        self._peers = peers = PeerRegistry(
            storage,
            replica.raft,
            connect=connector(config, replica, self.lock, self._file_system, self._fail),
            announce=_ignore,  # until `_build_apis`
            is_placed=mode.is_placed,
            listens_apart=bool(config.listen),
            tls=tls.members if tls else None,
            transport=config.transport,
        )
        self._disk = DiskMonitor(
            storage,
            replica.status,
            lambda: replica.raft.log.durable_index,
            lambda: peers.membership,
            2 * config.peer_timeout,
        )
        self.status = self._disk.status
        self._founding = Founding(config, mode, storage, replica, peers, self.status, self.lock.delegate)
        self.host: MemberHost = MemberHost(
            config,
            storage,
            replica,
            self.lock,
            peers,
            self._disk,
            self._founding,
            lambda read: self.confirmer.confirm(read),
        )
        self._member_addresses = MemberAddresses(lambda: peers.membership, self.status, mode.others)
        self._member_hosts = MemberHosts(self._member_addresses, lambda: peers.membership, self.status, mode.others)

    def _build_server(self, mode: StartMode, sockets: ServerSockets, tls: ServerTls | None) -> None:
        config = self._config
        storage = self._storage
        host = self.host
        headroom = self._replica.snapshots.headroom
        incoming = IncomingSnapshot(partial(storage.begin_snapshot, at_disks_pace=True))
        self._receiver = SnapshotReceiver(host, incoming, log.info, self._replica.snapshots, mode.can_restart)
        self._snapshots = SnapshotSenders(host, config.peer_timeout, log.info)
        self._sizer: Sizer = Sizer(config, storage, self._replica, host, self._receiver, self._file_system)
        limits = service_limits(config, memory_limit())
        self._trust = TrustPolicy(
            parse_networks(config.trusted_networks),
            self._member_hosts,
            needs_certificates=bool(config.tls_cert and config.tls_ca) and config.client_certs == "auto",
            has_caught_up=lambda: self.status().has_caught_up,
        )
        listening = listener_limits(config, memory_limit())
        pools = Pools(listening.client_threads, len(storage.identity.members) - 1, self._fail)
        self.server = Server(
            host,
            limits,
            config.election_timeout,
            pools.run_call,
            lambda: tls is not None and tls.needs_proof,
            own_profile(config),
            lambda: self.listener.pending_handshakes(),
            lambda: self._sizer.limits.fitted,
            # Consider free memory only with the default limit. An operator who sets a limit may be relying on swap
            # space.
            lambda: headroom.free_memory if limits.default_state_bytes else math.inf,
            self._trust,
        )
        self.listener: Listener = Listener(listening, sockets, pools, self.server, tls)
        self.confirmer: Confirmer = Confirmer(
            self._replica.raft, self._peers, self.listener.client_loop, config.peer_timeout, pools.note_bug
        )

    def _build_apis(self, page_checks: PageChecks) -> None:
        config = self._config
        storage = self._storage
        listener = self.listener
        self._checks: ChecksThread = ChecksThread(self.server, self._replica, storage, config)
        self._peer_calls = PeerCalls(
            self.host,
            self.server,
            config.peer_timeout,
            self._receiver,
            self._checks.respond,
            listener.needs_proof,
            self.server.callers.admit_member,
        )
        self.apis = Apis(
            config,
            self.server,
            listener,
            self._peer_calls,
            lambda: self._monitor.collect(),
            lambda: self._monitor.reachability(),
            page_checks,
        )
        self._peers.announce = self.apis.announce
        self._directory = DirectoryMonitor(storage, self.lock.delegate)

    def _build_monitor(self) -> None:
        self._monitor: Monitor = Monitor(
            config=self._config,
            now=clock.now,
            storage=self._storage,
            disk=self._disk,
            sizer=self._sizer,
            replica=self._replica,
            checks=self._checks,
            listener=self.listener,
            server=self.server,
            apis=self.apis,
            peers=self._peers,
            peer_calls=self._peer_calls,
            snapshots=self._snapshots,
            founding=self._founding,
            trust=self._trust,
        )
        self.host.monitor = self._monitor

    def _build_rounds(self, hooks: DeferredHooks) -> None:
        server = self.server
        message_log = MessageLog(clock.now())
        outbox = Outbox(self.host, self._snapshots, self._peer_calls, message_log, self._monitor.recorder)
        self._replica.send = outbox.send
        self._rounds = Rounds(
            config=self._config,
            storage=self._storage,
            replica=self._replica,
            lock=self.lock,
            peers=self._peers,
            peer_calls=self._peer_calls,
            snapshots=self._snapshots,
            receiver=self._receiver,
            founding=self._founding,
            server=server,
            monitor=self._monitor,
            message_log=message_log,
            run_in_background=self.listener.run_in_background,
            nonce=self._nonce,
        )
        hooks.target = Hooks(
            pause=self._rounds.heartbeat_during_apply,
            before_compaction=server.applied,
            auth_changed=self.apis.authenticator.check_open_calls,
            session_observer=lambda: server.link,
            clock_advanced=lambda before, after: log_steps(before, after, self.state.leases.deadlines.count > 0),
        )
        self.lock.attach(self._rounds)

    def _list_parts(self) -> list[Part]:
        identity = self._storage.identity
        listens_at = split_list(self._config.listen) or [identity.address or identity.members[identity.member_id]]
        own_name = OwnName(self._replica.raft, listens_at, self.listener.hosts)
        return [
            Part(self._sizer.tick, lambda: self._sizer.has_work),
            # The APIs refuse new calls, then the server fails the remaining ones, and then the listener sends those
            # responses and closes the connections.
            *self.apis.parts,
            Part(self.server.tick, lambda: self.server.has_work, stop=self.server.stop),
            Part(stop=self.listener.stop),
            Part(stop=self._snapshot_thread.stop),
            Part(self._founding.tick, lambda: self._founding.has_work, stop=self._founding.close),
            Part(self._monitor.recent.tick),
            Part(own_name.tick, lambda: own_name.has_work),
            Part(self._member_hosts.tick, lambda: self._member_hosts.has_work),
            Part(self.confirmer.tick),
            Part(stop=self._disk.close),
            Part(stop=self._peers.close),
            Part(stop=lambda: connect_from(())),
            # The storage is last, since closing it unlocks the directory for another process.
            Part(stop=self._storage.close),
        ]

    def start(self) -> None:
        """Begin to serve calls and to take part in the cluster."""
        if line := lowered_buffers(self._config, self.server.limits, memory_limit()):
            log.info(line)
        if timed_waits.follow_wall_clock():
            log.warning(
                "runs on a Python whose timeouts follow the wall clock, so elections and expiry stop if that clock is "
                "set back: use a Python with the module ctypes, or one that was built with sem_clockwait"
            )
        with failures_to(self._fail):
            self._sizer.start(self.server.ticker, self._peer_calls)
            self._snapshot_thread.start()
            if self._replica.raft.configuration.voters == {self.host.member_id}:
                # The only voter elects itself in its first round. A request before that would be forwarded to the
                # node's advertised address, where it need not listen: launchers of etcd change only the port at which
                # it listens.
                self.lock.submit(Wake())
            self._member_hosts.tick()  # before the first call, which may come from a member's host
            self.apis.start()
            self.lock.start()
            self.server.start()
            self.server.profiles.introduce([*self.host.membership.addresses.values(), *self._founding.mode.others])
            self._founding.start()
            ticker = self.server.ticker
            Ticks(
                self._parts, ticker, self._storage, self._disk, self._replica, self.listener, self.lock.delegate
            ).start()
            self._checks.start()
            self._directory.start()

    def await_vote(self) -> None:
        start_and_stop.await_vote(self._replica.raft, self._config, self.server, self._founding)

    def decline_leadership(self) -> None:
        """From now on, do not take over from a leader that stops, since this node is about to stop too."""
        self._peer_calls.is_stopping = True

    def hand_over(self) -> bool:
        with failures_to(self._fail):
            return start_and_stop.hand_over(self._replica.raft, self._config, self._peers, self.lock.submit)

    def responds(self, seconds: float) -> bool:
        """Whether all threads that read connections respond, and the replica responds to a query. Takes at most
        `seconds` to find out."""
        caller = BlockingCaller()
        self.lock.delegate(LocalQuery(lambda _: None, caller))
        return self.listener.responds(seconds / 2) and caller.wait(seconds / 2) is not None

    def stop(self, grace: float = STOP_GRACE) -> None:
        """Stop for good. Calls in flight have `grace` seconds to succeed. After that, writes that are in the log get a
        response with *unknown*, since they may still be committed. Other writes and all reads get "not the leader"."""
        self.decline_leadership()
        # The background jobs and the calls in flight need the replica, so they end before it.
        self._directory.close()
        self._checks.close()
        self._receiver.close()
        self._snapshots.close()
        self.apis.drain(grace)
        self.confirmer.close()
        self.lock.finish(lambda: StoppedRounds(self._replica))
        # The ticks go on until now, since calls have to time out while the last round waits for a hung disk.
        self.server.ticker.stop()
        for part in self._parts:
            part.stop()
