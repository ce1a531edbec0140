"""A link repeats a run, and holds only data."""

import base64
import json
import zlib

import pytest

from raftkv.tools.playground.actions import ActionError
from raftkv.tools.playground.links import decode_link, encode_link
from raftkv.tools.playground.run import Script
from raftkv.version import __version__
from tests.modules.tools.playground.learner import Learner

FIELDS = {"format": 1, "version": __version__, "seed": 1, "size": 5, "lesson": None, "off": [], "time": 9000}


def packed(data):
    return base64.urlsafe_b64encode(zlib.compress(data)).decode()


def link(actions=(), **changes):
    return packed(json.dumps([*(FIELDS | changes).values(), actions]).encode())


def test_link_continues_a_lesson_without_its_rule(learner):
    learner.do("begin", lesson=3)
    learner.do("switch", rule="current-term", on=False)
    learner.take_steps(3, poll=0.37)
    student = Learner(size=3)
    student.do("open", link=learner.link())
    assert student.picture() == learner.picture()
    student.do("play")
    assert student.take_steps()["playground"]["violations"]


def test_link_of_format_1_still_opens():
    sample = (
        "eNplyDsOgCAQBcC7vPpJWGBJ9CobKqX0E8TKeHd7nXJMCHHReTBQGWmYr9bq1ode24rCIFkTzVKOI28sOyacvR54Ck190l-K-Bw-W8oL-uMeBw"
    )
    steps = tuple((at, {"do": "step"}) for at in (4639, 5045, 11062))
    assert decode_link(sample) == (Script(2, 5, 3, frozenset({"current-term"}), steps), 21654, "1.3.0")


def test_link_of_release_2_replays_changes_of_the_members(learner):
    sample = (
        "eNpVj0sKwzAMBe-itQiJEy-aqxgvDBY0VLWM82spvXvtLBpnJZg3T0KmQ1BN27SACjWGlRmNRa31rUdjjvEBLzACvSJLIvh"
        "avPB9igQIQTzBqEva1bHz_qioGiZ6yna2hiL0tTAHF-e7LH9FFWW43E3Tcq7IfzzonXGkUtocr5mC7JyvW_sDmSdDLA"
    )
    view = learner.do("open", link=sample)
    assert view["time"] == 55.593
    assert [member["log"]["last"] for member in view["members"]] == [11, 11, 11, 10, 11, 11]
    assert [member["membership"] for member in view["members"]] == ["voter"] * 3 + ["none"] + ["voter"] * 2


BAD = {
    "damaged": [
        *("", "ü", link()[:-6], link()[:20] + "AA" + link()[22:], link() + "+", link() + "/"),
        *map(packed, (b"[" * 50_000, b"\xff", b"7", b"{}")),
        *(link(size=0), link(size=10), link(seed="1"), link(lesson=99), link(lesson=0, size=3), link(lesson=[])),
        *(link(off=["gravity"]), link(off=[[]]), link(time=float("nan")), link(time=-1), link([1])),
        *(link([[1, {"do": "advance"}]]), link([[1, {"do": "open", "link": link()}]]), link([[9001, {"do": "heal"}]])),
    ],
    "too large": ["A" * 100_000, packed(b" " * 5_000_000), link(time=10**12), link([[1, {"do": "heal"}]] * 1001)],
    "later version": [link(format=2)],
}


@pytest.mark.parametrize("problem", BAD)
def test_bad_link_is_explained_and_changes_nothing(learner, problem):
    before = learner.view()
    for text in BAD[problem]:
        with pytest.raises(ActionError, match=problem):
            learner.do("open", link=text)
    assert learner.view() == before


def test_link_that_may_give_another_run_says_so(learner):
    assert learner.do("open", link=link())["playground"]["notice"] == ""
    assert "Another version" in learner.do("open", link=link(version="0.1"))["playground"]["notice"]
    assert "left out: 1" in learner.do("open", link=link([[8000, {"do": "kill", "node": 8}]]))["playground"]["notice"]


def test_run_that_no_link_can_hold_is_not_shared():
    with pytest.raises(ActionError, match="too long to share"):
        encode_link(Script(1, 5), 3_600_001)


def test_many_actions_of_one_moment_are_replayed_in_several_calls(learner):
    writes = [[0, {"do": "write", "node": 1, "key": "pet", "value": f"{number}"}] for number in range(100)]
    learner.session.act({"do": "open", "link": link(writes, size=1, time=0)})
    first = learner.session.view()
    assert first["playground"]["is_replaying"]
    assert "pet=99" not in first["members"][0]["keys"]
    assert "pet=99" in learner.view()["members"][0]["keys"]


def test_link_does_not_flood_the_page_with_messages(learner):
    view = learner.do("open", link=link([[9000, {"do": "expire", "node": 2}]] * 1000))
    assert len(view["flights"]) < 250
    assert "left out" in view["playground"]["notice"]
