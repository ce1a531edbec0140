"""Each setting in config.ini reaches the part of the node that uses it."""

from dataclasses import fields, replace
from typing import Any

import pytest

from raftkv.core.raft.types import Config
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.term_settings import TermSettings, decode_settings
from raftkv.server.api.listener import ListenerLimits
from raftkv.server.config import NodeConfig
from raftkv.server.node.settings import (
    core_config,
    full_settings,
    listener_limits,
    sending_limits,
    service_limits,
    snapshot_policy,
)
from raftkv.server.peers.transport.sender import SendingLimits

CLUSTER = b"c" * 16
SET = NodeConfig(
    lease_duration=0.7,
    clock_drift=0.02,
    election_timeout=1.5,
    heartbeat_interval=0.3,
    max_key_bytes=101,
    max_value_bytes=1002,
    max_batch_bytes=10_003,
    max_batch_operations=104,
    max_append_bytes=1005,
    max_appends_in_flight=6,
    patience=0.75,
    peer_timeout=2.5,
    peer_backoff=1.25,
    max_waiting_calls=107,
    max_client_streams=108,
    max_waiting_bytes=100_008,
    max_unsent_bytes=1_100_009,
    call_timeout=9.5,
    client_threads=10,
    max_connections_per_address=118,
    max_share_per_address=0.5,
    session_timeout=12.5,
    max_sessions=111,
    max_unanswered=112,
    snapshot_log_bytes=10_013,
    snapshot_log_entries=114,
    kept_log_bytes=10_015,
    max_state_bytes=113,
    max_request_bytes=2016,
    max_txn_ops=117,
)
"""No two of them alike."""


def test_algorithm_gets_its_settings():
    made = core_config(SET, CLUSTER)
    assert made == Config(
        election_timeout=1.5,
        heartbeat_interval=0.3,
        lease_duration=0.7,
        lease_reason=made.lease_reason,
        clock_drift=0.02,
        max_append_bytes=1005,
        max_appends_in_flight=6,
        thrifty_timeout=0.75,
        append_timeout=2.5,
        term_settings=made.term_settings,
    )
    assert decode_settings(made.term_settings) == TermSettings(
        CLUSTER, max_sessions=111, session_timeout_ms=12_500, max_unanswered=112, max_state_bytes=113
    )


def test_leases_can_be_switched_off():
    assert core_config(replace(SET, leases="off"), CLUSTER).lease_duration == 0


def test_service_gets_its_limits():
    assert service_limits(SET) == replace(
        service_limits(NodeConfig()),
        max_key_bytes=101,
        max_value_bytes=1002,
        max_batch_bytes=10_003,
        max_batch_operations=104,
        max_waiting_bytes=100_008,
        max_unsent_bytes=1_100_009,
        call_timeout=9.5,
        share_per_address=0.5,
        max_request_bytes=2016,
        max_txn_ops=117,
        default_state_bytes=0,
    )


def test_senders_get_their_limits():
    made = sending_limits(SET)
    assert made == SendingLimits(timeout=2.5, max_backoff=1.25, max_message_bytes=made.max_message_bytes)


def test_server_gets_its_limits():
    made = listener_limits(SET)
    assert made == ListenerLimits(
        client_threads=10,
        max_waiting_calls=107,
        max_streams=108,
        max_message_bytes=made.max_message_bytes,
        max_connections_per_address=118,
        share_per_address=0.5,
        call_timeout=SET.call_timeout,
    )


def test_snapshot_policy_follows_the_settings():
    assert snapshot_policy(SET) == SnapshotPolicy(log_bytes=10_013, log_entries=114, kept_log_bytes=10_015)


@pytest.mark.parametrize("limits", [listener_limits, sending_limits])
def test_highest_append_limit_allows_every_message(limits):
    """The length of a gRPC message has 32 bits."""
    assert limits(NodeConfig(max_append_bytes=1 << 30)).max_message_bytes >= (1 << 32) - 1


READ_BY_THE_NODE = {"state_check_interval", "file_check_interval", "segment_bytes", "plain", "peer_tls", "web_page"}
READ_BY_THE_NODE |= {"db_size_with_history", "json_gateway", "monitoring_certs"}
LIMITS = [field.name for field in fields(NodeConfig) if field.metadata["kind"] in ("number", "switch")]


@pytest.mark.parametrize("name", sorted({*LIMITS} - READ_BY_THE_NODE))
def test_every_limit_makes_a_difference(name: str):
    old: Any = getattr(SET, name)
    other: Any = not old if isinstance(old, bool) else old + 1 if isinstance(old, int) else old * 1.25
    changed = replace(SET, **{name: other})
    made, changed_made = (
        (
            core_config(config, CLUSTER),
            full_settings(config, CLUSTER),
            service_limits(config),
            sending_limits(config),
            listener_limits(config),
            snapshot_policy(config),
        )
        for config in (SET, changed)
    )
    assert made != changed_made
