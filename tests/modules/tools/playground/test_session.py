"""Virtual time: freezing it, going message by message, and going back."""

import json

import pytest

from raftkv.tools.playground.actions import ActionError
from raftkv.tools.playground.browser import BrowserSession
from raftkv.tools.playground.cluster import MAX_SIZE
from tests.modules.tools.playground.learner import Learner
from tests.support.long_tests import LONG


@pytest.mark.parametrize("size", range(1, MAX_SIZE + 1))
def test_cluster_of_each_size_begins_with_a_leader_and_keys(size):
    members = Learner(size).view()["members"]
    assert [member["keys"] for member in members] == [["pet=fox", "sky=blue", "tea=mint"]] * size
    assert members[0]["serving"]


def test_freeze_stops_time_itself(learner):
    learner.do("kill", node=1)
    frozen = learner.do("freeze")
    assert learner.wait(100) == frozen
    assert learner.do("play")["members"] == frozen["members"]
    assert any(member["serving"] for member in learner.wait(30)["members"][1:])


def test_speed_scales_time(learner):
    before = learner.do("speed", percent=30)["time"]
    assert learner.wait(10)["time"] == pytest.approx(before + 3)


def test_next_delivers_at_most_one_message(learner):
    before = set()
    for _ in range(40):
        after = {flight["number"] for flight in learner.do("next")["flights"]}
        assert after != before
        assert len(before - after) <= 1
        before = after


def test_dropped_entry_does_not_arrive_and_is_sent_again(learner):
    flight = learner.do("write", node=1, key="k", value="v")["flights"][0]
    learner.do("drop", message=flight["number"])
    lacking = [member["id"] for member in learner.wait(0.6)["members"] if "k=v" not in member["entries"].values()]
    assert lacking == [flight["recipient"]]
    assert all("k=v" in member["keys"] for member in learner.wait(5)["members"])


def test_stopped_timers_run_out_only_on_request(learner):
    learner.do("set_elections", timers=False, ask_first=True)
    learner.do("kill", node=1)
    assert {(member["role"], member["election"]) for member in learner.wait(30)["members"][1:]} == {("follower", None)}
    learner.do("expire", node=2)
    assert learner.wait(5)["members"][1]["serving"]


def test_going_back_keeps_the_future_until_a_new_action(learner):
    past_ms, past = round(learner.wait(1)["time"] * 1000), learner.picture()
    learner.wait(1)
    learner.do("kill", node=1)
    present_ms, present = round(learner.wait(20)["time"] * 1000), learner.picture()
    for time_ms, picture in (past_ms, past), (present_ms, present), (past_ms, past):
        learner.do("seek", time_ms=time_ms)
        assert learner.picture() == picture
    learner.do("kill", node=2)
    learner.do("play")
    assert [member["id"] for member in learner.wait(20)["members"] if member["state"] == "stopped"] == [2]


@pytest.mark.parametrize("seed", range(20 if LONG else 3))
def test_random_actions_break_no_guarantee_and_a_link_replays_them(learner, seed):
    assert learner.play_at_random(seed, 100)["playground"]["violations"] == []
    student = Learner()
    student.do("open", link=learner.link())
    assert student.picture() == learner.picture()


def restored(learner):
    other = Learner()
    other.session.restore(json.loads(json.dumps(learner.session.save())))
    return other


def test_saved_session_may_be_longer_than_a_link():
    learner = Learner(size=1)
    for _ in range(121):
        learner.wait(30)
    learner.do("write", node=1, key="pet", value="owl")
    with pytest.raises(ActionError, match="too long to share"):
        learner.link()
    assert restored(learner).picture() == learner.picture()


def test_session_that_is_saved_during_a_replay_continues_at_its_end(learner):
    learner.do("begin", lesson=11)
    learner.take_steps(3)
    replaying = Learner()
    replaying.session.act({"do": "open", "link": learner.link()})
    assert restored(replaying).picture() == learner.picture()


def test_switch_keeps_the_work_after_the_present_moment(learner):
    learner.wait(5)
    learner.do("write", node=1, key="pet", value="owl")
    _, end_ms = learner.wait(5)["playground"]["span_ms"]
    learner.do("seek", time_ms=0)
    learner.do("switch", rule="lease", on=False)
    view = restored(learner).view()
    assert view["time"] == end_ms / 1000
    assert "pet=owl" in view["members"][0]["keys"]


@pytest.mark.parametrize("damage", [{"run": []}, {"run": 1}, {"percent": 0}, {"percent": "1"}, {"is_frozen": None}])
def test_unreadable_session_is_refused_and_changes_nothing(learner, damage):
    learner.do("begin", lesson=7)
    session = BrowserSession()
    assert not session.restore(json.dumps(learner.session.save() | damage))
    assert json.loads(session.view("{}"))["lesson"] is None
