"""Each rule's lesson shows a violation without the rule, and none with it. No other code gets the edit."""

import sys
from pathlib import Path

import pytest

from raftkv.tools.playground.edited_code import COPIED, node_class
from raftkv.tools.playground.lessons.course import LESSONS
from raftkv.tools.playground.switches import SWITCHES
from tests.modules.tools.playground.learner import BROKEN, Learner
from tests.support.long_tests import LONG, slow_test

ROOT = Path(__file__).resolve().parents[4]
LESSON_OF = {lesson.switch: id for id, lesson in LESSONS.items()}
SIGNS = {
    "one-vote": lambda members, _: [member["term"] for member in members if member["role"] == "leader"] == [2, 2],
    "up-to-date": lambda _, requests: [request["response"] for request in requests] == ["no such key", "committed"],
    "consistency": lambda members, _: members[0]["entries"] != members[2]["entries"],
    "current-term": lambda members, _: (members[0]["keys"], members[4]["keys"]) == (["pet=cat"], []),
    "lease": lambda _, requests: [request["value"] for request in requests[:2]] == ["cat", "dog"],
}


@pytest.mark.parametrize("rule", SWITCHES)
def test_lesson_shows_a_violation_only_without_its_rule(learner, rule):
    learner.do("begin", lesson=LESSON_OF[rule])
    for is_on in False, True:
        learner.do("switch", rule=rule, on=is_on)
        view = learner.take_steps()
        assert view["lesson"]["is_over"]
        assert [name for name, _ in view["playground"]["violations"]] == ([] if is_on else BROKEN[rule])
        assert SIGNS[rule](view["members"], view["playground"]["requests"]) != is_on


def test_switch_replays_an_experiment(learner):
    learner.do("pause", node=1)
    leader = next(member["id"] for member in learner.wait(20)["members"][1:] if member["serving"])
    learner.do("write", node=leader, key="pet", value="dog")
    learner.wait(2)
    learner.do("read", node=1, key="pet")
    assert learner.do("resume", node=1)["playground"]["violations"] == []
    violations = learner.do("switch", rule="lease", on=False)["playground"]["violations"]
    assert violations == [("Stale read", "Node 1 has responded “fox” after pet=dog was acknowledged.")]


def test_switches_change_no_imported_module():
    def imported():
        return {name: {**vars(sys.modules[f"raftkv.{name}"])} for name in COPIED}

    before = imported()
    assert node_class.__wrapped__(frozenset(SWITCHES)) is not node_class(frozenset())
    assert imported() == before


@slow_test
def test_copy_behaves_like_the_original_where_its_rule_plays_no_part():
    original, copy = Learner(), Learner()
    for lesson in LESSONS.keys() - {LESSON_OF["lease"]}:
        for learner in original, copy:
            learner.do("begin", lesson=lesson)
            learner.do("switch", rule="lease", on=learner is original)
            learner.take_steps()
        assert copy.picture() == original.picture()


@pytest.mark.parametrize("rule", SWITCHES)
def test_page_shows_the_real_lines(rule):
    for excerpt in (edit.excerpt() for edit in SWITCHES[rule].edits):
        before, removed, _, after = excerpt["parts"]
        lines = (ROOT / excerpt["file"]).read_text("utf-8").splitlines()[excerpt["line"] - 2 :][:3]
        assert (before + removed + after).split() == " ".join(lines).split()


@slow_test
@pytest.mark.parametrize("seed", range(10 if LONG else 1))
def test_run_without_any_rule_can_still_be_shown_and_shared(learner, seed):
    for rule in SWITCHES:
        learner.do("switch", rule=rule, on=False)
    learner.play_at_random(seed, 100)
    student = Learner()
    student.do("open", link=learner.link())
    assert student.picture() == learner.picture()
