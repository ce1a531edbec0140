"""A long-lived program with mirrors, watches and a lock, and a Celery application.

    python -m tests.harness.ageing.resident [producer]  for each line of its input, works for that many seconds
    python -m tests.harness.ageing.resident worker      runs the Celery worker

It has a `Client` with a certificate (RAFTKV_URL), and an `AsyncClient` with a password (LOGIN_URL).
"""

import asyncio
import os
import subprocess
import sys
import threading
import time
import warnings
from contextlib import suppress

from celery import Celery

import raftkv.contrib.celery
from tests.harness.ageing import probe, visits
from tests.support.standalone import tied_to_this_process

_SETTINGS = "shop/settings/"
_ROUND = _SETTINGS + "round"


class Resident:
    """Runs this program, until the end of a `with` block."""

    def __init__(self, site, *arguments):
        command = tied_to_this_process([sys.executable, "-m", "tests.harness.ageing.resident", *arguments])
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = subprocess.Popen(command, env=site.environment, cwd=site.cluster.directory, text=True, **pipes)
        self.pid = self._process.pid

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self._process.kill()
        self._process.__exit__(*error)

    def work(self, seconds=0):
        """Returns how often the program has done all its kinds of work, which is at least once."""
        print(seconds, file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, "the long-lived client has failed"
        return int(line)


def double(number):
    return 2 * number


def celery_app():
    url = os.environ["RAFTKV_URL"]
    app = Celery("shop", broker=url, backend=url)
    options = {"key_prefix": "shop/celery/"}
    app.conf.update(broker_transport_options=options, result_backend_transport_options=options, task_acks_late=True)
    app.task(name="double")(double)
    return app


async def work_in_loop(client, settings, value):
    await settings.refresh()
    assert settings[_ROUND] == value
    with suppress(raftkv.Error):
        await client.get("other")  # forbidden if there are users
    with suppress(TimeoutError):
        await asyncio.wait_for(client.queue(visits.new_name()).take(), 0.02)
    async with client.lock(name := visits.new_name()), client.watch(name) as changes:
        await client.set(name, value, ttl=visits.TTL_S)
        assert (await changes.next(60)).value == value


def serve(app):
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()

    def in_loop(coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result()

    async_client = raftkv.AsyncClient(os.environ["LOGIN_URL"], timeout=60)
    async_settings = in_loop(async_client.mirror(_SETTINGS).__aenter__())
    with (
        raftkv.Client(os.environ["RAFTKV_URL"], timeout=60) as client,
        client.mirror(_SETTINGS) as settings,
        client.watch(_ROUND) as changes,
        client.lock(visits.new_name(), ttl=60),
    ):
        for line in sys.stdin:
            end = time.monotonic() + float(line)
            rounds = 0
            while not rounds or time.monotonic() < end:
                rounds += 1
                client.set(_ROUND, value := str(rounds).encode())
                assert changes.next(60).value == value
                settings.refresh()
                assert settings[_ROUND] == value
                in_loop(work_in_loop(async_client, async_settings, value))
                for kind in visits.VISITS:
                    kind(client, visits.new_name(), lambda: None)
                if app is not None:
                    result = app.send_task("double", [rounds])
                    assert result.get(60) == 2 * rounds
                    result.forget()
            print(rounds, flush=True)


if __name__ == "__main__":
    probe.install()
    if sys.argv[1:] == ["worker"]:
        warnings.filterwarnings("ignore", "You're running the worker with superuser privileges")
        celery_app().worker_main(["--quiet", "worker", "--pool=threads", "--concurrency=2", "--loglevel=error"])
    else:
        serve(celery_app() if sys.argv[1:] == ["producer"] else None)
