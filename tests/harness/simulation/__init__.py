"""The simulator: a whole cluster, its clients, networks, disks and clocks in one thread. docs/maintaining/testing.md
introduces it.

A seed selects among these faults:

    network         lost, duplicated, delayed and reordered messages; network partitions in one or both directions;
                    links that lose only large packets
    disk            I/O errors, a full disk, flipped bits; slow syncs, which make a leader apply committed entries and
                    respond before it syncs new entries
    directories     on a minority: wiped, rolled back, copied to another address, or with a damaged or missing file
    process         crashes at each write, sync, rename, message, applied entry and step of a snapshot; pauses
    machine         power losses, in which each unsynced sector and file name survives or is lost independently
    members         additions, removals, replacements and moves; lost disks, including those of a majority at once
    leadership      transfers to members that are down, slow or crashing; true and false hints that the leader has
                    stopped
    slowness        round trips, syncs or pauses that exceed the election timeout. These delays either persist after the
                    other faults end, or grow and then stop
    small machines  limits that change, writes that are delayed during a save, and snapshots that are installed by a
                    restart
    clocks          drift within `CLOCK_DRIFT`, and jumps of the wall clock. Some runs exceed the allowed drift. Reads
                    under a lease may then be stale, but all other checks must pass. Machines that are paused together
                    with their clocks; a read that a quorum has confirmed is never stale

At the end all faults stop, and the cluster has to recover by itself within a bounded time. The simulator checks:

* Elections. Each term has at most one leader, and each member votes at most once in a term, even across crashes.
  Consecutive committed configurations differ by at most one vote.
* Logs. Log Matching and Leader Completeness hold. No entry is committed before it is durable on a majority. No message
  depends on data that is not yet durable, even when a member interrupts long work to handle heartbeats.
* State. All members and snapshots have the same state at the same index. No request is applied twice.
* Leader leases. Two leases are never valid at the same time. No leader commits while an earlier leader's lease is
  valid, and no leader keeps its lease after a leadership transfer.
* Clients. The history of all calls is linearizable.
* etcd's API. Responses match the committed entries. Watches get each event once and in order. Leases last their full
  time, and a renewal is committed before it is acknowledged.
* Locks and elections. There is one holder at a time, and fencing tokens increase. A former holder's guarded writes
  fail, and each waiter eventually gets its turn.
* Queues, semaphores and times to live. No job is lost, held by two workers, or taken out of order, even with
  priorities, expiry and groups of queues. No counter is left without the time to live that it was given, and keys
  expire neither early nor late. Workers also run `work`, which is stopped or cancelled at random moments. No fault may
  end it, and it may acknowledge only jobs whose handler has returned.
"""
