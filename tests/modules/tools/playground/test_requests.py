"""Reads and writes that the learner makes in the playground."""

import pytest

from raftkv.tools.playground.actions import ActionError
from raftkv.tools.playground.cluster import MAX_WAITING


def latest(view):
    request = view["playground"]["requests"][0]
    return request["state"], request["response"]


@pytest.mark.parametrize(("key", "value"), [("\ud800", "v"), ("k", "\ud800"), ("k" * 1001, "v"), ("k", "ü" * 501)])
def test_text_that_the_page_cannot_send_or_show_is_refused(learner, key, value):
    with pytest.raises(ActionError):
        learner.do("write", node=1, key=key, value=value)
    assert learner.view()["playground"]["requests"] == []


def test_request_to_a_stopped_node_says_that_nothing_was_done(learner):
    learner.do("kill", node=1)
    view = learner.do("write", node=1, key="k", value="v")
    assert latest(view) == ("failed", "the node does not run, and has done nothing")
    learner.do("restore")
    assert "k=v" not in str(learner.wait(30)["members"])


def test_write_whose_node_crashes_has_an_unknown_outcome(learner):
    learner.do("write", node=1, key="k", value="v")
    assert latest(learner.do("kill", node=1)) == ("failed", "the node has crashed, so the outcome is unknown")
    assert "k=v" in learner.wait(30)["members"][1]["keys"]


def test_waiting_requests_count_even_if_later_ones_have_pushed_them_out_of_the_list(learner):
    learner.do("pause", node=2)
    for node in [2] * (MAX_WAITING - 1) + [1] * 40 + [2]:
        learner.do("read", node=node, key="k")
    with pytest.raises(ActionError, match="wait for a response"):
        learner.do("read", node=1, key="k")
    assert latest(learner.do("restore")) == ("redirected", "not the leader; node 1 leads")
    assert latest(learner.do("read", node=1, key="k")) == ("done", "no such key")
