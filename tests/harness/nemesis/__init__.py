"""Faults on the real processes of a cluster, under the load of real clients.

The nemesis starts nodes, clients of both APIs, and programs that share a lock, an election and a work queue. It kills
and pauses nodes and programs, changes the membership and the leader, fills and stalls disks, corrupts data directories,
and partitions and delays the network. Clients can still reach a node that is isolated from its peers, because that is
where stale reads would occur.

Whenever a majority is connected, the cluster has to make progress. At the end, the nemesis reads all data, kills and
restarts all nodes, and reads the data again. The final checks require a linearizable history and the same state on all
members. The guarantees of watches, leases, locks, queues and backups must have held. A call that waits without a
timeout must not have raised an exception.

With `--secured`, the nemesis runs `raftkv setup`, each machine's `install.sh`, `raftkv init` and `raftkv app add`. It
starts the nodes with the variables of the installed unit, and changes only its paths. The clients have the
application's profile, and no other permissions. The nemesis runs its usual clients and checks, while a second
application tries to read the first one's keys. It also renews the certificates, replaces a machine, and kills all nodes
while 200 workers hold a job each. This last test needs an otherwise idle machine.

    nemesis.py       the run and its command line: faults for a while, then repair, then the verdict
    faults.py        the faults, each a small generator; those of the network are in network_faults.py
    data_faults.py   wiped, rolled back, cloned and damaged data directories
    conditions.py    lasting conditions, which stay on while the faults happen
    progress.py      checks between faults that a connected majority makes progress
    workload.py      the clients, and the history of their operations
    etcd_clients.py  clients of etcd's API: transactions, watches and leases
    lock_programs.py programs that share locks; lock_program.py is what each of them does
    backups.py       backups at random members, which must have all that the member has shown
    users.py         a cluster with users, and callers without rights
    application.py   the prefix of the clients' keys, and how they connect
    secured_run.py   a run on the cluster of `raftkv setup`; secured.py has that cluster and its maintenance
    fleet.py         a restart of all its nodes under 200 workers; fleet_program.py is what they do
    final_checks.py  what must hold after the faults
    report.py        figures and the plot
    sandbox.py       Linux namespaces for the run: its own network, mounts and processes
    network.py       the network between the nodes, as the faults see it
    switch.py        ... in a sandbox: a switch for IP packets, in a process of its own
    proxy.py         ... elsewhere: a proxy for each ordered pair of nodes, in a process of its own
    node_program.py  a node with these proxies, slow syncs or a quota of CPU time
    measure.py       how long a failover or a repair takes, and whether load causes elections

Nodes, gRPC and disks are real, except that strace may delay or fail system calls. So a run can't be repeated event by
event: a seed repeats only the schedule of the faults and what the clients do. The checker judges the history of the
run.
"""
