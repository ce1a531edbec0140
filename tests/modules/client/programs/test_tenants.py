"""The program of docs/programming/tenants.md, with a web server that stands for the tenants."""

import json
import runpy
import signal
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest

from tests.modules.client.programs.test_web_servers import environment
from tests.modules.client.programs.test_workers import adapt, start  # noqa: F401
from tests.support.long_tests import slow_test
from tests.support.pages import write_programs
from tests.support.processes import ROOT, wait_until

# ruff: noqa: F811


class Receiver(BaseHTTPRequestHandler):
    """`/slow` responds once the gate is open, `/down` always fails, and `/flaky` fails for each event at first."""

    def do_POST(self):
        call = self.path, json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        is_first = call not in self.server.calls
        self.server.calls.append(call)
        if self.path == "/slow":
            self.server.gate.wait(60)
        self.send_response(503 if self.path == "/down" or (self.path == "/flaky" and is_first) else 204)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def server():
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.calls = []
        server.gate = threading.Event()
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.gate.set()
        server.shutdown()
        thread.join()


@pytest.fixture
def place(tmp_path, addresses):
    write_programs(ROOT / "docs/programming/tenants.md", tmp_path)
    return {"cwd": tmp_path, "env": environment(tmp_path, addresses) | {"no_proxy": "*"}}


@pytest.fixture
def hooks(place, monkeypatch):
    """The program as the application imports it."""
    monkeypatch.setenv("RAFTKV_URL", place["env"]["RAFTKV_URL"])
    hooks = SimpleNamespace(**runpy.run_path(str(place["cwd"] / "hooks.py"), run_name="hooks"))
    with hooks.client:
        yield hooks


@slow_test
def test_service_serves_each_tenant_in_spite_of_the_others(place, start, server, hooks):
    adapt(place["cwd"] / "hooks.py", ("[5, 60, 600]", "[1, 0]"))
    worker, output = start("python hooks.py", "worker")
    for tenant in "slow", "quick", "flaky", "down":
        hooks.add_tenant(tenant, f"http://127.0.0.1:{server.server_port}/{tenant}")
    backlog = [hooks.publish("slow", f"order {number}", number) for number in range(30)]
    wait_until(lambda: len(server.calls) == 4, "the slow tenant is at its limit", 60)

    assert hooks.outcome("quick", hooks.publish("quick", "order", "paid"), 60) == ("done", {"status": 204})
    ids = [hooks.publish("flaky", "order", event) for event in ("paid", "shipped")]
    assert hooks.outcome("flaky", ids[1], 60) == ("done", {"status": 204})
    assert [event for path, event in server.calls if path == "/flaky"] == ["paid", "paid", "shipped", "shipped"]
    failure = hooks.outcome("down", hooks.publish("down", "order", "paid"), 60)
    assert failure == ("failed", "HTTP Error 503: Service Unavailable")
    assert hooks.outcome("quick", "another id") == ("unknown", None)
    assert hooks.outcome("slow", backlog[0], 0) == ("pending", None)
    assert [path for path, _ in server.calls].count("/slow") == 4

    server.gate.set()
    assert {hooks.outcome("slow", id, 60)[0] for id in backlog} == {"done"}
    worker.send_signal(signal.SIGTERM)
    assert worker.wait(60) == 0, output()
