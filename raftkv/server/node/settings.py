"""Derives the configuration of each part of a node from its settings, and proposes those that all members share."""

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from raftkv.common.protocol.addresses import canonical
from raftkv.common.protocol.endpoints import parse_endpoints
from raftkv.common.protocol.versions import OLDEST_PEER_VERSION, STATE_VERSION
from raftkv.common.system.units import show_bytes
from raftkv.core.raft.types import NO_INCARNATION, Config, EntryKind, Proposal
from raftkv.core.replica.inputs import Outcome, Write
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.etcd.responses import SMALL_BYTES
from raftkv.core.state.store import MAX_READ_BYTES
from raftkv.core.state.term_settings import TermSettings, encode_settings, encode_version
from raftkv.server.api.listener import ListenerLimits, SmallNodeLimits
from raftkv.server.config import NodeConfig
from raftkv.server.config.budget import UNLIMITED
from raftkv.server.config.fields import MIB, is_derived
from raftkv.server.config.fitted_limits import FittedLimits
from raftkv.server.node.leader_lease import initial_reason
from raftkv.server.peers.transport.sender import SendingLimits
from raftkv.server.services.admission.limits import ServiceLimits
from raftkv.server.services.admission.member_rules import MemberRules
from raftkv.server.services.host import Host
from raftkv.server.waiting import BlockingCaller

_ENTRY_OVERHEAD: Final = 10
"""The highest ratio of an entry's size on the wire to its payload. The shortest payload has 5 bytes, and such an entry
takes less than 50."""
_APPLY_CPU_S: Final = 10.0
"""By default, a snapshot is due once a restart would need this much CPU time to replay the log."""
_MUCH_MEMORY: Final = 4096 * MIB
"""With this much memory, a node lowers none of its limits for clients."""
_CONNECTION_BYTES: Final = 12 << 10
_TLS_CONNECTION_BYTES: Final = 32 << 10
"""The memory of an idle client of the Python library: its connection and its stream, in the node and in the kernel."""
_WATCH_BYTES: Final = 600
_STREAM_BYTES: Final = 4 << 10
"""The memory of an idle stream of etcd's API."""
_TICKS_FOR_REPORTS: Final = 5
"""A new cluster delays requests until all founders have reported their versions, but for at most this many ticks."""


def full_settings(config: NodeConfig, cluster_id: bytes) -> TermSettings:
    """The settings that a leader passes to all state machines."""
    return TermSettings(
        cluster_id,
        config.max_sessions,
        int(config.session_timeout * 1000),
        config.max_unanswered,
        config.max_state_bytes,
        config.max_history_revisions,
        config.max_history_bytes,
    )


class _ConditionalCaller:
    """Withdraws a write that was held back for the founders, if its condition has ended meanwhile."""

    def __init__(self, caller: BlockingCaller, condition: Callable[[], bool]) -> None:
        self._caller = caller
        self._condition = condition

    def is_waiting(self) -> bool:
        return self._condition() and self._caller.is_waiting()

    def respond(self, outcome: Outcome) -> None:
        self._caller.respond(outcome)


class SettingsProposer:
    def __init__(self, host: Host, config: NodeConfig, cluster_id: bytes) -> None:
        self._host = host
        self._settings = full_settings(config, cluster_id or bytes(16))
        self._last_proposal: BlockingCaller | None = None
        self._ticks_for_reports = _TICKS_FOR_REPORTS

    def propose(self, peer_versions: Callable[[], dict[int, int]], saw_founding: bool, limits: FittedLimits) -> None:
        """Propose the settings that the log lacks. Call this only on the leader.

        These are the limits of the keys and of the history, which etcd's API needs, and the version of the state
        machine that all members have reported, but at least OLDEST_PEER_VERSION. `saw_founding` says that this
        process has helped to found the cluster.
        """
        if self._last_proposal is not None and self._last_proposal.wait(0) is None:
            return
        self._last_proposal = None
        machine = self._host.state
        is_new = saw_founding or not (machine.cluster_version or machine.revision)
        version = self._common_version(peer_versions(), is_new)
        # Older members are refused, so OLDEST_PEER_VERSION needs no reports.
        if machine.cluster_version < OLDEST_PEER_VERSION:
            self._submit(encode_version(OLDEST_PEER_VERSION), lambda: machine.cluster_version < OLDEST_PEER_VERSION)
        if version > max(machine.cluster_version, OLDEST_PEER_VERSION):
            self._submit(encode_version(version), lambda: self._common_version(peer_versions(), is_new) >= version)
        if saw_founding and not version and machine.history_limits == (0, 0) and self._ticks_for_reports:
            # Requests wait for the history's limits, so delaying them keeps the first clients from assuming an older
            # cluster version.
            self._ticks_for_reports -= 1
            return
        history_limits = self._settings.max_history_changes, limits.history
        if machine.history_limits != history_limits or machine.max_state_bytes != limits.state:
            settings = replace(self._settings, max_state_bytes=limits.state, max_history_bytes=limits.history)
            self._submit(encode_settings(settings), lambda: True)

    def _common_version(self, reported: dict[int, int], is_new: bool) -> int:
        """Return the highest version of the state machine that all members support; 0 while a report is missing.

        A new cluster does not wait for a founder that has never responded: that founder has neither data nor a vote,
        and is like a member that joins later.
        """
        membership = self._host.membership
        absent = {id for id, named in membership.incarnations.items() if is_new and named == NO_INCARNATION}
        peers = membership.addresses.keys() - {membership.me} - (absent - reported.keys())
        return min([STATE_VERSION, *(reported.get(peer, 0) for peer in peers)])

    def _submit(self, payload: bytes, condition: Callable[[], bool]) -> None:
        self._last_proposal = caller = BlockingCaller()
        # Use `delegate`, not the host's `submit`: this thread is the one that notices a hung disk, so it must not wait
        # for the disk itself.
        self._host.delegate(Write(Proposal(EntryKind.SETTINGS, payload), _ConditionalCaller(caller, condition)))


def first_settings(config: NodeConfig, nonce: bytes, state_limit: int = 0) -> bytes:
    """The payload of a new leader's NO-OP. `nonce` has to be new at each start. The nonce of a cluster's first leader
    becomes the cluster's id. `state_limit` is the limit in force: an election must not lift a lowered one."""
    settings = replace(full_settings(config, nonce), max_history_changes=0, max_history_bytes=0)
    if is_derived(config.max_state_bytes) and 0 < state_limit < config.max_state_bytes:
        settings = replace(settings, max_state_bytes=state_limit)
    return encode_settings(settings)


def core_config(config: NodeConfig, nonce: bytes, state_limit: int = 0) -> Config:
    """Return the settings of the Raft algorithm. For the last two arguments see `first_settings`."""
    return Config(
        election_timeout=config.election_timeout,
        heartbeat_interval=config.heartbeat_interval,
        lease_duration=0.0 if config.leases == "off" else config.lease_duration,
        lease_reason=initial_reason(config),
        clock_drift=config.clock_drift,
        max_append_bytes=config.max_append_bytes,
        max_appends_in_flight=config.max_appends_in_flight,
        thrifty_timeout=config.patience,
        repairs=config.repair,
        priority=config.leader_priority,
        append_timeout=config.peer_timeout,
        term_settings=first_settings(config, nonce, state_limit),
    )


def snapshot_policy(config: NodeConfig) -> SnapshotPolicy:
    usual = SnapshotPolicy()
    # An operator who has set one of these limits has chosen how often to save.
    has_defaults = (config.snapshot_log_bytes, config.snapshot_log_entries) == (usual.log_bytes, usual.log_entries)
    return SnapshotPolicy(
        log_bytes=config.snapshot_log_bytes,
        log_entries=config.snapshot_log_entries,
        apply_cpu_s=_APPLY_CPU_S if has_defaults else math.inf,
        kept_log_bytes=config.kept_log_bytes,
    )


def _max_message_bytes(config: NodeConfig) -> int:
    """The size of the largest message that a correct member or client sends. MAX_APPEND_BYTES limits payloads alone, so
    many small entries make a message that is much larger. But gRPC's messages are always smaller than 4 GiB."""
    return min(_ENTRY_OVERHEAD * config.max_append_bytes + config.max_batch_bytes + (1 << 20), 1 << 32)


def _share_of_memory(limit: int, memory: int, least: int) -> int:
    """Lower a buffer's default limit to a sixteenth of the memory, but not below `least`. A limit that is set stays."""
    return min(limit, max(memory // 16, least)) if memory and is_derived(limit) else limit


def _max_watches(config: NodeConfig, memory: int) -> int:
    """Watches may take a sixth of the memory, unless MAX_WATCHES is set."""
    is_lowered = memory and is_derived(config.max_watches)
    return min(config.max_watches, memory // 6 // _WATCH_BYTES) if is_lowered else config.max_watches


def lowered_buffers(config: NodeConfig, limits: ServiceLimits, memory: int) -> str:
    """A line for the log about the limits that `service_limits` has lowered; empty if there are none."""
    names = [
        name for name in ("max_waiting_bytes", "max_unsent_bytes") if getattr(limits, name) < getattr(config, name)
    ]
    lowered = " and ".join(f"{name.upper()} = {show_bytes(getattr(limits, name))}" for name in names)
    return lowered and f"uses {lowered}, to fit its {show_bytes(memory)} of memory"


def service_limits(config: NodeConfig, memory: int = 0) -> ServiceLimits:
    """Return the server's limits. `memory` is the memory that the process may use; 0 if that is not known."""
    return ServiceLimits(
        max_key_bytes=config.max_key_bytes,
        max_value_bytes=config.max_value_bytes,
        max_batch_bytes=config.max_batch_bytes,
        max_batch_operations=config.max_batch_operations,
        max_waiting_bytes=_share_of_memory(config.max_waiting_bytes, memory, 4 * config.max_batch_bytes),
        max_unsent_bytes=_share_of_memory(config.max_unsent_bytes, memory, 16 * MIB),
        call_timeout=config.call_timeout,
        share_per_address=config.max_share_per_address,
        bcrypt_cost=config.bcrypt_cost,
        token_ttl=config.token_ttl,
        cert_login=config.cert_login,
        history_retention=config.history_retention,
        min_history_bytes=config.min_history_bytes,
        compaction_revisions=config.compaction_revisions,
        watch_progress_interval=config.watch_progress_interval,
        max_request_bytes=config.max_request_bytes,
        max_txn_ops=config.max_txn_ops,
        members=member_rules(config),
        etcd_version=config.etcd_version,
        nospace_alarm=config.nospace_alarm,
        max_watches=_max_watches(config, memory),
        slow_request=config.slow_request,
        needs_init=config.founding == "init",
        # Encoding a response briefly takes several times its size.
        max_read_bytes=min(max(memory // 256, MIB), MAX_READ_BYTES) if memory else MAX_READ_BYTES,
        default_state_bytes=config.max_state_bytes if is_derived(config.max_state_bytes) else 0,
        default_history_bytes=config.max_history_bytes if is_derived(config.max_history_bytes) else 0,
    )


def member_rules(config: NodeConfig) -> MemberRules:
    listed = {canonical(each.address): each.scheme for each in parse_endpoints(config.peer_urls)}
    scheme = "" if config.peer_scheme == "none" else config.peer_scheme
    return MemberRules(config.max_learners, config.strict_reconfig_check, scheme, listed)


def sending_limits(config: NodeConfig) -> SendingLimits:
    return SendingLimits(
        timeout=config.peer_timeout,
        max_backoff=config.peer_backoff,
        max_message_bytes=_max_message_bytes(config),
    )


def listener_limits(config: NodeConfig, memory: int = 0) -> ListenerLimits:
    """The limits for a node's incoming connections. For `memory` see `service_limits`."""
    return ListenerLimits(
        config.client_threads,
        config.max_waiting_calls,
        config.max_client_streams,
        _max_message_bytes(config),
        config.max_connections_per_address,
        config.max_share_per_address,
        config.transport,
        config.http_listen,
        config.call_timeout,
        _small_node_limits(config, memory) if 0 < memory < _MUCH_MEMORY else None,
    )


def _small_node_limits(config: NodeConfig, memory: int) -> SmallNodeLimits:
    """Connections may take a quarter of the memory, and so may streams, unless MAX_CLIENT_STREAMS is set."""
    per_connection = _TLS_CONNECTION_BYTES if config.tls_cert else _CONNECTION_BYTES
    for_clients = memory // 4 if is_derived(config.max_client_streams) else UNLIMITED
    return SmallNodeLimits(
        processed_bytes=memory // 64,  # processing makes four to six copies
        window=max(memory // 4096, 64 << 10),  # a client may send 64 KiB before it has the server's settings
        min_queue_bytes=memory // 16,
        max_queue_bytes=_MUCH_MEMORY // 16,
        # The response budget does not count the small response of a unary call, but the call lasts until it is sent.
        calls_at_once=memory // 8 // SMALL_BYTES if is_derived(config.max_waiting_calls) else config.max_waiting_calls,
        connections=for_clients // per_connection,
        other_streams=for_clients // _STREAM_BYTES,
    )
