"""The programs of docs/programming/web-servers.md, run with the commands on that page."""

import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection

import pytest

from tests.support.long_tests import long_test, slow_test
from tests.support.pages import write_programs
from tests.support.processes import ROOT, wait_until

PAGE = (ROOT / "docs/programming/web-servers.md").read_text(encoding="utf-8")
COMMANDS = "".join(re.findall(r"^```sh\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)).splitlines()
QUICK = "gunicorn --workers 2 --worker-class gevent --preload 'flask_app:create_app()'"


def commands(*programs):
    found = [command for command in COMMANDS if command.startswith(programs)]
    assert found
    return [pytest.param(command, marks=[] if command == QUICK else [slow_test]) for command in found]


@pytest.fixture
def place(tmp_path, addresses):
    """The arguments of a process that finds the page's programs and the cluster."""
    write_programs(ROOT / "docs/programming/web-servers.md", tmp_path)
    return {"cwd": tmp_path, "env": environment(tmp_path, addresses)}


def environment(home, addresses):
    own = {"RAFTKV_URL": f"raftkv://{','.join(addresses)}", "PYTHONPATH": str(ROOT), "HOME": str(home)}
    return {**os.environ, **own, "XDG_RUNTIME_DIR": str(home)}


@contextmanager
def serving(command, place):
    """Run a web server, and yield its port. It must log no traceback."""
    log = place["cwd"] / "log"
    with socket.create_server(("127.0.0.1", 0)) as listener, log.open("w") as output:
        number = listener.fileno()
        words = [*shlex.split(command), f"--bind=fd://{number}" if "gunicorn" in command else f"--fd={number}"]
        server = subprocess.Popen(
            [sys.executable, "-m", *words],
            **place,
            pass_fds=[number],
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
        try:
            yield listener.getsockname()[1]
            told = log.read_text()
            server.terminate()
            server.wait(60)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
            server.wait()
            print(log.read_text())
    assert "Traceback" not in told


def ask(port, method, path):
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        assert response.status == 200
        return response.read()


@pytest.mark.parametrize("command", commands("gunicorn", "uvicorn"))
@slow_test
def test_workers_of_a_web_server_share_a_lock_and_follow_settings(command, place, client):
    client.delete("last-order")
    client.set("settings/color", "green")
    with serving(command, place) as port, ThreadPoolExecutor(8) as users:

        def responses(method, path):
            return [*users.map(lambda _: ask(port, method, path), range(24))]

        assert {*responses("GET", "/color")} == {b"green"}
        assert sorted(map(int, responses("POST", "/order"))) == [*range(1, 25)]
        client.set("settings/color", "blue")
        wait_until(lambda: {*responses("GET", "/color")} == {b"blue"}, "all workers have the new color", 30)


WORKERS = """
import multiprocessing, os, sys
from raftkv import Client

def work(client):
    numbers = client.queue("numbers")
    while job := numbers.take(timeout=0):
        with job:
            client.incr("sum", job.value)

if __name__ == "__main__":
    with Client(os.environ["RAFTKV_URL"]) as client:
        client.delete("sum")
        for number in range(10):
            client.queue("numbers").put(number)
        context = multiprocessing.get_context(sys.argv[1])
        workers = [context.Process(target=work, args=(client,)) for _ in range(3)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        print(int(client.get("sum")))
"""


@pytest.mark.parametrize("method", ["fork", pytest.param("spawn", marks=slow_test)])
def test_processes_get_the_client_as_an_argument(method, place):
    (place["cwd"] / "workers.py").write_text(WORKERS)
    done = subprocess.run([sys.executable, "workers.py", method], **place, capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stdout) == (0, "45\n"), done.stderr


@pytest.mark.parametrize(
    "file", [pytest.param("test_flask_app.py", marks=slow_test), pytest.param("test_fastapi_app.py", marks=long_test)]
)
def test_tests_of_the_page_pass_and_leave_the_configured_cluster_alone(file, place, client):
    """FastAPI's test client needs httpx."""
    client.set("last-order", "77")
    place["env"]["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    command = [sys.executable, "-m", "pytest", "-p", "raftkv.testing.plugin", file]
    done = subprocess.run(command, **place, capture_output=True, text=True, timeout=100)
    assert " 2 passed" in done.stdout, done.stdout
    assert client.get("last-order") == b"77"
