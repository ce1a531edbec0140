"""Finds threads of a node that bypass raftkv/common/system/threads.py. Their exceptions would not stop the node."""

import ast

import pytest

from tests.repository.test_timed_waits import PACKAGE, full_name, imported_names
from tests.support.long_tests import quick_test

pytestmark = quick_test

CODE_OF_A_NODE = ("server", "core", "common/rpc", "tools/daemon", "tools/etcd", "embedded.py")
FORBIDDEN = {
    *("Thread", "Timer", "ThreadPoolExecutor", "ThreadPool", "start_new_thread", "start_joinable_thread"),
    *("to_thread", "run_in_executor", "excepthook"),
}
SHARED_BY_ALL_NODES = {"common/rpc/grpcio/server.py": ["threading.Thread"]}
"""grpcio's event loop belongs to no node. An exception in one of its tasks ends only that call."""


def other_ways(source):
    """The forbidden names that the source calls, inherits from or assigns to. An annotation may name them."""
    tree = ast.parse(source)
    used = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            used.append(node.func)
        elif isinstance(node, ast.ClassDef):
            used += node.bases
        elif isinstance(node, ast.Assign):
            used += node.targets
    imported = imported_names(tree)
    names = [full_name(node, imported) for node in used]
    return [name for name in names if name.rpartition(".")[2] in FORBIDDEN]


def test_node_creates_its_threads_in_one_way():
    paths = {path.relative_to(PACKAGE).as_posix(): path for path in PACKAGE.rglob("*.py")}
    found = {
        name: other_ways(path.read_text("utf-8")) for name, path in paths.items() if name.startswith(CODE_OF_A_NODE)
    }
    assert {name: ways for name, ways in found.items() if ways} == SHARED_BY_ALL_NODES, "use new_thread or new_pool"


@pytest.mark.parametrize(
    ("source", "ways"),
    [
        ("threading.Thread(target=run).start()", ["threading.Thread"]),
        ("from threading import Timer as Later\nLater(1, run)", ["threading.Timer"]),
        ("class Worker(threading.Thread): ...", ["threading.Thread"]),
        ("futures.ThreadPoolExecutor(1)", ["futures.ThreadPoolExecutor"]),
        ("threading.excepthook = fail", ["threading.excepthook"]),
        ("thread: threading.Thread = new_thread('name', run)", []),
    ],
)
def test_other_way_is_named(source, ways):
    assert other_ways(source) == ways
