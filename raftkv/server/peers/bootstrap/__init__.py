"""Decides which cluster a node belongs to, and whether it may bootstrap (*found*) a new one.

The danger is split brain: nodes that have lost their disks, or a restored backup, could form a second cluster beside
one that still has the data. From a node's data directory, its command line and its peers' status, these modules decide
whether it founds a cluster, joins one, waits, serves, or stops with an error. They do no I/O and read no clock, so
tests/harness/explorer can run them through all short sequences of an operator's actions. Only drivers/ uses the
network. Before the node starts, drivers/joining.py asks the peers, and start.py decides which cluster the node belongs
to. While it runs, drivers/founding.py polls them, and empty_member.py decides whether it may found a cluster.

    founder          a member in the list with which the cluster was first started
    empty            a node or data directory whose log has never had an entry
    incarnation      the random id of a data directory; the log records which one holds each member's vote
    derived cluster  one that was made from another's data, by force-new-cluster, a restore or `raftkv recover`
    ancestor         a cluster from which this one was derived, directly or not
    origin           the part of a cluster id that a derived cluster inherits (protocol/cluster_ids.py)
    copy             a derived cluster at other addresses, which may run beside the original
    former peer      an address of an ancestor's member that is no member of the derived cluster
"""
