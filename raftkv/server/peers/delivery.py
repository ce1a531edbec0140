"""Tells the algorithm whether a leader's entries and snapshots are arriving at its followers (raft/stalls.py)."""

from collections.abc import Mapping

from raftkv.core.raft.core import Raft
from raftkv.server.peers.snapshot.sender import SnapshotSenders
from raftkv.server.peers.transport.sender import PeerSender


def report_deliveries(raft: Raft, senders: Mapping[int, PeerSender], snapshots: SnapshotSenders) -> None:
    """Pass on what the senders have seen since the last call. The caller holds the replica's lock, and calls this about
    once a second."""
    for peer, sender in senders.items():
        raft.measured_delivery(peer, *sender.measure_delivery())
        raft.measured_delivery(peer, *snapshots.measure_delivery(peer))
