"""A follower's log has the right length, but the wrong last entry."""

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.lessons.lesson import (
    COMMITTED,
    FIRST,
    LOG,
    TERM,
    Lesson,
    Result,
    Steps,
    Task,
    Wait,
    elect,
    is_settled,
    silence,
)


def _steps(cluster: Playground) -> Steps:
    yield Task(
        "The leader is cut off, and takes a write that reaches nobody. The others elect node 2.",
        "Cut off node 1, and write pet=cat",
    )
    cluster.cut([1])
    cluster.write(1, "pet", "cat")
    yield silence()
    yield from elect(cluster, 2)
    term = cluster[2].raft.current_term
    yield Wait(lambda: is_settled(cluster, 1))
    yield Result(
        f"All logs have the same length. But at index {FIRST}, node 1 has pet=cat, and the others have the no-op "
        "of node 2.",
        "The two entries have different terms. An index and a term together identify an entry.",
        ("Log Matching",),
        FIRST,
    )

    yield Task(
        "Node 2 crashes, and the network heals. Node 3 is elected, and knows nothing of the others' logs.",
        "Kill node 2, and elect node 3",
    )
    cluster.kill(2)
    cluster.heal()
    yield silence()
    yield from elect(cluster, 3)
    yield Wait(seconds=0.2)
    yield Result(
        "Node 3 sends only its new entry. Open the message to node 1: prevLogIndex and prevLogTerm say that it "
        f"follows an entry of term {term} at index {FIRST}.",
        "A leader never sends its whole log to compare it. If the entry before the new ones matches, so do all "
        "earlier ones, because each of them has passed the same check.",
        ("Leader's state", "AppendEntries 2"),
        FIRST,
    )

    yield Task("Node 1 has an entry of term 1 there. Does it take the new one?", "Deliver the entry")
    yield Wait(lambda: is_settled(cluster), pace=0.5)
    yield Result(
        "Node 1 has appended the entry behind pet=cat, and applied both. The logs have diverged: it has a key "
        "that no other node has."
        if cluster[1].machine.get(b"pet")
        else "Node 1 has refused, so the leader went back by one entry, and tried again. That has replaced pet=cat, "
        "and the logs match.",
        "A success tells the leader that the follower's whole log equals its own up to there. It never looks at "
        "those entries again.",
        ("AppendEntries 2", "Leaders 3", "AppendEntries 3", "Log Matching"),
        FIRST,
    )


LESSON = Lesson(
    "Logs that differ",
    "How does a leader find a wrong entry?",
    (LOG, TERM, COMMITTED),
    _steps,
    "consistency",
    has_timers=False,
)
