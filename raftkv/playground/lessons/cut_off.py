"""The third lesson: a leader is cut off from the majority. A write to it is lost, but was never confirmed."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.playground.lessons.lesson import COMMITTED, LEADER, LOG, MAJORITY, Lesson, Scene, Step


def _steps(scene: Scene) -> Iterator[Step]:
    while True:
        old = scene.leader()
        follower, end = scene.others(old)[0], scene[old]["log"]["last"]
        yield _write_without_majority(scene, old, follower, end)
        if scene[old]["log"]["last"] > end:
            break
        yield Step(
            "Heal the network, and wait for a leader.",
            lambda: scene.leader() and not any(member["cut_from"] for member in scene.members.values()),
            lambda: f"Node {scene.leader()} leads. Try again.",
            "",
            (),
            "Heal the network",
            lambda: [{"do": "heal"}],
        )
    lost = end + 1
    yield Step(
        f"Watch both sides. What do the three others do, and what does node {old} do?",
        lambda: scene.leader() not in (0, old, follower) and scene[old]["role"] != "leader",
        lambda: (
            f"Node {old} could not commit pet=cat with two of five nodes, and has given up. The other three are a "
            f"majority, and have elected node {scene.leader()}."
        ),
        f"Node {old} had no response from a majority for some seconds, and stopped leading. In the basic algorithm it "
        "would go on for as long as it is cut off. That does no harm, but its clients would wait in vain.",
        ("Majorities overlap", "CheckQuorum"),
        index=lost,
    )
    new = scene.leader()
    yield Step(
        f"Write pet=dog at node {new}, the new leader.",
        lambda: scene.has_written(new, "pet", "dog"),
        lambda: f"The write pet=dog is committed on one side. From index {lost} on, the two sides have different logs.",
        "Three of five nodes have pet=dog, so the writer got a response. Only one side of a cut can have a majority.",
        ("Leaders 4",),
        f"Write pet=dog at {new}",
        lambda: [{"do": "write", "node": new, "key": "pet", "value": "dog"}],
        lost,
    )
    yield Step(
        f"Heal the network. What becomes of pet=cat at index {lost}?",
        lambda: (leader := scene.leader()) and all(_equals(scene, node, leader) for node in (old, follower)),
        lambda: f"Nodes {old} and {follower} have replaced pet=cat by the leader's entries. All logs are equal again.",
        "The two follow the new leader, because its term is later, and a follower's log becomes like the leader's. "
        "Nothing was lost that anybody relied on, since pet=cat was never confirmed.",
        ("All servers 2", "AppendEntries 2", "AppendEntries 3"),
        "Heal the network",
        lambda: [{"do": "heal"}],
        lost,
    )
    leader, earlier = scene.leader(), scene.requests[0]["number"]
    yield Step(
        f"Read the key pet at node {leader}, the leader.",
        lambda: scene.has_done("read", after=earlier),
        lambda: "The pet is dog, the only one of the two writes that was confirmed.",
        "",
        ("State Machine Safety",),
        f"Read pet at {leader}",
        lambda: [{"do": "read", "node": scene.leader() or leader, "key": "pet"}],
    )


def _write_without_majority(scene: Scene, old: int, follower: int, end: int) -> Step:
    """`end` is the last index of the old leader's log before the write."""
    return Step(
        f"The network can fail while all nodes run. Cut nodes {old} and {follower} off from the other three, and at "
        f"once write pet=cat at node {old}, the leader.",
        lambda: scene[old]["cut_from"] and (scene[follower]["log"]["last"] > end or scene[old]["role"] != "leader"),
        lambda: _explain_write(scene, old, follower, end),
        f"Node {old} can't promise that the write will last, so the writer gets no response. Without a majority, the "
        "node leads only for a few seconds more.",
        ("Leaders 2", "Leaders 4"),
        f"Cut off {old} and {follower}, and write pet=cat",
        lambda: [
            {"do": "cut", "nodes": [old, follower]},
            {"do": "write", "node": old, "key": "pet", "value": "cat"},
        ],
        end + 1,
    )


def _explain_write(scene: Scene, old: int, follower: int, end: int) -> str:
    if scene[old]["log"]["last"] == end:
        return f"Node {old} has noticed that no majority responds, and leads no longer. So it has not taken the write."
    return f"Only nodes {old} and {follower} have pet=cat, at index {end + 1}. It stays dashed: not committed."


def _equals(scene: Scene, one: int, other: int) -> bool:
    a, b = scene[one], scene[other]
    return a["term"] == b["term"] and (a["log"]["last"], a["log"]["terms"]) == (b["log"]["last"], b["log"]["terms"])


LESSON = Lesson(
    "A leader cut off", "Can two leaders confirm different writes?", (LEADER, LOG, COMMITTED, MAJORITY), _steps
)
