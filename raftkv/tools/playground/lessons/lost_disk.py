"""A node loses its disk. It has no vote until a leader has repaired it."""

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.lessons.lesson import (
    COMMITTED,
    ELECTION_S,
    FIRST,
    LOG,
    MAJORITY,
    Lesson,
    Result,
    Steps,
    Task,
    Wait,
    elect,
    is_settled,
    listed,
    silence,
    voters,
)


def _steps(cluster: Playground) -> Steps:
    yield Task(
        "Raft relies on disks: a node must never forget an entry or a vote. Give the nodes something to remember.",
        "Write pet=cat",
    )
    write = cluster.write(1, "pet", "cat")
    yield Wait(lambda: write.is_done() and is_settled(cluster))
    yield Result("All five nodes have pet=cat on their disks.", "", ("Persistent state",), FIRST)

    yield Task(
        "The disk of node 5 breaks, and the node starts with an empty one. The network loses new entries on "
        "their way to it, so that you have time to look.",
        "Wipe the disk of node 5",
    )
    cluster.starve([5])
    cluster.wipe(5)
    yield Wait(lambda: cluster[1].raft.configuration.is_vacant(5) and is_settled(cluster, 5))
    yield Result(
        "Node 5 has forgotten pet=cat. The leader has noticed the new disk, and has taken the node's vote away "
        "with an entry, “members”.",
        "The log names the disk of each voter, and votes from any other disk do not count, even before this "
        "entry. The Raft paper assumes that disks are never lost; this is an addition of raftkv.",
        ("Persistent state", "Latest configuration"),
        FIRST + 1,
    )

    yield Task(
        "Nodes 1 and 4 crash, and node 2 asks for votes. Three of five nodes run: can it win?",
        "Kill 1 and 4, and let 2 ask for votes",
    )
    cluster.kill(1)
    cluster.kill(4)
    yield silence()
    cluster.expire(2)
    yield Wait(seconds=ELECTION_S)
    yield Wait(lambda: voters(cluster, 2) == [2, 3])
    yield Result(
        "Only nodes 2 and 3 would vote for it. Node 5 has no vote, so nobody leads.",
        "Suppose that only nodes 1, 4 and 5 had stored a committed write. Node 5 would not know any more that "
        "node 2 lacks it, and its vote would elect a leader that deletes the write. It could also vote twice in "
        "a term.",
        ("Majorities overlap", "Leader Completeness", "Pre-vote"),
    )

    yield Task("Start the two crashed nodes again. Their disks are intact.", "Start nodes 1 and 4")
    cluster.start(1)
    cluster.start(4)
    yield from elect(cluster, 2)
    yield Wait(lambda: is_settled(cluster, 5))
    yield Result(
        f"Node 2 has won with the votes of nodes {listed(voters(cluster, 2))}. Node 5 follows it, but lacks its "
        "latest entry, and still has no vote.",
        "A node that has only crashed remembers everything, so it votes at once.",
        ("Persistent state", "Candidates 2"),
    )

    yield Task("When does node 5 get its vote back?", "Let new entries through")
    cluster.starve([])
    yield Wait(lambda: cluster[5].raft.has_vote and is_settled(cluster))
    yield Result(
        "Node 5 has caught up, and only then has another entry “members” given the vote to its new disk. It is "
        "repaired.",
        "Now the node has every committed entry that its old disk can have acknowledged. Without your faults, "
        "the leader does all this by itself, as soon as the node starts.",
        ("Leaders 3", "Latest configuration"),
        cluster[5].raft.log.last_index,
    )


LESSON = Lesson(
    "A lost disk",
    "May a node vote that has forgotten everything?",
    (LOG, COMMITTED, MAJORITY),
    _steps,
    has_timers=False,
)
