"""A leader is cut off from the majority. A write to it is lost, but was never acknowledged."""

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.lessons.lesson import (
    COMMITTED,
    FIRST,
    LOG,
    MAJORITY,
    Lesson,
    Result,
    Steps,
    Task,
    Wait,
    holders,
    is_settled,
)


def _steps(cluster: Playground) -> Steps:
    yield Task(
        "The network can fail while all nodes run. Cut nodes 1 and 2 off, and write pet=cat at node 1, the leader.",
        "Cut off 1 and 2, and write pet=cat",
    )
    cluster.cut([1, 2])
    cluster.write(1, "pet", "cat")
    yield Wait(lambda: holders(cluster, "pet=cat") == [1, 2])
    yield Result(
        "Only nodes 1 and 2 have pet=cat. It stays dashed: not committed.",
        "Node 1 can't promise that the write will last, so the client gets no response.",
        ("Leaders 2", "Leaders 4"),
        FIRST,
    )

    yield Task("What do the three others do, and what does node 1 do?", "Watch both sides")
    yield Wait(lambda: cluster.leader() > 2 and not cluster[1].leads)
    new = cluster.leader()
    yield Result(
        "Node 1 could not commit pet=cat with two of five nodes, and has given up. The other three are a "
        f"majority, and have elected node {new}.",
        "Node 1 had no response from a majority for some seconds, and stopped leading. In the basic algorithm "
        "it would go on for as long as it is cut off. That does no harm, but its clients would wait in vain.",
        ("Majorities overlap", "CheckQuorum"),
        FIRST,
    )

    yield Task("Another client reaches the new leader.", f"Write pet=dog at node {new}")
    write = cluster.write(new, "pet", "dog")
    yield Wait(lambda: write.is_done() and is_settled(cluster, 1, 2))
    yield Result(
        f"The write pet=dog is committed. From index {FIRST} on, the two sides have different logs.",
        "Only one side of a cut can have a majority.",
        ("Leaders 4",),
        FIRST,
    )

    yield Task("What becomes of pet=cat when the two sides meet?", "Heal the network")
    cluster.heal()
    yield Wait(lambda: is_settled(cluster))
    yield Result(
        "Nodes 1 and 2 have replaced pet=cat by the leader's entries. Everywhere the pet is dog, the only write "
        "that was acknowledged.",
        "The two follow the new leader, because its term is later, and a follower's log becomes like the "
        "leader's. No node had applied pet=cat, so no client can have read it.",
        ("All servers 2", "AppendEntries 3", "State Machine Safety"),
        FIRST,
    )


LESSON = Lesson("A leader cut off", "Can two leaders acknowledge different writes?", (LOG, COMMITTED, MAJORITY), _steps)
