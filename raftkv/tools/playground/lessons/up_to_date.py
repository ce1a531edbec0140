"""A node that lacks an acknowledged write asks for votes."""

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.lessons.lesson import (
    CANDIDATE,
    COMMITTED,
    ELECTION_S,
    FIRST,
    LOG,
    Lesson,
    Result,
    Steps,
    Task,
    Wait,
    is_settled,
    silence,
)


def _steps(cluster: Playground) -> Steps:
    yield Task("Node 5 is cut off, and misses a write.", "Cut off node 5, and write pet=cat")
    cluster.cut([5])
    yield Wait(cluster.write(1, "pet", "cat").is_done)
    yield Result(
        "The leader has committed pet=cat, and told the client so. Node 5 lacks the entry.",
        "The followers have not heard of the commit yet. They must protect the entry all the same.",
        ("Leaders 4",),
        FIRST,
    )

    yield Task(
        "The leader crashes, and the network heals. Of all nodes, node 5 is the first to ask for votes.",
        "Kill node 1, and let node 5 ask",
    )
    cluster.kill(1)
    cluster.heal()
    yield silence()
    cluster.expire(5)
    yield Wait(lambda: cluster[5].leads, ELECTION_S)
    yield Result(
        "Node 5 has won, because nobody compared the logs. Its no-op has the index of pet=cat."
        if cluster[5].leads
        else "Node 5 has not won. A node that has pet=cat refuses a candidate whose log is behind its own.",
        "RequestVote has the index and the term of the candidate's last entry. A committed entry is on a "
        "majority, so every candidate needs the vote of a node that has it.",
        ("RequestVote 2", "Up-to-date logs", "Majorities overlap"),
        FIRST,
    )

    yield Task("Let the cluster go on until a leader serves. Then the client reads its key.", "Go on, and read pet")
    cluster.set_elections()
    yield Wait(lambda: is_settled(cluster))
    read = cluster.read(cluster.leader(), "pet")
    yield Wait(read.is_done)
    yield Result(
        f"Node {read.node} leads, and the pet is {read.value}. The acknowledged write has survived its leader."
        if read.value
        else f"There is no pet. Node {read.node} has overwritten a write that the client was told is safe.",
        "Entries flow only from the leader to its followers. So a leader must have all committed entries when "
        "it is elected.",
        ("Leader Completeness", "AppendEntries 3"),
        FIRST,
    )


LESSON = Lesson(
    "Who may lead",
    "Can a node win that has missed a write?",
    (LOG, COMMITTED, CANDIDATE),
    _steps,
    "up-to-date",
    has_timers=False,
    asks_first=False,
)
