"""A leader crashes, and the others elect a new one."""

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.lessons.lesson import (
    LEADER,
    MAJORITY,
    TERM,
    Lesson,
    Result,
    Steps,
    Task,
    Wait,
    is_settled,
    listed,
    voters,
)


def _steps(cluster: Playground) -> Steps:
    yield Task(
        "The ring around a follower is its election timer, which each heartbeat resets to a random length. "
        "Crash the leader, and watch the rings.",
        "Kill node 1",
    )
    cluster.kill(1)
    yield Wait(lambda: cluster.events[-1]["kind"] == "timeout")
    first = cluster.events[-1]["member"]
    yield Wait(seconds=0.2)
    yield Result(
        f"The timer of node {first} has run out first. It asks whether the others would vote for it.",
        "Random timers make it unlikely that two nodes begin at once. This first question is a pre-vote: nodes "
        "that still get heartbeats say no, so a leader that works is not replaced.",
        ("Followers 2", "Random timeouts", "Pre-vote"),
    )

    yield Task(
        "If a majority would, it begins a new term as a candidate, and asks for the real votes.", "Hold the election"
    )
    yield Wait(lambda: is_settled(cluster))
    new = cluster.leader()
    rival = "" if new == first else f"Node {first} had not won yet when another timer ran out. "
    yield Result(
        f"{rival}Node {new} leads term {cluster[new].raft.current_term}, with the votes of nodes "
        f"{listed(voters(cluster, new))}.",
        "A node has one vote in each term, and a leader needs three of five, so a term can't have two leaders. "
        "If two nodes with equal logs ask for pre-votes at once, raftkv lets the lower id give way. The "
        "winner's first entry is an empty one, a no-op.",
        ("Candidates 1", "RequestVote 2", "Candidates 2", "No-op"),
    )

    yield Task("Four of five nodes are left. Does the cluster still take writes?", f"Write pet=dog at node {new}")
    write = cluster.write(new, "pet", "dog")
    index = cluster[new].raft.log.last_index
    yield Wait(lambda: write.is_done() and is_settled(cluster))
    yield Result("The write is committed, although node 1 lacks it. A majority is enough.", "", ("Leaders 4",), index)

    yield Task("Node 1 was the leader when it crashed. Will there be two if it returns?", "Start node 1")
    cluster.start(1)
    yield Wait(lambda: is_settled(cluster))
    yield Result(
        "Node 1 is a follower now. The leader has sent it the entries that it had missed.",
        "Every node starts as a follower, with the log that its disk has. The first heartbeat tells it that a "
        "later term has begun, and who leads in it.",
        ("Persistent state", "All servers 2", "Leaders 3"),
        index,
    )


LESSON = Lesson("An election", "What happens when the leader crashes?", (LEADER, TERM, MAJORITY), _steps)
