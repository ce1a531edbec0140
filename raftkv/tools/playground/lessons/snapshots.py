"""A follower needs entries that the leader has replaced by a snapshot."""

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.lessons.lesson import (
    COMMITTED,
    LOG,
    Lesson,
    Result,
    Steps,
    Task,
    Wait,
    is_settled,
)


def _steps(cluster: Playground) -> Steps:
    yield Task("While node 5 is down, a client changes its mind twice.", "Kill node 5, and write three pets")
    cluster.kill(5)
    for pet in "cat", "dog", "owl":
        yield Wait(cluster.write(1, "pet", pet).is_done)
    yield Wait(lambda: is_settled(cluster))
    yield Result(
        "The logs have three writes, but only the last one matters for the keys.",
        "A log that only grows would fill the disk, and each restart would take longer.",
    )

    yield Task("Each node may save its keys, and delete the entries that it has applied.", "Take snapshots")
    for node in 1, 2, 3, 4:
        cluster.snapshot(node)
    yield Wait(seconds=0.5)
    yield Result(
        "A snapshot with pet=owl has replaced the entries. No node has the writes any more that node 5 has missed.",
        "A node needs no permission for this, because committed entries never change. The snapshot keeps the "
        "index and the term of its last entry, for the consistency check of the next one.",
    )

    yield Task("What can the leader send when node 5 returns?", "Start node 5")
    cluster.start(5)
    yield Wait(lambda: cluster.member(1)["peers"].get("5", {}).get("snapshot"))
    yield Wait(seconds=0.2)
    yield Result(
        "The leader has found that node 5 needs deleted entries. It sends its snapshot instead, in the message "
        "InstallSnapshot.",
        "",
        ("Snapshots for followers",),
    )

    yield Task("Let the snapshot arrive, and write another key.", "Deliver it, and write tea=mint")
    yield Wait(lambda: is_settled(cluster))
    write = cluster.write(1, "tea", "mint")
    yield Wait(lambda: write.is_done() and is_settled(cluster))
    yield Result(
        "Node 5 has the same keys as the others, although it never saw cat or dog. After the snapshot, its log "
        "goes on as usual.",
        "",
        ("InstallSnapshot 7 and 8",),
        cluster[1].raft.log.last_index,
    )


_SNAPSHOT = "Snapshot", "a copy of a node's keys after a certain entry."
LESSON = Lesson("Snapshots", "Must the log grow for ever?", (LOG, COMMITTED, _SNAPSHOT), _steps)
