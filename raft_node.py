"""Runs one node of a cluster: `python raft_node.py <id> <address> [<address> ...]`.

Elections are in raftkv/core/raft/elections.py, replication is in raftkv/core/raft/replication.py, and
raftkv/server/node/node.py joins them with threads, the network and the disk. A program runs a node in its own process
with `RaftNode`. docs/learning/paper.md leads from each rule of the Raft paper to its function.
"""

import sys

import raftkv.front_door  # noqa: F401  first, to check the version of Python and its packages
from raftkv.embedded import RaftNode
from raftkv.tools.daemon.main import main

__all__ = ["RaftNode"]

if __name__ == "__main__":
    sys.exit(main())
