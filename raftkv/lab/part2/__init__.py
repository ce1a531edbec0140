"""The lab's second part: leases, sessions and snapshots.

A solution chooses it with `from raftkv.lab.part2 import *`, and sees only interface.py. The other modules extend the
judge's modules of the same names.
"""

from raftkv.lab.interface import CANDIDATE, FOLLOWER, LEADER, AppendEntries, AppendReply, Entry, RequestVote
from raftkv.lab.part2.interface import Command, InstallSnapshot, Server, Snapshot, SnapshotReply, VoteReply

__all__ = [
    "CANDIDATE",
    "FOLLOWER",
    "LEADER",
    "AppendEntries",
    "AppendReply",
    "Command",
    "Entry",
    "InstallSnapshot",
    "RequestVote",
    "Server",
    "Snapshot",
    "SnapshotReply",
    "VoteReply",
]
