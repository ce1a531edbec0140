"""Lets a method that waits for several outcomes read from top to bottom, although no thread waits.

Such a method is a generator. It yields a `Step`, and gets the step's outcome as the value of the `yield`; an RpcError
is raised there instead. It goes on in the thread that has the outcome, which may hold the replica's lock. So it must
not block, except after `in_background`.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from raftkv.common.rpc.errors import RpcError
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.host import RunInBackground
from raftkv.server.services.methods import Respond

type Step = Callable[[Respond], object]
"""Begins something, and calls its argument once with the outcome, from any thread. It may raise RpcError instead."""
type Steps[T] = Generator[Step, Any, T]


def run_steps(steps: Steps[object], respond: Callable[[Any], object] = lambda _: None, outcome: object = None) -> None:
    """Run the generator up to its next step, and continue it when the step has an outcome. `respond` gets what the
    generator returns, or the RpcError that it raises."""
    try:
        step = steps.throw(outcome.new(denial=outcome.denial)) if isinstance(outcome, RpcError) else steps.send(outcome)
    except StopIteration as end:
        respond(end.value)
    except RpcError as error:
        respond(error)
    else:
        _begin(step, partial(run_steps, steps, respond))


def _begin(step: Step, go_on: Respond) -> None:
    has_outcome = False

    def resume(outcome: object) -> None:
        nonlocal has_outcome
        has_outcome = True
        go_on(outcome)

    try:
        step(resume)
    except RpcError as error:
        if has_outcome:
            raise  # the error comes from the resumed code, which must not be resumed twice
        go_on(error)


def stepwise[T](method: Callable[[Any, T, Caller], Steps[object]]) -> Callable[[Any, T, Caller, Respond], None]:
    """Turn a generator that returns the response into a `Method`."""
    return lambda self, request, caller, respond: run_steps(method(self, request, caller), respond)


def in_background(run: RunInBackground) -> Step:
    """Return a step after which the generator continues in a thread of `run`."""
    return lambda resume: run(partial(resume, None))
