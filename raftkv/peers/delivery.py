"""Tells the algorithm whether a leader's entries and snapshots are arriving at its followers (raft/stalls.py)."""

from __future__ import annotations

from collections.abc import Mapping

from raftkv.peers.sender import PeerSender
from raftkv.peers.snapshot_sender import SnapshotSenders
from raftkv.raft.core import Raft


def report_deliveries(raft: Raft, senders: Mapping[int, PeerSender], snapshots: SnapshotSenders) -> None:
    """Pass on what the senders have seen since the last call. The caller holds the replica's lock, and calls this about
    once a second."""
    for peer, sender in senders.items():
        raft.measured_delivery(peer, *sender.measure_delivery())
        raft.measured_delivery(peer, *snapshots.measure_delivery(peer))
