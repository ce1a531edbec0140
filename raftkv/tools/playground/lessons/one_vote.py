"""A voter restarts between the requests of two candidates of one term."""

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.lessons.lesson import (
    CANDIDATE,
    MAJORITY,
    TERM,
    Lesson,
    Result,
    Steps,
    Task,
    Wait,
    silence,
)


def _steps(cluster: Playground) -> Steps:
    yield Task(
        "The leader restarts, while nodes 4 and 5 are cut off. After some seconds of silence, node 2 asks for votes.",
        "Let node 2 ask for votes",
    )
    cluster.cut([4, 5])
    cluster.kill(1)
    cluster.start(1)
    yield silence()
    cluster.expire(2)
    yield Wait(lambda: cluster[2].leads)
    yield Result(
        "Node 2 leads term 2, with the votes of nodes 1, 2 and 3. Nodes 4 and 5 have heard nothing of this.",
        "Each voter has written the term and its vote to its disk before it responded.",
        ("Candidates 2", "Persistent state"),
    )

    yield Task(
        "Node 3 crashes before it hears who has won. It comes back on the other side of the cut.", "Restart node 3"
    )
    cluster.kill(3)
    cluster.heal()
    cluster.cut([1, 2])
    yield Wait(seconds=1.0)
    cluster.start(3)
    yield Result(
        "Node 3 has lost its memory, but its disk says “voted for 2”. Nodes 3, 4 and 5 are a majority too.",
        "Two majorities always share a node. Here it is node 3, and everything depends on it.",
        ("Persistent state", "Majorities overlap"),
    )

    yield Task(
        "Node 5 is still in term 1, so its next term is also 2. Does node 3 vote again?", "Let node 5 ask for votes"
    )
    cluster.expire(5)
    yield Wait(seconds=1.0, pace=0.5)
    yield Result(
        "Node 3 has voted again, although its disk still says “voted for 2”. Nodes 2 and 5 both lead term 2."
        if cluster[5].leads
        else "Node 5 does not get the vote of node 3, which has given it to node 2. Term 2 has only one leader.",
        "Two leaders of one term could make different entries with the same index and term, and no follower "
        "could tell them apart. A vote that was kept only in memory would allow that after any restart.",
        ("RequestVote 2", "Persistent state", "Election Safety"),
    )


LESSON = Lesson(
    "One vote",
    "Can a term have two leaders?",
    (TERM, MAJORITY, CANDIDATE),
    _steps,
    "one-vote",
    has_timers=False,
    asks_first=False,
)
