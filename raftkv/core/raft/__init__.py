"""The Raft algorithm: elections, replication, reads, membership changes and leadership transfers.

It has no I/O, threads or clock. Its driver (raftkv/core/replica) passes in messages and the time, and then carries out
what `Raft.ready` returns: writing, sending and applying.

Begin with types.py and messages.py, the values that the algorithm uses. core.py has `Raft`, its interface, and
member.py the state of a member. Then read elections.py and replication.py.
"""
