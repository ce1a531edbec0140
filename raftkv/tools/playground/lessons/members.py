"""A new machine replaces the leader's: one member is added, and one removed."""

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.lessons.lesson import (
    FIRST,
    LEADER,
    LOG,
    MAJORITY,
    Lesson,
    Result,
    Steps,
    Task,
    Wait,
    is_settled,
)


def _steps(cluster: Playground) -> Steps:
    yield Task(
        "The machine of node 1 is old, and you want to replace it without an outage. First add a new one.", "Add node 6"
    )
    cluster.add()
    yield Wait(lambda: 6 in cluster[6].raft.configuration.learners)
    yield Result(
        "The list of members is an entry of the log, like a write. Node 6 begins as a learner: it gets the log, "
        "but has no vote.",
        "A new node may need a long time to copy the data. If it counted for the majority meanwhile, one more "
        "crash could stop all writes.",
        ("Learners", "Latest configuration"),
        FIRST,
    )

    yield Task("When does node 6 get a vote?", "Wait for its response")
    yield Wait(lambda: cluster[6].raft.has_vote and is_settled(cluster))
    yield Result(
        "Node 6 has caught up, so the leader has made it a voter with a second entry. A majority is now four of six.",
        "The nodes do not all learn of a change at the same moment. But any three of the old five and any four "
        "of the new six share a node, so they can't elect two leaders. That holds only if one member changes at "
        "a time.",
        ("Membership changes", "Majorities overlap"),
        FIRST + 1,
    )

    yield Task("Now remove the old machine. Can a leader remove itself?", "Remove node 1")
    yield Wait(cluster.remove(1).is_done)
    yield Wait(lambda: cluster.leader() > 1 and is_settled(cluster, 1))
    new = cluster.leader()
    yield Result(
        f"Node 1 led until its removal was committed, and then node {new} took over. A majority is three of five "
        "again.",
        "The leader did not count its own copy of that entry. It then asked a follower to begin an election at "
        "once, with the message TimeoutNow.",
        ("Removed leader", "Leadership transfer"),
        FIRST + 2,
    )

    yield Task("Switch the old machine off, and use the cluster.", "Kill node 1, and write pet=cat")
    cluster.kill(1)
    write = cluster.write(new, "pet", "cat")
    yield Wait(lambda: write.is_done() and is_settled(cluster))
    yield Result(
        "Nodes 2 to 6 are the cluster now. As before, any two of them may fail.",
        marked=cluster[new].raft.log.last_index,
    )


LESSON = Lesson("Changing the members", "How do you replace a machine?", (LEADER, LOG, MAJORITY), _steps)
