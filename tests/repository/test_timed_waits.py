"""Finds timed waits that bypass raftkv/common/system/timed_waits.py. They would stall when the wall clock is set
back."""

import ast
from pathlib import Path

import pytest

from tests.support.long_tests import quick_test

pytestmark = quick_test

PACKAGE = Path(__file__).resolve().parents[2] / "raftkv"
REPLACEMENTS = {
    "threading.Event": "timed_waits.event()",
    "threading.Condition": "timed_waits.condition()",
    "threading.Barrier": "timed_waits.condition()",
    "threading.Timer": "a thread that waits for a timed_waits.event()",
    "multiprocessing.Event": "a pipe",
    "multiprocessing.Condition": "a pipe",
}
QUEUES = {f"queue.{name}" for name in ("SimpleQueue", "Queue", "LifoQueue", "PriorityQueue")}
NOT_OF_THREADING = {
    ("tools/shell/commands/locks.py", "lock.acquire"),  # a lock of the cluster
    ("client/coordination/holds/locks.py", "self._twin.acquire"),
    ("client/coordination/holds/semaphores.py", "self._twin.acquire"),
    ("client/pipeline/futures.py", "Future.result"),  # its condition is from timed_waits.py
    ("client/pipeline/futures.py", "super().exception"),
}
"""Calls that only look like a timed wait of the standard library."""


def imported_names(tree):
    names = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names |= {alias.asname: alias.name for alias in node.names if alias.asname}
        elif isinstance(node, ast.ImportFrom):
            names |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
    return names


def full_name(function, imported):
    first, dot, rest = ast.unparse(function.value if isinstance(function, ast.Subscript) else function).partition(".")
    return imported.get(first, first) + dot + rest


def replacement(call, name, has_own_queues, is_statement):
    """What to use instead of the call, or None if it does not follow the wall clock."""
    receiver, _, method = name.rpartition(".")
    has_timeout = any(keyword.arg == "timeout" for keyword in call.keywords)
    count = len(call.args)
    if name in ("concurrent.futures.wait", "concurrent.futures.as_completed") and (has_timeout or count > 1):
        return "timed_waits.is_done(future, seconds)"
    if not receiver or receiver.endswith("timed_waits"):
        return None
    if method == "acquire" and (has_timeout or count > 1):
        return "timed_waits.wakeup() to wait for another thread, or timed_waits.acquire(lock, seconds)"
    if method in ("result", "exception") and (has_timeout or count) and "log" not in receiver.lower():
        return "timed_waits.is_done(future, seconds)"
    if method == "join" and (has_timeout or (count == 1 and (is_statement or "thread" in receiver))):
        return "a timed_waits.event() that the thread sets at its end"
    is_positional = method == "get" and count == 2 and ast.unparse(call.args[0]) == "True"
    if method in ("get", "put") and (has_timeout or is_positional) and not has_own_queues:
        return "timed_waits.simple_queue() for all queues of this module"
    return REPLACEMENTS.get(name)


def bypasses(source, module=""):
    tree = ast.parse(source)
    imported = imported_names(tree)
    nodes = [*ast.walk(tree)]
    awaited = {node.value for node in nodes if isinstance(node, ast.Await)}
    statements = {node.value for node in nodes if isinstance(node, ast.Expr)}
    calls = {node: full_name(node.func, imported) for node in nodes if isinstance(node, ast.Call)}
    names = {*calls.values()}
    has_own_queues = any(name.endswith("timed_waits.simple_queue") for name in names) and not QUEUES & names
    return [
        f"raftkv/{module}:{call.lineno}: instead of {ast.unparse(call)}, use {better}"
        for call, name in calls.items()
        if call not in awaited
        and (module, ast.unparse(call.func)) not in NOT_OF_THREADING
        and (better := replacement(call, name, has_own_queues, call in statements))
    ]


def test_no_timed_wait_follows_the_wall_clock():
    found = []
    for path in sorted(PACKAGE.rglob("*.py")):
        module = path.relative_to(PACKAGE).as_posix()
        if module != "common/system/timed_waits.py" and not module.startswith("wire/"):
            found += bypasses(path.read_text("utf-8"), module)
    advice = (
        "On some builds of Python, these waits stall when the wall clock is set back. Import `timed_waits` from "
        "`raftkv.common.system`, or in contrib/ from `raftkv.client.internal`. If a call is no wait of the standard "
        "library, add it to NOT_OF_THREADING in this file."
    )
    assert not found, "\n".join([advice, *found])


@pytest.mark.parametrize(
    "source",
    [
        "import threading\nthreading.Event()",
        "from threading import Condition as Changed\nChanged()",
        "import threading as t\nt.Timer(1, print)",
        "lock.acquire(timeout=1)",
        "lock.acquire(True, 1)",
        "self._thread.join(1)",
        "worker.join(seconds)",
        "future.result(1)",
        "future.exception(timeout=1)",
        "from concurrent.futures import wait\nwait([future], 1)",
        "import concurrent.futures\nconcurrent.futures.as_completed(futures, timeout=1)",
        "items.get(timeout=1)",
        "from queue import SimpleQueue\ntimed_waits.simple_queue()\nSimpleQueue[int]().get(True, 1)",
    ],
)
def test_bypass_is_found(source):
    assert len(bypasses(source)) == 1


@pytest.mark.parametrize(
    "source",
    [
        "from raftkv.common.system import timed_waits\ntimed_waits.event().wait(1)\ntimed_waits.acquire(lock, 1)",
        "from raftkv.common.system import timed_waits\ntimed_waits.simple_queue().get(timeout=1)",
        "lock.acquire(blocking=False)\nthread.join()\nfuture.result()\ntext = ', '.join(words)\nlog.exception('x')",
        "import asyncio\nasyncio.Event()\nawait lock.acquire(timeout=1)",
    ],
)
def test_other_waits_are_accepted(source):
    assert bypasses(source) == []
