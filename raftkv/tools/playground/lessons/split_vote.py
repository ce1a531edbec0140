"""Two candidates get two votes each, and nobody wins the term."""

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.lessons.lesson import (
    CANDIDATE,
    ELECTION_S,
    MAJORITY,
    TERM,
    Lesson,
    Result,
    Steps,
    Task,
    Wait,
    is_settled,
    silence,
    voters,
)


def _steps(cluster: Playground) -> Steps:
    yield Task(
        "In this lesson an election timer runs out only when you say so. The leader crashes, and the network "
        "splits the others into two pairs.",
        "Kill node 1, and split the network",
    )
    cluster.kill(1)
    cluster.cut([2, 3])
    yield silence()
    yield Result(
        "Node 2 reaches only node 3, and node 4 only node 5. A new leader still needs three votes.",
        "The majority is counted from all five nodes, running or not.",
        ("Majorities overlap",),
    )

    yield Task("Two timers run out at the same moment. Count the votes.", "Let nodes 2 and 4 ask for votes")
    cluster.expire(2)
    cluster.expire(4)
    yield Wait(lambda: len(voters(cluster, 2)) == len(voters(cluster, 4)) == 2)
    yield Result(
        "Nodes 2 and 4 have two votes each in term 2. Neither has the three it needs.",
        "Both have voted for themselves. The same happens in a healthy network, if each request reaches some "
        "nodes first.",
        ("Candidates 1", "RequestVote 2", "Candidates 2"),
    )

    yield Task("Does one of them win if the network works again?", "Heal the network")
    cluster.heal()
    yield Wait(seconds=ELECTION_S)
    yield Result(
        "Nobody wins: all four nodes have used their one vote of term 2.",
        "A term without a leader costs only time. A term with two could cost data.",
        ("Election Safety",),
    )

    yield Task("Only a new term brings new votes. Watch whose ring runs out first.", "Let the timers run")
    cluster.set_elections(timers=True, ask_first=False)
    yield Wait(lambda: is_settled(cluster))
    yield Result(
        f"Node {cluster.leader()} has won term {cluster[cluster.leader()].raft.current_term}. The timers have "
        "random lengths, so a split seldom repeats.",
        "These nodes ask for no pre-votes, which the basic algorithm does not have. With pre-votes, one of two "
        "rivals gives way before it begins a term, so a split is rarer still.",
        ("Candidates 4", "Random timeouts", "Pre-vote"),
    )


LESSON = Lesson(
    "A split vote",
    "What if two nodes want to lead?",
    (TERM, MAJORITY, CANDIDATE),
    _steps,
    has_timers=False,
    asks_first=False,
)
