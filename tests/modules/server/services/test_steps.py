"""Methods that are generators."""

import pytest

from raftkv.common.rpc.errors import RpcError
from raftkv.server.services import failures
from raftkv.server.services.steps import run_steps


def test_each_step_gets_its_outcome_whenever_that_comes():
    waiting, responses = [], []

    def steps():
        first = yield lambda resume: resume(1)
        return first + (yield waiting.append)

    run_steps(steps(), responses.append)
    assert responses == []
    waiting.pop()(2)
    assert responses == [3]


def test_error_of_a_step_ends_the_method_and_keeps_its_explanation():
    responses = []

    def steps():
        yield lambda resume: resume(failures.PERMISSION_DENIED.new(denial="why"))
        return "no error"

    run_steps(steps(), responses.append)
    assert [(error.kind, error.denial) for error in responses] == [(failures.PERMISSION_DENIED, "why")]


def test_method_may_handle_an_error_and_the_constant_keeps_no_traceback():
    responses = []

    def steps():
        try:
            yield lambda resume: resume(failures.TIMED_OUT)
        except RpcError as error:
            return error.kind is failures.TIMED_OUT

    run_steps(steps(), responses.append)
    assert (responses, failures.TIMED_OUT.__traceback__) == ([True], None)


def refuse(_):
    raise failures.TIMED_OUT.new()


def test_method_gets_the_error_that_a_later_step_raises():
    waiting, responses = [], []

    def steps():
        yield waiting.append
        try:
            yield refuse
        except RpcError as error:
            return error.kind is failures.TIMED_OUT

    run_steps(steps(), responses.append)
    waiting.pop()(None)
    assert responses == [True]


def test_error_while_responding_causes_no_second_response():
    responses = []

    def steps():
        return (yield lambda resume: resume(1))

    with pytest.raises(RpcError):
        run_steps(steps(), lambda outcome: refuse(responses.append(outcome)))
    assert responses == [1]
