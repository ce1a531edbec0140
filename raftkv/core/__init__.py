"""The Raft algorithm with its storage and its state machine: the part of a member that the simulator runs.

    replica/    joins the other three, without threads
    state/      the state machine: keys, history, leases, sessions, users, locks, queues and quotas
    storage/    the data directory: log, metadata and snapshots
    raft/       the algorithm, without threads, clocks, files, sockets or randomness of its own

Begin with raft/core.py, and then read replica/replica.py.
"""
