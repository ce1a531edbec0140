"""The service of docs/programming/queues.md, as the page has it, and what must hold for it.

Only its module `tasks` is replaced, by one that keeps a log. One client sends it mails, faster than its rate limit
allows. Faults kill and pause two of its workers; the third one, and the web workers, run from the beginning to the end,
so that their memory can be compared.
"""

import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count, pairwise
from pathlib import Path
from typing import Final, NamedTuple

from raftkv import Client, Error
from tests.harness.nemesis.waiters import Watched
from tests.support.pages import write_programs
from tests.support.processes import ROOT

INTERVAL_S: Final = 2.0
_LIMIT, _WINDOW_S = 5, 10.0
"""The page's rate limit."""
_REQUESTS_OF_USER: Final = 7
_PAUSE_S: Final = 0.25
_POISONED: Final = 3
"""So many of the first mails always fail."""
_DRAIN_S: Final = 120.0
_TASKS: Final = f"""
import random, time
REPORT_INTERVAL = {INTERVAL_S}

def _tell(line):
    with open("tasks.log", "a") as log:
        log.write(line + "\\n")

def send(mail):
    time.sleep(random.choice([0, 0.05, 0.3]))  # so that faults meet jobs that are held
    if mail.startswith("poisoned") or random.random() < 0.05:
        raise RuntimeError("the mail server is busy")
    _tell(f"sent {{mail}}")

def report():
    _tell(f"reported {{time.monotonic()}}")
"""


class Request(NamedTuple):
    user: int
    mail: str
    status: int
    """0: there was no response."""
    sent_at: float
    ended_at: float


class Service:
    def __init__(self, addresses: Sequence[str], directory: Path) -> None:
        self._addresses = addresses
        self._directory = directory = directory / "service"
        directory.mkdir()
        write_programs(ROOT / "docs/programming/queues.md", directory)
        (directory / "tasks.py").write_text(_TASKS)
        (directory / "tasks.log").touch()
        self._settings = [f"RAFTKV_URL=raftkv://{','.join(addresses)}", f"HOME={directory}", f"PYTHONPATH={ROOT}"]
        self.workers = [self._worker(f"worker-{number}") for number in (1, 2, 3)]
        self.workers[0].is_immortal = True
        self._requests: list[Request] = []
        self._is_ending = threading.Event()
        self._left: list[str] = []
        self._set_aside: list[str] = []
        self._resumed_runs = 0

    def _worker(self, name: str) -> Watched:
        worker = Watched(name, self._addresses, self._directory)
        worker._command = ["env", "-C", str(self._directory), *self._settings, sys.executable, "worker.py"]
        return worker

    def start(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener, (self._directory / "web.errors").open("w") as errors:
            self._port, number = listener.getsockname()[1], listener.fileno()
            words = ["-m", "gunicorn", "--workers", "2", f"--bind=fd://{number}", "web:create_app()"]
            self._web = subprocess.Popen(
                ["env", *self._settings, sys.executable, *words], cwd=self._directory, pass_fds=[number], stderr=errors
            )
        for worker in self.workers:
            worker.start()
        self._sender = threading.Thread(target=self._send, daemon=True)
        self._sender.start()

    def is_working(self) -> bool:
        return bool(self._told("sent") and self._told("reported")) and len(self.lasting_pids()) == 3

    def lasting_pids(self) -> dict[str, int]:
        """The processes that no fault kills."""
        children = Path(f"/proc/{self._web.pid}/task/{self._web.pid}/children").read_text().split()
        return {self.workers[0].name: self.workers[0].pid, **{f"web worker {pid}": int(pid) for pid in children}}

    def _send(self) -> None:
        for number in count():
            if self._is_ending.wait(_PAUSE_S):
                return
            user, mail = number // _REQUESTS_OF_USER, f"{'poisoned' if number < _POISONED else 'mail'}-{number}"
            status, sent_at = 0, time.monotonic()
            with suppress(OSError, HTTPException), closing(HTTPConnection("127.0.0.1", self._port, timeout=60)) as web:
                web.request("POST", f"/mail/{user}", mail)
                status = web.getresponse().status
            self._requests.append(Request(user, mail, status, sent_at, time.monotonic()))

    def drain(self) -> None:
        """Call this when the faults are over: stop the requests, and let the workers do the rest."""
        self._is_ending.set()
        self._sender.join()
        runs, deadline = len(self._told("reported")), time.monotonic() + _DRAIN_S
        with Client(self._addresses, 60) as client:
            mails = client.queue("mails")
            while (mails.count() or self._resumed_runs < 2) and time.monotonic() < deadline:
                time.sleep(0.5)
                self._resumed_runs = len(self._told("reported")) - runs
            self._left = [value.decode() for _, value in client.items("mails/.jobs/")]
            self._set_aside = [*mails.failed.values()]
            mails.failed.clear()

    def stop(self) -> None:
        self._is_ending.set()
        self._has_web_died = self._web.poll() is not None
        self._web.terminate()
        for worker in self.workers:
            worker.send(signal.SIGCONT)
            worker.send(signal.SIGTERM)
        for worker in self.workers:
            worker.wait()
        self._web.wait(60)

    def _told(self, kind: str) -> list[str]:
        lines = (self._directory / "tasks.log").read_text().splitlines()
        return [line.split()[1] for line in lines if line.startswith(kind)]

    def examine(self) -> Iterator[tuple[str, list[str], str]]:
        """As EtcdClients.examine."""
        statuses = Counter(request.status for request in self._requests)
        died = [failure for worker in self.workers for failure in worker.failures()]
        web_log = (self._directory / "web.errors").read_text()
        if self._has_web_died or web_log.count("Booting worker") != 2 or statuses.keys() - {202, 429, 503}:
            died.append(f"web: {dict(statuses)}: {web_log[-500:]}")
        yield "no process of the service has died", died, f"responses: {dict(statuses)}"
        runs = sorted(map(float, self._told("reported")))
        yield (
            "no scheduled run was repeated",
            double_runs(runs),
            f"{len(runs)} runs, {min(gaps(runs), default=0):.2f} s or more apart",
        )
        yield "scheduled runs go on after the faults", ["they do not"] * (self._resumed_runs < 2), ""
        sent = self._told("sent")
        wrong = wrong_mails(self._requests, sent, self._set_aside) + [f"{mail} is not done" for mail in self._left[:5]]
        details = f"{len({*sent})} done, {len(sent) - len({*sent})} done again, {len(self._set_aside)} set aside"
        yield "no job is lost", wrong, details
        yield "the rate limit holds", above_limit(self._requests), f"{statuses[429]} requests refused"


def gaps(times: Sequence[float]) -> list[float]:
    return [later - earlier for earlier, later in pairwise(times)]


def double_runs(times: Sequence[float]) -> list[str]:
    """The library promises nine tenths of the interval. A busy machine may delay the function's look at the clock."""
    return [f"two runs are {gap:.3f} s apart" for gap in gaps(times) if gap < 0.7 * INTERVAL_S][:5]


def wrong_mails(requests: Sequence[Request], sent: Sequence[str], set_aside: Sequence[str]) -> list[str]:
    ended = {*sent, *set_aside}
    return [
        *(f"{each.mail} is lost" for each in requests if each.status == 202 and each.mail not in ended),
        *(f"{each.mail} was refused, but done" for each in requests if each.status == 429 and each.mail in ended),
        *(f"{mail} was set aside {times} times" for mail, times in Counter(set_aside).items() if times > 1),
    ][:5]


def above_limit(requests: Sequence[Request]) -> list[str]:
    """A user's first window begins after the first request is sent, so it has not ended `_WINDOW_S` after that."""
    by_user = defaultdict(list)
    for request in requests:
        by_user[request.user].append(request)
    return [
        f"user {user} has sent {accepted} mails"
        for user, own in by_user.items()
        if (accepted := sum(each.status == 202 and each.ended_at < own[0].sent_at + _WINDOW_S for each in own)) > _LIMIT
    ][:5]


def resident_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE") / 2**20


def leftovers(addresses: Sequence[str]) -> list[str]:
    """The keys and leases that stay in the store when all programs have ended and all times to live are over."""
    deadline = time.monotonic() + _DRAIN_S
    with Client(addresses, 60) as client:
        while True:
            try:
                left = [*map(repr, client.keys()), *map("lease {:x}".format, client._run(client._store.leases()))]
            except Error as error:
                left = [str(error)]
            if not left or time.monotonic() > deadline:
                return left[:5]
            time.sleep(0.5)
