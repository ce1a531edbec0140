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
        (Patch(_ASYNC, "AsyncClient", "value = await self._call(GET, checked_key(key))", "value = None"),),
        _ASYNCIO,
    ),
    Mutant(
        "a task's call has no timeout",
        (Patch(_ASYNC, "AsyncClient._call", "now + self._timeout", "now + 1e9"),),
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
        (Patch(_ASYNC, "AsyncClient._call", "line is None or code < 0", "True"),),
        _ASYNCIO,
    ),
    Mutant(
        "a task's compare-and-set takes the new value for the expected one",
        (Patch(_ASYNC, "AsyncClient.compare_and_set", "key, new, expected))", "key, expected, new))"),),
        _ASYNCIO,
    ),
    Mutant(
        "a cancelled task keeps others from getting their answers",
        (Patch(_ASYNC, "_Outcomes._settle", "if not future.done():", "if True:"),),
        _ASYNCIO,
    ),
    Mutant(
        "a task's error is returned and not raised",
        (Patch(_ASYNC, "_Outcomes._settle", "if isinstance(outcome, Error):", "if False:"),),
        _ASYNCIO,
    ),
    Mutant(
        "calls of several tasks are not sent together",
        (Patch(_ASYNC, "AsyncClient._call", "if now > self._sends_until:", "self._send(call)\nif False:"),),
        _ASYNCIO,
    ),
    Mutant(
        "an event loop gets only the last of several answers",
        (Patch(_ASYNC, "_Outcomes.add", "self._waiting.append(", "self._waiting.clear()\nself._waiting.append("),),
        _ASYNCIO,
    ),
    Mutant(
        "a client accepts calls from a second event loop",
        (Patch(_ASYNC, "AsyncClient._call", "if outcomes.loop is not None:", "if False:"),),
        _ASYNCIO,
    ),
    Mutant(
        "a request for the members' status blocks the event loop",
        (
            Patch(
                _ASYNC,
                "AsyncClient.status",
                "await in_thread(self._administration.status)",
                "self._administration.status()",
            ),
        ),
        _ASYNCIO,
    ),
    Mutant(
        "closing a client blocks the event loop",
        (
            Patch(
                _ASYNC,
                "AsyncClient.close",
                "await in_thread(self._pipeline.close)",
                "self._pipeline.close()",
            ),
        ),
        _ASYNCIO,
    ),
    Mutant(
        "a closed client keeps its connection",
        (Patch("client/pipeline/pipeline.py", "Pipeline._end_all", "connection.cancel()", "pass"),),
        ("tests/client/test_worker.py",),
    ),
    Mutant(
        "a task waits longer than its timeout for the members",
        (
            Patch(
                _ASYNC,
                "AsyncClient._open",
                "Cluster(self._addresses, self._timeout, access, before)",
                "Cluster(self._addresses, 5 * self._timeout, access, before)",
            ),
        ),
        ("tests/client/test_administration.py",),
    ),
    Mutant(
        "an answer for a closed event loop ends the client's thread",
        (Patch(_ASYNC, "_Outcomes.hand_over", "suppress(RuntimeError)", "suppress()"),),
        _ASYNCIO,
    ),
]
