"""Decides which cluster a member belongs to, and whether it may found one.

From what the member has stored, its command line and what its peers say, it follows whether the member founds, joins,
waits, serves, or stops and says why. `raftkv-node`, `raftkv-etcd` and `RaftNode` all decide here. These modules have no
files, sockets, clock or log, so tests/explorer runs them through all short sequences of an operator's moves.
"""
