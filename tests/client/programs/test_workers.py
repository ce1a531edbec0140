"""The programs of docs/programming/queues.md, run with the commands on that page."""

import re
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from tests.client.programs.test_web_servers import environment, serving
from tests.support.long_tests import long_test, slow_test
from tests.support.pages import write_programs
from tests.support.processes import ROOT, wait_until

PAGE = ROOT / "docs/programming/queues.md"
GUNICORN, WORKER, BEAT = "".join(re.findall(r"^```sh\n(.*?)^```", PAGE.read_text(), re.M | re.S)).splitlines()


@pytest.fixture
def place(tmp_path, addresses):
    write_programs(PAGE, tmp_path)
    return {"cwd": tmp_path, "env": environment(tmp_path, addresses) | {"BROKER_URL": "memory://"}}


@pytest.fixture
def start(place):
    """Starts a command, and returns its process and a function that reads its output."""
    with ExitStack() as stack:

        def start(command, name):
            modules = {"python": [sys.executable], "raftkv": [sys.executable, "-m", "raftkv"]}
            modules["celery"] = [sys.executable, "-m", "celery"]
            words = [part for word in shlex.split(command) for part in modules.get(word, [word])]
            output = stack.enter_context((place["cwd"] / name).open("w"))
            process = stack.enter_context(subprocess.Popen(words, **place, stdout=output, stderr=output))
            stack.callback(process.kill)
            return process, (place["cwd"] / name).read_text

        yield start


def post(port, path, body):
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("POST", path, body)
        return connection.getresponse().status


@slow_test
def test_service_limits_the_rate_does_its_jobs_and_stops_in_order(place, start, client):
    worker, output = start(WORKER, "worker")
    with serving(GUNICORN, place) as port:
        statuses = []
        wait_until(lambda: statuses.append(post(port, "/mail/ann", "hello")) or 429 in statuses, "the limit", 60)
    assert statuses[:5] == [202] * 5
    expected = ["reported", *["sent hello"] * statuses.count(202)]
    wait_until(lambda: sorted(output().splitlines()) == expected, "all is done", 60)
    worker.terminate()
    assert worker.wait(30) == 0
    assert (client.keys("mails/"), client.keys("report/")) == ([], [b"report/tick"])


@long_test  # needs APScheduler and Celery
@pytest.mark.parametrize(
    ("command", "name", "sign"), [("python scheduler.py", "scheduler", "reported"), (BEAT, "beat", "Sending due task")]
)
def test_scheduler_runs_only_in_the_process_that_leads(start, client, command, name, sign):
    first, first_output = start(command, "first")
    wait_until(lambda: sign in first_output(), "the first one runs a job", 90)
    _, second_output = start(command, "second")
    wait_until(lambda: len(client.keys(f"{name}/")) == 2, "the second one waits", 60)
    runs = first_output().count(sign)
    wait_until(lambda: first_output().count(sign) > runs + 1, "the first one goes on", 60)
    assert sign not in second_output()
    first.send_signal(signal.SIGINT)
    first.wait(60)
    wait_until(lambda: sign in second_output(), "the second one takes over", 90)
