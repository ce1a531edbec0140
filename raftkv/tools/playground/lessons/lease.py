"""A leader sleeps while another is elected. It must not serve a read with an old value."""

from raftkv.tools.playground.cluster import Playground
from raftkv.tools.playground.lessons.lesson import (
    LEADER,
    TERM,
    Lesson,
    Result,
    Steps,
    Task,
    Wait,
    is_settled,
)


def _steps(cluster: Playground) -> Steps:
    yield Task("Write pet=cat at node 1, the leader, and read it back.", "Write and read pet")
    write = cluster.write(1, "pet", "cat")
    yield Wait(lambda: write.is_done() and is_settled(cluster))
    yield Wait(cluster.read(1, "pet").is_done)
    yield Result(
        "The thin ring around node 1 is its lease. While it lasts, the node serves reads without sending a message.",
        "With each heartbeat that they acknowledge, the followers promise to let no other leader serve for "
        "three seconds. So the leader knows that its values are the latest.",
        ("Leases",),
    )

    yield Task("A program can stand still at any moment, for example on a busy machine.", "Pause node 1")
    cluster.pause(1)
    yield Wait(cluster.leader)
    new = cluster.leader()
    yield Result(
        f"The others have elected node {new}. Node 1 sleeps, and believes that it still leads.",
        "Each vote told the new leader how long the voter's promise to node 1 still held. A new leader serves "
        "only after these promises have ended.",
        ("Followers 2", "Leases"),
    )

    yield Task(
        f"Now set the trap. Change the pet at node {new}, and afterwards ask node 1 for it.",
        "Write pet=dog, and read at node 1",
    )
    change = cluster.write(new, "pet", "dog")
    index = cluster[new].raft.log.last_index
    yield Wait(lambda: change.is_done() and is_settled(cluster))
    read = cluster.read(1, "pet")
    yield Result("The write pet=dog is acknowledged, but node 1 still has cat. Your read waits there.", marked=index)

    yield Task("Node 1 gets to the read before it hears of the new leader. Does it return cat?", "Resume node 1")
    cluster.resume(1)
    yield Wait(lambda: not read.is_waiting())
    yield Result(
        f"Node 1 has trusted a lease that ran out long ago, and responded “{read.value}”. Only then did it hear "
        "of the new leader."
        if read.is_done()
        else f"The lease of node 1 ran out while it slept. So its response is “{read.response}”.",
        "Before it reads, a leader has to look at the clock, which goes on during a pause. Without a lease it "
        "may respond only after a majority has confirmed that it still leads.",
        ("Leases", "ReadIndex", "All servers 2"),
    )


_LEASE = "Lease", "the followers' promise to let no other leader serve for some seconds. Each heartbeat renews it."
LESSON = Lesson(
    "A lease against a pause",
    "Can a leader that slept respond with an old value?",
    (LEADER, TERM, _LEASE),
    _steps,
    "lease",
)
