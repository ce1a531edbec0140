"""Only a task that a worker has received waits through an outage."""

from unittest.mock import Mock

import pytest
from celery import Celery

from raftkv import NotApplied
from raftkv.contrib.celery.calls import call
from tests.modules.contrib.celery.conftest import as_task, in_received_task

each_direct_call = pytest.mark.parametrize(
    "run", [lambda task: task(), lambda task: task.apply(throw=True).result], ids=["function", "eager"]
)


@pytest.fixture
def app(monkeypatch):
    monkeypatch.setattr("raftkv.contrib.common.PAUSE_S", 0)
    with Celery(set_as_current=False) as app:
        yield app


def failing_once(code):
    attempt = Mock(side_effect=[NotApplied("refused", code), "sent"])
    return lambda: call(attempt)


@each_direct_call
@pytest.mark.parametrize("has_consumed", [False, True])
def test_task_that_a_program_calls_itself_fails_in_an_outage(app, monkeypatch, run, has_consumed):
    monkeypatch.setattr("raftkv.contrib.common._is_worker", has_consumed)  # as after `app.control.ping()`
    with pytest.raises(NotApplied):
        run(as_task(app, failing_once("UNAVAILABLE")))


@each_direct_call
def test_task_that_a_received_task_calls_waits_through_an_outage(app, run):
    inner = as_task(app, failing_once("UNAVAILABLE"))
    assert in_received_task(app, lambda: run(inner)) == "sent"


@pytest.mark.parametrize("code", ["INVALID_ARGUMENT", "OUT_OF_RANGE", "UNIMPLEMENTED"])
def test_received_task_does_not_wait_after_a_refusal_that_is_final(app, code):
    with pytest.raises(ValueError, match="refused"):
        in_received_task(app, failing_once(code))
