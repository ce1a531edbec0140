"""One write, from the client to the commit."""

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.lessons.lesson import (
    COMMITTED,
    FIRST,
    LEADER,
    LOG,
    Lesson,
    Result,
    Steps,
    Task,
    Wait,
    holders,
    is_settled,
    listed,
)

_SLOWLY = 0.25


def _steps(cluster: Playground) -> Steps:
    yield Task("A client wants to store pet=cat. It sends this write to node 1, the leader.", "Write pet=cat")
    cluster[1].put_off_heartbeat()  # so that the write's messages are the only ones
    write = cluster.write(1, "pet", "cat")
    yield Wait(seconds=0.2, pace=_SLOWLY)
    yield Result(
        f"The leader has added the write to its log, at index {FIRST}, and sends it to the others. The entry is "
        "dashed: not committed, so the client has to wait.",
        "If node 1 broke now, the only copy would be gone. The two entries before it are the cluster's own: the "
        "list of members, and the empty entry with which each leader begins.",
        ("Leaders 2",),
        FIRST,
    )

    yield Task(
        "The squares are AppendEntries messages. Open one under “Messages” if you like, and then let them arrive.",
        "Deliver the entry",
    )
    yield Wait(lambda: len(holders(cluster, "pet=cat")) >= 3, pace=_SLOWLY)
    yield Wait(write.is_done, 0.2, pace=_SLOWLY)
    yield Result(
        f"Nodes {listed(holders(cluster, 'pet=cat'))} have the entry on their disks. The followers' responses "
        "are on their way.",
        "A follower stores an entry before it responds, so that it still has the entry after a crash.",
        ("Persistent state", "Leaders 3"),
        FIRST,
    )

    yield Task("How many responses does the leader need?", "Deliver the responses")
    yield Wait(write.is_done, pace=_SLOWLY)
    yield Result(
        "Two are enough: with the leader's own copy, three of five nodes have the entry. The leader commits it, "
        "applies it to its keys, and responds to the client.",
        "Any two majorities share a node. So whichever three nodes elect the next leader, one of them has the "
        "entry. Two slow or broken nodes do not delay a write.",
        ("Leaders 4", "Majorities overlap"),
        FIRST,
    )

    yield Task(
        "The followers do not know of the commit yet. The leader sends them a message every second, a heartbeat.",
        "Wait for the heartbeat",
    )
    yield Wait(lambda: is_settled(cluster), pace=_SLOWLY)
    yield Result(
        "The heartbeat has told the followers of the commit, and they have applied the entry too. All five "
        "nodes have the same keys.",
        "Each AppendEntries has the field leaderCommit. All nodes apply the same entries in the same order, so "
        "they reach the same state. That is all that Raft is for.",
        ("State Machine Safety",),
        FIRST,
    )


LESSON = Lesson("One write", "How does a write become safe?", (LEADER, LOG, COMMITTED), _steps)
