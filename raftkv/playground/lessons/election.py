"""The first lesson: a leader crashes, and the others elect a new one."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.playground.lessons.lesson import COMMITTED, LEADER, LOG, TERM, Lesson, Scene, Step, listed


def _steps(scene: Scene) -> Iterator[Step]:
    old, index = scene.leader(), scene[scene.leader()]["log"]["last"] + 1
    yield Step(
        f"Node {old} is the leader. Write pet=cat there, and watch the entry travel to the other logs.",
        lambda: scene.has_done("write"),
        lambda: f"The entry at index {index} was dashed until a majority had it. Now it is committed.",
        "The leader adds the write to the end of its log, and sends this entry to the others. As soon as three of the "
        "five nodes have it on their disks, no crash of two nodes can lose it. Only then does the writer get a "
        "response. The followers learn of the commit from the leader's next message.",
        ("Leaders 2", "Leaders 4"),
        f"Write pet=cat at node {old}",
        lambda: [{"do": "write", "node": scene.leader() or old, "key": "pet", "value": "cat"}],
        index,
    )
    old = scene.leader() or old
    yield Step(
        "The ring around a follower is its election timer, which each heartbeat of the leader resets. "
        f"Crash node {old}, and watch the rings.",
        lambda: scene.leader() not in (0, old),
        lambda: (
            f"The timer of node {scene.leader()} ran out, and it asked for votes. With those of nodes "
            f"{listed(scene.voters(scene.leader()))} it leads in term {scene[scene.leader()]['term']}."
        ),
        "Without heartbeats, nothing resets the timers. (These followers also see that the leader's connections have "
        "ended, and shorten their timers.) The timers have random lengths, so one runs out first. This node becomes a "
        "pre-candidate, and asks whether the others would vote for it, a pre-vote: nodes that still get heartbeats say "
        "no, so a leader that works is not replaced. Then it begins a new term as a candidate, and asks for votes. A "
        "node has one vote in each term, and a leader needs three of five, so a term can't have two leaders. The "
        "winner's first entry is an empty one, a no-op.",
        ("Followers 2", "Random timeouts", "Pre-vote", "Candidates 1", "RequestVote 2", "Candidates 2"),
        f"Kill node {old}",
        lambda: [{"do": "kill", "node": old}],
    )
    new, earlier = scene.leader(), scene.requests[0]["number"]
    index = scene[new]["log"]["last"] + 1
    yield Step(
        f"Four of five nodes are left. Write pet=dog at node {new}, the new leader.",
        lambda: scene.has_done("write", after=earlier),
        lambda: f"The entry at index {index} is committed, although node {old} lacks it. A majority is enough.",
        "The new leader has every committed entry: a node refuses its vote to a candidate whose log is behind its own. "
        "So the cluster goes on where the old leader stopped.",
        ("Leaders 4", "Leader Completeness"),
        f"Write pet=dog at node {new}",
        lambda: [{"do": "write", "node": scene.leader() or new, "key": "pet", "value": "dog"}],
        index,
    )
    yield Step(
        f"Start node {old} again, which was the leader when it crashed. Will there be two?",
        lambda: _has_caught_up(scene, old),
        lambda: f"Node {old} is a follower now. The leader has sent it the entries that it had missed.",
        "Every node starts as a follower, with the log that its disk has. The first heartbeat tells it that a later "
        "term has begun, and who leads in it.",
        ("Persistent state", "All servers 2", "Leaders 3"),
        f"Start node {old}",
        lambda: [{"do": "start", "node": old}],
        index,
    )


def _has_caught_up(scene: Scene, node: int) -> bool:
    leader = scene.leader()
    if not leader or scene[node]["state"] != "up":
        return False
    return scene[node]["term"] == scene[leader]["term"] and scene[node]["log"]["last"] == scene[leader]["log"]["last"]


LESSON = Lesson("An election", "What happens when the leader crashes?", (LEADER, TERM, LOG, COMMITTED), _steps)
