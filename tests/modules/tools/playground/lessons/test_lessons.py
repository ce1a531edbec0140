"""Each lesson can be completed, and shows what it promises."""

import re
from random import Random

import pytest

from raftkv.tools.playground.actions import ActionError
from raftkv.tools.playground.lessons.course import LESSONS
from tests.modules.tools.playground.learner import Learner
from tests.support.long_tests import slow_variants

IDS = {lesson.title: id for id, lesson in LESSONS.items()}


def take(learner, title, steps=10):
    learner.do("begin", lesson=IDS[title])
    return learner.take_steps(steps)


def column(view, name):
    return [member[name] for member in view["members"]]


def cells(view, index):
    return [text for entries in column(view, "entries") for at, text in entries.items() if at.startswith(f"{index}/")]


def requests(view):
    """The latest first."""
    return [(request["value"], request["state"]) for request in view["playground"]["requests"]]


@pytest.mark.parametrize("title", IDS)
def test_lesson_begins_with_a_fresh_cluster_and_ends_without_a_violation(learner, title):
    learner.do("kill", node=2)
    view = take(learner, title, 0)
    assert column(view, "entries") == [{"1/1": "members", "2/1": "no-op"}] * 5
    assert column(view, "state") == ["up"] * 5
    view = learner.take_steps()
    assert (view["lesson"]["is_over"], view["playground"]["violations"]) == (True, [])
    assert not any(column(view, "error"))
    for step in view["lesson"]["steps"]:
        assert all(1 <= len(re.findall(r"[.?!](?: |$)", step[part])) <= 2 for part in ("task", "result")), step


def test_lessons_keep_their_released_numbers():
    titles = ["An election", "A split vote", "A leader cut off", "Figure 8", "A lease against a pause", "A lost disk"]
    assert [IDS[title] for title in titles] == [*range(6)]


def test_time_stands_still_between_steps(learner):
    assert take(learner, "A leader cut off", 1) == learner.wait(600)


def test_write_is_acknowledged_at_the_second_response(learner):
    assert requests(take(learner, "One write", 2)) == [("cat", "waiting")]
    view = learner.take_steps(1)
    assert requests(view) == [("cat", "done")]
    assert sorted(peer["match"] for peer in view["members"][0]["peers"].values()) == [2, 2, 3, 3]
    assert column(view, "keys") == [["pet=cat"], [], [], [], []]
    assert column(learner.take_steps(), "keys") == [["pet=cat"]] * 5


def test_election_is_won_by_the_shortest_timer_and_not_the_highest_id(learner):
    first = min(take(learner, "An election", 0)["members"][1:], key=lambda member: member["election"])["id"]
    view = learner.take_steps()
    assert column(view, "leader") == [first] * 5
    assert first != 5


def test_split_vote_gives_two_votes_each(learner):
    assert column(take(learner, "A split vote", 3), "votes")[1:] == [[2, 3], [], [4, 5], []]


@pytest.mark.parametrize("title", [lesson.title for lesson in LESSONS.values() if lesson.switch])
@pytest.mark.parametrize("has_rule", [True, False])
def test_events_show_each_vote_for_a_leader_once(learner, title, has_rule):
    take(learner, title, 0)
    learner.do("switch", rule=LESSONS[IDS[title]].switch, on=has_rule)
    events = learner.take_steps()["events"]
    shown = [(each["member"], each["peer"], each["term"]) for each in events if each["kind"] == "vote"]
    won = [(each["details"]["votes"], each["member"], each["term"]) for each in events if each["kind"] == "leader"]
    counted = [(voter, leader, term) for voters, leader, term in won for voter in voters if voter != leader]
    assert {shown.count(vote) for vote in counted} == {1}


def test_leader_that_is_cut_off_acknowledges_nothing(learner):
    view = take(learner, "A leader cut off")
    assert requests(view) == [("dog", "done"), ("cat", "failed")]
    assert column(view, "keys") == [["pet=dog"]] * 5


def test_figure_8_overwrites_an_entry_that_a_majority_had(learner):
    assert cells(take(learner, "Figure 8", 3), 3) == ["pet=cat"] * 4 + ["no-op"]
    assert cells(learner.take_steps(), 3) == ["pet=cat"] + ["no-op"] * 4


@pytest.mark.parametrize("lost", [None, "snapshot", "snapshot reply"])
def test_follower_gets_a_snapshot(learner, lost):
    view = take(learner, "Snapshots", 3)
    if lost:
        while not (found := [flight for flight in view["flights"] if flight["kind"] == lost]):
            view = learner.do("next")
        learner.do("drop", message=found[0]["number"])
        learner.do("play")
    follower = learner.take_steps()["members"][4]
    assert (follower["entries"], follower["keys"]) == ({"6/1": "tea=mint"}, ["pet=owl", "tea=mint"])


def test_new_member_replaces_the_leader(learner):
    assert column(take(learner, "Changing the members", 1), "membership") == ["voter"] * 5 + ["learner"]
    view = learner.take_steps()
    assert column(view, "membership") == ["none"] + ["voter"] * 5
    assert column(view, "keys") == [[]] + [["pet=cat"]] * 5


def test_node_with_a_lost_disk_has_no_vote_until_it_is_repaired(learner):
    assert take(learner, "A lost disk", 2)["members"][0]["wiped"] == [5]
    with pytest.raises(ActionError, match="have their votes"):
        learner.do("wipe", node=1)
    running = [member for member in learner.take_steps(1)["members"] if member["state"] == "up"]
    assert [member["id"] for member in running] == [2, 3, 5]
    assert not any(member["role"] == "leader" or 5 in member["votes"] for member in running)
    view = learner.take_steps()
    assert view["members"][1]["wiped"] == []
    marked = [cells(view, step["index"])[4] for step in view["lesson"]["steps"] if step["index"]]
    assert marked == ["pet=cat", "members", "members"]


def test_lesson_warns_of_its_text_after_a_dropped_message(learner):
    view = take(learner, "One write", 1)
    assert view["playground"]["notice"] == ""
    assert "may no longer fit" in learner.do("drop", message=view["flights"][0]["number"])["playground"]["notice"]
    assert learner.do("restart")["playground"]["notice"] == ""


def test_lesson_goes_on_after_the_entry_that_it_names_is_compacted(learner):
    take(learner, "Logs that differ", 1)
    learner.do("write", node=2, key="tea", value="mint")
    learner.wait(5)
    learner.do("snapshot", node=3)
    assert "term 2 at index 3" in learner.take_steps(1)["lesson"]["steps"][1]["result"]


def test_step_that_the_learner_has_made_impossible_says_so(learner):
    take(learner, "A split vote", 1)
    for flight in learner.do("step")["flights"]:
        learner.do("drop", message=flight["number"])
    assert learner.take_steps()["lesson"]["state"] == "astray"
    learner.do("restart")
    assert learner.take_steps()["lesson"]["is_over"]


@pytest.mark.parametrize("title", IDS)
@slow_variants
def test_lesson_ends_or_says_why_it_cannot_after_any_dropped_messages(learner, title):
    rng, view = Random(IDS[title]), take(learner, title, 0)
    while view["lesson"]["state"] in ("ready", "running"):
        for flight in learner.do("step")["flights"]:
            if rng.random() < 0.25:
                learner.do("drop", message=flight["number"])
        view = learner.wait(0.7)
    assert view["playground"]["violations"] == []
    student = Learner()
    student.do("open", link=learner.link())
    assert student.picture() == learner.picture()
