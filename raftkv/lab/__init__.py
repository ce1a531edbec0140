"""The lab: a learner writes a Raft node, and a deterministic judge looks for a short story that breaks it.

A solution begins with `from raftkv.lab import *`, and sees only interface.py. part2/ has the stages 5 to 7. The site
runs the judge in a browser, so all modules but main.py, files.py and runner/ import only the standard library and
`raftkv.server.web.rules`.
"""

from raftkv.lab.interface import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    AppendEntries,
    AppendReply,
    Entry,
    RequestVote,
    Server,
    VoteReply,
)

__all__ = [
    "CANDIDATE",
    "FOLLOWER",
    "LEADER",
    "AppendEntries",
    "AppendReply",
    "Entry",
    "RequestVote",
    "Server",
    "VoteReply",
]
