"""Actions that the page requests are checked before they reach the cluster."""

import pytest

from raftkv.tools.playground.actions import ActionError
from tests.support.long_tests import quick_test

pytestmark = quick_test


def test_action_reaches_the_cluster(learner):
    learner.do("write", node=1, key="k", value="<b>v</b>")
    assert all("k=<b>v</b>" in member["keys"] for member in learner.wait(3)["members"])


@pytest.mark.parametrize(
    "action",
    [
        None,
        [],
        {},
        {"do": "close"},
        {"do": ["kill"]},
        {"do": "kill"},
        {"do": "kill", "node": "1"},
        {"do": "kill", "node": True},
        {"do": "kill", "node": 1, "more": 1},
        {"do": "cut", "nodes": ["1"]},
        {"do": "heal", "node": 1},
        {"do": "kill", "node": 6},
        {"do": "cut", "nodes": [1, 6]},
        {"do": "drop", "message": 0},
        {"do": "begin", "lesson": 99},
        {"do": "switch", "rule": "gravity", "on": False},
        {"do": "speed", "percent": 0},
    ],
    ids=str,
)
def test_wrong_action_is_refused(learner, action):
    before = learner.view()
    with pytest.raises(ActionError):
        learner.session.act(action)
    assert learner.view() == before
