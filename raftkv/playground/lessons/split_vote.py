"""The second lesson: two candidates get two votes each, and nobody wins the term."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from raftkv.playground.actions import Action
from raftkv.playground.lessons.lesson import LEADER, MAJORITY, TERM, Lesson, Scene, Step

_CANDIDATE = "Candidate", "a node that asks for votes, because its election timer has run out."


def _steps(scene: Scene) -> Iterator[Step]:
    leader = scene.leader()
    a, b, c, d = scene.others(leader)[:4]
    yield Step(
        f"In this lesson an election timer runs out only when you say so. Kill node {leader}, the leader.",
        lambda: scene.is_stopped(leader),
        lambda: "Four nodes are left. A new leader still needs three votes.",
        "The majority is counted from all five nodes, running or not.",
        ("Majorities overlap",),
        f"Kill node {leader}",
        lambda: [{"do": "kill", "node": leader}],
    )
    yield Step(
        "Two candidates split the votes when each reaches some nodes first. "
        f"To arrange that, cut nodes {a} and {b} off from nodes {c} and {d}.",
        lambda: {c, d} <= {*scene[a]["cut_from"]} and {c, d} <= {*scene[b]["cut_from"]},
        lambda: f"Node {a} reaches only node {b} now, and node {c} only node {d}.",
        button=f"Cut {a}, {b} from {c}, {d}",
        actions=lambda: [{"do": "cut", "nodes": [a, b]}],
    )
    yield Step(
        f"Let the timers of nodes {a} and {c} run out, and count their votes.",
        lambda: _is_split(scene, a, c),
        lambda: f"Nodes {a} and {c} have two votes each in term {scene[a]['term']}. Neither has the three it needs.",
        f"Both have voted for themselves; node {b} has voted for node {a}, and node {d} for node {c}. They may have "
        "waited some seconds before they asked: nodes give no votes shortly after they have heard from a leader.",
        ("Candidates 1", "RequestVote 2", "Candidates 2"),
        f"Let the timers of {a} and {c} run out",
        lambda: _expire(scene, a, c),
    )
    yield Step(
        "Heal the network. Does one of them win now?",
        lambda: not any(scene[node]["cut_from"] for node in (a, b, c, d)),
        lambda: f"Nobody wins: all four nodes have used their one vote of term {scene[a]['term']}.",
        "No node may vote twice in the same term. Otherwise a term could have two leaders.",
        ("Election Safety",),
        "Heal the network",
        lambda: [{"do": "heal"}],
    )
    yield Step(
        "Only a new term brings new votes. Let the election timers run again, and watch whose ring runs out first.",
        scene.leader,
        lambda: f"Node {scene.leader()} was first to begin term {scene[scene.leader()]['term']}, and has won it.",
        "The timers have random lengths, so two nodes seldom begin at the same moment, and hardly ever twice. The two "
        "candidates of the split vote did not ask for pre-votes, which the basic algorithm does not have. If two nodes "
        "ask for pre-votes at the same time, one of them gives way before it begins a term. So a split is rarer still.",
        ("Candidates 4", "Random timeouts", "Pre-vote"),
        "Let the timers run",
        lambda: [{"do": "set_elections", "timers": True, "ask_first": True}],
    )


def _is_split(scene: Scene, *candidates: int) -> bool:
    members = [scene[candidate] for candidate in candidates]
    return (
        all(member["role"] == "candidate" and len(member["votes"]) == 2 for member in members)
        and len({member["term"] for member in members}) == 1
    )


def _expire(scene: Scene, *candidates: int) -> Sequence[Action]:
    """Let the timers run out. If one candidate is a term ahead, only the other's runs out, so that their terms become
    equal."""
    latest = max(scene[candidate]["term"] for candidate in candidates)
    behind = [candidate for candidate in candidates if scene[candidate]["term"] < latest]
    return [{"do": "expire", "node": candidate} for candidate in behind or candidates]


LESSON = Lesson(
    "A split vote",
    "What if two nodes want to lead?",
    (LEADER, TERM, MAJORITY, _CANDIDATE),
    _steps,
    ({"do": "set_elections", "timers": False, "ask_first": False},),
)
