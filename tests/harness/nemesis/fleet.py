"""Restarts all nodes of a secured cluster while 200 workers hold a job each (fleet_program.py).

All of them then connect and log in at once. Half finish their jobs during the outage, and go on to take any job that
returns. The others hold theirs until a lease without renewals would have ended. No worker dies, so each job has to run
exactly once.

The workers log in with the application's certificate, and with the password of a user that has its role. In a run of
less than a minute, five workers share a client, and one restart covers both logins.
"""

import fcntl
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, TextIO

from raftkv import Client
from tests.harness.nemesis.application import KEYS, NAME, url_of
from tests.harness.nemesis.job_programs import Line, read_lines
from tests.support.processes import ROOT, wait_until
from tests.support.secured_cluster import SecuredCluster

WORKERS: Final = 200
_CLIENTS_PER_PROCESS: Final = 10
"""With a process for each worker, their timers alone would take much of a small machine."""
_JOBS: Final = WORKERS + 100
_LEASE_S: Final = 10
"""The default of a queue."""


def examine(cluster: SecuredCluster, is_short: bool) -> Iterator[tuple[str, list[str], str]]:
    """For `FinalChecks`. Each worker has its own client, and each way to log in its own restart. That needs an idle
    machine, so a short run has one restart, and five workers share a client."""
    urls, clients = add_logins(cluster), WORKERS // 5 if is_short else WORKERS
    for logins in [[*urls]] if is_short else [[login] for login in urls]:
        what = f"a restart of all nodes under {WORKERS} workers with a {' or '.join(logins)} loses and repeats no job"
        yield what, *_restart_under_workers(cluster, [urls[login] for login in logins], clients, f"fleet-{logins[0]}")


def add_logins(cluster: SecuredCluster) -> dict[str, str]:
    """Add a user with a password and the application's role. Returns the URL for each way to log in."""
    user, password, profile = f"{NAME}-2", "password", cluster.profile(NAME)
    with cluster.client(60.0) as client:
        client.users.add(user, password)
        for role in client.users.all()[NAME]:
            client.users.grant(user, role)
    return {"certificate": url_of(profile), "password": url_of(profile, f"{user}:{password}")}


def closed_gate(path: Path) -> TextIO:
    """Workers wait at this gate until the returned file is closed."""
    file = path.open("w")
    fcntl.flock(file, fcntl.LOCK_EX)
    return file


def _restart_under_workers(cluster: SecuredCluster, urls: list[str], clients: int, name: str) -> tuple[list[str], str]:
    log, errors, *gates = (cluster.directory / f"{name}.{end}" for end in ("log", "errors", "early", "late"))
    processes = clients // _CLIENTS_PER_PROCESS
    arguments = [KEYS + name, str(WORKERS // processes), str(_CLIENTS_PER_PROCESS), log, *gates]

    def wait_for(kind: str, count: int) -> None:
        what = f"{name}: {count} lines with `{kind}`"
        wait_until(lambda: sum(line[0] == kind for line in read_lines(log)) >= count or errors.read_text(), what, 90)

    with ExitStack() as opened:
        client = opened.enter_context(Client(urls[0], 60.0))
        queue = client.queue(KEYS + name)
        for first in range(0, _JOBS, 20):
            client.transaction(then=[queue.putting(job) for job in range(first, first + 20)])
        early, late = (opened.enter_context(closed_gate(gate)) for gate in gates)
        with errors.open("w") as file:
            how = {"cwd": ROOT, "stdin": subprocess.PIPE, "stderr": file}
            for url in urls * (processes // len(urls)):
                command = [sys.executable, "-m", "tests.harness.nemesis.fleet_program", url, *arguments]
                opened.enter_context(subprocess.Popen(command, **how))
        wait_for("began", WORKERS)
        cluster.kill()
        killed_at = time.monotonic()
        early.close()
        cluster.start()
        cluster.leader(90)
        served_at = time.monotonic()
        client.set(timer := f"{KEYS}{name}.timer", "", ttl=_LEASE_S + 1)
        wait_for("acked", _JOBS - WORKERS // 2)
        detail = f"{clients} clients, a leader after {served_at - killed_at:.1f} s, the backlog done after "
        detail += f"{time.monotonic() - killed_at:.1f} s"
        wait_until(lambda: not client.exists(timer), "the time of a lease has passed")
        late.close()
        wait_for("acked", _JOBS)
        left = queue.count()
    wrong = [*not_run_once(read_lines(log), _JOBS), left and f"{left} jobs are left", errors.read_text()[-500:]]
    return [*filter(None, wrong)], detail


def not_run_once(lines: Sequence[Line], jobs: int) -> list[str]:
    counts = Counter((kind, int(job)) for kind, job in lines)
    return [
        f"job {job} began {counts['began', job]} times, and was acknowledged {counts['acked', job]} times"
        for job in range(jobs)
        if (counts["began", job], counts["acked", job]) != (1, 1)
    ][:5]
