"""The programs of docs/programming/queues.md and schedules.md, run with the commands on these pages."""

import re
import shlex
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from tests.modules.client.programs.test_web_servers import environment, serving
from tests.support.long_tests import slow_test
from tests.support.pages import write_programs
from tests.support.processes import ROOT, wait_until

PAGE = ROOT / "docs/programming/queues.md"
GUNICORN, WORKER = "".join(re.findall(r"^```sh\n(.*?)^```", PAGE.read_text(), re.M | re.S)).splitlines()


@pytest.fixture
def place(tmp_path, addresses):
    write_programs(PAGE, tmp_path)
    return {"cwd": tmp_path, "env": environment(tmp_path, addresses)}


@pytest.fixture
def start(place):
    """Starts a command, and returns its process and a function that reads its output."""
    with ExitStack() as stack:

        def start(command, name):
            words = [sys.executable if word == "python" else word for word in shlex.split(command)]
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
    assert (client.keys("mails/"), client.keys("report/")) == ([], [b"report/.schedule", b"report/tick"])


@slow_test
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_scheduler_that_ends_just_before_the_due_time_loses_no_run(place, start, client, number):
    write_programs(ROOT / "docs/programming/schedules.md", place["cwd"])
    program = place["cwd"] / "scheduler.py"
    due = int(time.time()) + 10
    name = f"report-{number}"
    expression = time.strftime("%S %M * * * *", time.gmtime(due))
    program.write_text(program.read_text().replace("0 3 * * *", expression).replace('"report"', repr(name)))
    first, first_output = start("python scheduler.py", "first")
    wait_until(lambda: client.exists(f"{name}/.start/tick"), "the first one leads", 60)
    second, second_output = start("python scheduler.py", "second")
    wait_until(lambda: time.time() > due - 1, "the run is almost due", 60)
    first.send_signal(number)
    wait_until(lambda: "reported" in first_output() + second_output(), "the run", 60)
    second.terminate()
    assert (first.wait(60), second.wait(60)) == (0 if number == signal.SIGTERM else -number, 0)
    assert first_output() + second_output() == "reported\n"


def adapt(program, *replacements):
    source = program.read_text()
    for old, new in replacements:
        assert old in source
        source = source.replace(old, new)
    program.write_text(source)


@slow_test
def test_asynchronous_worker_limits_its_jobs_runs_its_schedule_and_stops_in_order(place, start, client):
    hang = "async def fetch(url):\n", "async def fetch(url):\n    await asyncio.sleep(600 * (url == 'slow'))\n"
    adapt(place["cwd"] / "async_worker.py", hang, ("0 3 * * *", "* * * * * *"), ("(30)", "(1)"), ("=5", "=1"))
    pages = client.queue("pages")
    slow, _ = pages.put("slow"), pages.put("fast")
    worker, output = start("python async_worker.py", "worker")
    wait_until(lambda: "fetched fast" in output() and "cleaned up" in output() and pages.failure(slow), "all", 60)
    assert pages.failure(slow).exception.endswith("TimeoutError")
    worker.terminate()
    assert worker.wait(60) == 0
    assert client.schedules("clean-pages")[0].process is None


@slow_test
def test_job_fails_at_its_time_limit_and_the_worker_goes_on(place, start, client):
    adapt(place["cwd"] / "convert_worker.py", ("timeout=60", "timeout=1"), ("=3", "=1"))
    (place["cwd"] / "convert.py").write_text("import time; time.sleep(600)")
    videos = client.queue("videos")
    ids = videos.put("a"), videos.put("b")
    start("python convert_worker.py", "worker")
    wait_until(lambda: all(map(videos.failure, ids)), "both jobs have failed", 60)
    assert videos.failure(ids[0]).exception == "subprocess.TimeoutExpired"


CALLS_THAT_OVERLAP = """
import os, time
from raftkv import Client

client = Client(os.environ["RAFTKV_URL"])

def send(mail):
    running = client.incr("limited/running")
    time.sleep(0.1)  # the service's time for a call
    client.incr("limited/running", -1)
    print(running, time.monotonic(), flush=True)
"""


@slow_test
def test_workers_keep_to_the_limits_of_concurrency_and_rate_together(place, start, client):
    (place["cwd"] / "tasks.py").write_text(CALLS_THAT_OVERLAP)
    outputs = [start("python limited_worker.py", f"worker-{number}")[1] for number in range(4)]
    mails, began = client.queue("mails"), time.monotonic()
    client.transaction(then=[mails.putting(number) for number in range(26)])
    wait_until(lambda: not mails.count(), "all mails are sent", 90)
    calls = [line.split() for output in outputs for line in output().splitlines()]
    assert len(calls) == 26
    assert max(int(running) for running, _ in calls) <= 2
    ends = sorted(float(end) for _, end in calls)
    assert ends[-1] - began >= (26 - 5) / 5  # a second's worth may begin at once
