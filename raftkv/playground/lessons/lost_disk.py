"""The sixth lesson: a node loses its disk. It has no vote until a leader has repaired it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from raftkv.playground.lessons.lesson import COMMITTED, LEADER, LOG, MAJORITY, Lesson, Scene, Step, listed


def _steps(scene: Scene) -> Iterator[Step]:
    old = scene.leader()
    candidate, voter, crashed, wiped = scene.others(old)[:4]
    index = scene[old]["log"]["last"] + 1
    yield Step(
        f"Write pet=cat at node {old}, the leader.",
        lambda: (
            scene.has_written(old, "pet", "cat")
            and all(member["log"]["committed"] >= index for member in scene.members.values())
        ),
        lambda: f"All five nodes have pet=cat on their disks, at index {index}.",
        "Raft relies on disks: a node must never forget an entry that it has acknowledged, or a vote that it has "
        "given. In this lesson the election timers stand still, so that you decide who asks for votes.",
        ("Persistent state",),
        f"Write pet=cat at {old}",
        lambda: [{"do": "write", "node": old, "key": "pet", "value": "cat"}],
        index,
    )
    end = scene[old]["log"]["last"]
    yield Step(
        f"The disk of node {wiped} breaks, and the node starts with an empty one. The network loses new entries on "
        "their way to it, so that you have time to look.",
        lambda: (
            _have_committed_all(scene, scene.others(wiped))
            and wiped in scene[scene.leader()]["wiped"]
            and scene[scene.leader()]["log"]["last"] > end
        ),
        lambda: (
            f"Node {wiped} has forgotten pet=cat. The leader has noticed the new disk, and has taken the node's vote "
            "away with an entry, “members”."
        ),
        "The log names the disk of each voter, and votes from any other disk do not count, even before this entry. "
        "The Raft paper assumes that disks are never lost; this is an addition of raftkv.",
        ("Persistent state", "Latest configuration"),
        f"Wipe the disk of node {wiped}",
        lambda: [{"do": "starve", "nodes": [wiped]}, {"do": "wipe", "node": wiped}],
        end + 1,
    )
    yield Step(
        f"Nodes {listed(sorted((old, crashed)))} crash, and node {candidate} asks for votes. Three of five nodes run: "
        "can it win?",
        lambda: (
            scene.is_stopped(old)
            and scene.is_stopped(crashed)
            and scene[candidate]["role"] == "pre-candidate"
            and voter in scene[candidate]["votes"]
        ),
        lambda: f"Only nodes {candidate} and {voter} would vote for it. Node {wiped} has no vote, so nobody leads.",
        f"Suppose that only nodes {listed(sorted((old, crashed, wiped)))} had stored a committed write. Node {wiped} "
        f"would not know any more that node {candidate} lacks it, and its vote would elect a leader that deletes the "
        "write. It could also vote twice in a term. So the cluster waits, and a majority is still three.",
        ("Majorities overlap", "Leader Completeness", "Pre-vote"),
        f"Kill {listed(sorted((old, crashed)))}, and let {candidate} ask for votes",
        lambda: [{"do": "kill", "node": old}, {"do": "kill", "node": crashed}, {"do": "expire", "node": candidate}],
    )
    yield Step(
        "Start the two crashed nodes again. Their disks are intact.",
        lambda: _have_committed_all(scene, scene.others(wiped)),
        lambda: (
            f"Node {scene.leader()} has won with the votes of nodes {listed(scene.voters(scene.leader()))}. Node "
            f"{wiped} follows it, but lacks its latest entry, and still has no vote."
        ),
        "A node that has only crashed remembers everything, so it votes at once.",
        ("Persistent state", "Candidates 2"),
        f"Start nodes {listed(sorted((old, crashed)))}",
        lambda: [{"do": "start", "node": old}, {"do": "start", "node": crashed}],
    )
    yield Step(
        f"Let all entries through to node {wiped}. When does it get its vote back?",
        lambda: _have_committed_all(scene, scene.others()) and not scene[scene.leader()]["wiped"],
        lambda: (
            f"Node {wiped} has caught up, and only then has another entry “members” given the vote to its new disk. "
            "It is repaired."
        ),
        "Now the node has every committed entry that its old disk can have acknowledged. Without your faults, the "
        "leader does all this by itself, as soon as the node starts.",
        ("Leaders 3", "Latest configuration"),
        "Let new entries through",
        lambda: [{"do": "starve", "nodes": []}],
        scene[scene.leader()]["log"]["last"] + 1,
    )


def _have_committed_all(scene: Scene, nodes: Sequence[int]) -> bool:
    """Whether a leader serves, and these nodes run and know its whole log to be committed."""
    leader = scene.leader()
    return bool(leader) and all(
        scene[node]["state"] == "up" and scene[node]["log"]["committed"] == scene[leader]["log"]["last"]
        for node in nodes
    )


LESSON = Lesson(
    "A lost disk",
    "May a node vote that has forgotten everything?",
    (LEADER, LOG, COMMITTED, MAJORITY),
    _steps,
    ({"do": "set_elections", "timers": False, "ask_first": True},),
)
