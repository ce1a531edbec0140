"""Programs that never import raftkv themselves."""

import json
from uuid import uuid4

import pytest

from tests.support.long_tests import slow_test
from tests.support.processes import wait_until

TRANSPORT = "raftkv.contrib.celery.transport:Transport"


def celery(start, *words, **settings):
    settings["task_default_queue"] = uuid4().hex
    return start("-m", "celery", "-A", "tests.stack.ready_made_app", *words, SETTINGS=json.dumps(settings))


@slow_test
@pytest.mark.parametrize(("role", "method"), [("broker", "spawn"), ("backend", "fork")])
def test_worker_and_its_pool_have_their_guards(start, url, role, method):
    settings = (
        {"broker": url, "broker_transport": TRANSPORT} if role == "broker" else {"broker": "memory://", role: url}
    )
    worker = celery(start, "--quiet", "worker", "-c1", "--without-mingle", worker_pool_start_method=method, **settings)
    wait_until(lambda: "task is guarded" in worker.output() or "Traceback" in worker.output(), "the task runs", 90)
    assert "worker is guarded: True" in worker.output()
    assert "task is guarded: True" in worker.output()


@slow_test
def test_worker_without_the_transport_does_not_start(start, url):
    worker = celery(start, "worker", broker=url)
    assert worker.process.wait(60) != 0
    assert "No such transport: raftkv" in worker.output()


FIRST_SEND = """
import os, sys, celery
app = celery.Celery(broker=os.environ["RAFTKV_URL"], backend=os.environ["RAFTKV_URL"])
app.backend
for _ in range(2):
    if not os.fork():
        modules = set(sys.modules)
        app.send_task("report", queue="first-send")
        bindings = app.backend.client.range(prefix="celery/bindings/")
        [binding] = [each for each in bindings if b"first-send" in each.key]
        print(binding.version, [name for name in set(sys.modules) - modules if name.startswith("raftkv")])
        os._exit(0)
    os.wait()
"""


@slow_test
def test_first_send_of_a_fork_imports_none_of_our_modules_and_writes_no_binding_again(start):
    program = start("-c", FIRST_SEND)
    assert program.process.wait(60) == 0
    assert program.output().splitlines()[-1] == "1 []"
