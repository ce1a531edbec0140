"""Figure 8 of the Raft paper: an entry is deleted although a majority has it."""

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
    holders,
    is_settled,
    listed,
    silence,
    voters,
)


def _steps(cluster: Playground) -> Steps:
    yield Task(
        "You play bad luck here. Write pet=cat, while the network loses the entry on its way to nodes 3, 4 and 5.",
        "Write pet=cat, and lose three copies",
    )
    cluster.starve([3, 4, 5])
    cluster.write(1, "pet", "cat")
    yield Wait(lambda: holders(cluster, "pet=cat") == [1, 2])
    yield Result(
        "Only nodes 1 and 2 have pet=cat. Two of five are no majority, so it stays dashed: not committed.",
        "This is (a) in figure 8 of the Raft paper. In this lesson the election timers stand still, so that you "
        "decide who asks for votes.",
        ("Leaders 4",),
        FIRST,
    )

    yield Task(
        "Now node 1 crashes, and node 5 asks for votes. Can it win without pet=cat?", "Kill 1, and let 5 ask for votes"
    )
    cluster.starve(cluster.nodes)
    yield from _replace_leader(cluster, 1, 5)
    rival = cluster[5].raft.current_term
    yield Result(
        f"Node 5 has won with the votes of nodes {listed(voters(cluster, 5))}. Like every new leader it adds a "
        f"no-op, and that is a rival of pet=cat at index {FIRST}.",
        "Node 2, which has pet=cat, refuses, but three votes are enough. The network still loses each leader's "
        "new entries, so the no-op stays on node 5. This is (b).",
        ("Up-to-date logs", "No-op"),
        FIRST,
    )

    yield Task(
        "Node 5 crashes before anybody has its no-op. Node 1 returns, is elected, and spreads its old entry.",
        "Kill 5, and let 1 return",
    )
    yield from _replace_leader(cluster, 5, 1)
    yield Wait(lambda: sum(peer["match"] >= FIRST for peer in cluster.member(1)["peers"].values()) >= 2)
    was_committed = cluster[1].raft.committed_index >= FIRST
    yield Result(
        "A majority has pet=cat. Node 1 has counted the copies of this old entry, committed it, and applied it."
        if was_committed
        else "A majority has pet=cat, and yet it is still dashed. A leader does not commit an entry of an earlier "
        "term by counting its copies.",
        f"Node 5 is down, but its disk still has the rival of term {rival}. The no-op of node 1 has reached "
        "nobody. This is (c).",
        ("Entries of earlier terms", "Leaders 4"),
        FIRST,
    )

    yield Task(
        f"Is pet=cat safe? Crash node 1 again, let node 5 return with its rival entry, and watch index {FIRST}.",
        "Kill 1, and let 5 return",
    )
    yield from _replace_leader(cluster, 1, 5)
    yield Wait(lambda: holders(cluster, "pet=cat") == [1])
    yield Result(
        f"Node 5 won, because voters compare last entries, and its term {rival} beats their term 1. It has "
        f"overwritten pet=cat, which {'was committed' if was_committed else 'a majority had'}!",
        "Of two logs, the one whose last entry has the later term counts as more up-to-date, however many "
        "copies the other has. This is (d). It is harmless only if no node has committed pet=cat.",
        ("Up-to-date logs", "AppendEntries 3", "Entries of earlier terms"),
        FIRST,
    )

    yield Task(f"Now the entry of term {rival} is on a majority. When is an old entry safe?", "Let new entries through")
    cluster.starve([])
    yield Wait(lambda: is_settled(cluster))
    ending = (
        "Node 1 did not wait for that, so it has a key that the others will never have."
        if was_committed
        else "Then no rival can win an election, so both are committed."
    )
    yield Result(
        f"An old entry is safe once an entry of the leader's own term follows it on a majority. {ending}",
        "Every majority now includes a node with the leader's no-op, which refuses a candidate without it. In "
        "(e) of figure 8 the same rule saves pet=cat. This is why each leader begins with a no-op: without it, "
        "old entries would stay uncommitted until the next write.",
        ("Leaders 4", "No-op", "Leader Completeness"),
        FIRST,
    )


def _replace_leader(cluster: Playground, old: int, new: int) -> Steps:
    cluster.kill(old)
    cluster.start(new)
    yield silence()
    yield from elect(cluster, new)


LESSON = Lesson(
    "Figure 8",
    "Is an entry safe once a majority has it?",
    (LOG, TERM, COMMITTED),
    _steps,
    "current-term",
    has_timers=False,
)
