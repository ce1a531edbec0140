"""Mutants of `AsyncClient`: what is between a task and the pipeline that all clients share."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_ASYNC = "client/async_client.py"
_ASYNCIO = ("tests/client/test_async_client.py",)

TASKS = [
    Mutant(
        "a task that is cancelled does not give its call up",
        (Patch(_ASYNC, "AsyncClient._call", "self._pipeline.give_up(call)", "pass"),),
        _ASYNCIO,
    ),
    Mutant(
        "a task gets None for a key that exists",
        (Patch("client/methods.py", "Methods", "value = await self._call(GET, checked_key(key))", "value = None"),),
        _ASYNCIO,
    ),
    Mutant(
        "a task's call overtakes those that wait",
        (
            Patch(
                _ASYNC,
                "AsyncClient._call",
                "self._pipeline.submit(call)",
                "(self._pipeline._outbox.writes if call.is_write else self._pipeline._outbox.reads).appendleft(call)",
            ),
        ),
        _ASYNCIO,
    ),
    Mutant(
        "a task's write overtakes those that wait for the cluster's version",
        (Patch(_ASYNC, "AsyncClient._call", "deferred is None or code < 0", "True"),),
        _ASYNCIO,
    ),
    Mutant(
        "a task's compare-and-set takes the new value for the expected one",
        (Patch("client/methods.py", "Methods.compare_and_set", "key, new, expected))", "key, expected, new))"),),
        _ASYNCIO,
    ),
    Mutant(
        "a task's error is returned and not raised",
        (Patch(_ASYNC, "_Outcomes._settle", "if isinstance(outcome, Error):", "if False:"),),
        _ASYNCIO,
    ),
]
