"""How a lesson recognizes that the reader has completed a step."""

from itertools import islice

import pytest

from raftkv.playground.lessons import cut_off, figure_8, lease
from raftkv.playground.lessons.lesson import Scene


@pytest.mark.parametrize("state", ["waiting", "redirected", "failed", "done"])
def test_only_a_write_that_has_succeeded_completes_a_step(state):
    scene = Scene()
    scene.requests = [{"node": 1, "key": "pet", "value": "cat", "state": state}]
    assert scene.has_written(1, "pet", "cat") == (state == "done")
    assert not scene.has_written(2, "pet", "cat")


@pytest.mark.parametrize(("lesson", "between"), [(cut_off.LESSON, 3), (lease.LESSON, 2)])
def test_read_before_a_step_does_not_complete_it(lesson, between):
    scene = Scene()
    scene.members = {
        id: {"id": id, "state": "up", "serving": id == 1, "term": 1, "log": {"last": 0}, "lease_duration": 3}
        for id in range(1, 6)
    }
    scene.requests = [{"number": 1, "node": 1, "kind": "read", "key": "pet", "state": "done"}]
    steps = lesson.steps(scene)
    next(steps)
    scene[1]["log"]["last"] = 1
    step = next(islice(steps, between, None))
    assert "Read the key pet at node 1" in step.task
    assert not step.is_done()
    scene.requests.insert(0, {**scene.requests[0], "number": 2})
    assert step.is_done()


def test_figure_8_lets_a_leader_crash_only_once_its_entry_is_on_the_disk():
    scene = Scene()
    scene.members = {
        id: {"id": id, "state": "up", "serving": id == 1, "term": 1, "log": {"first": 1, "last": 1, "durable": 1}}
        for id in range(1, 6)
    }
    step = next(islice(figure_8.LESSON.steps(scene), 1, None))
    scene[1]["state"], scene[5]["role"] = "stopped", "leader"
    scene[5]["log"] |= {"last": 2, "terms": [(1, 1), (2, 2)]}
    assert not step.is_done()
    scene[5]["log"]["durable"] = 2
    assert step.is_done()
