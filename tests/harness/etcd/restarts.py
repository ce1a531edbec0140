"""Rolling restarts under etcd's Go client and under `etcdctl watch`."""

import itertools
import os
import shutil
import subprocess
from contextlib import ExitStack
from typing import NamedTuple

from tests.support.processes import ROOT, Cluster, wait_until
from tests.support.rolling import has_caught_up

GO_CLIENT = ROOT / ".venv-clients" / "go_restarts"
MISSING = "" if GO_CLIENT.exists() and shutil.which("etcdctl") else "etcd's clients need scripts/install_clients.sh"
_TIMEOUT_S = 60


class Outcome(NamedTuple):
    calls: int
    failures: list[str]
    """Calls that have failed, and watches that have ended or missed a change."""


def restart_under_etcd_clients(cluster: Cluster, restarts: int) -> Outcome:
    """Restart the members in turn. Each member has an `etcdctl watch`, which has to get a change after each restart."""
    failures = []
    with ExitStack() as stack:

        def start(name, *command):
            output = cluster.directory / name
            file = stack.enter_context(output.open("w"))
            log = stack.enter_context((cluster.directory / f"{name}.log").open("w"))
            environment = {**os.environ, "ETCDCTL_API": "3"}
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=file, stderr=log, env=environment)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process, output

        def watch(node):
            return start(f"watch-{node.id}", "etcdctl", f"--endpoints={node.address}", "watch", "go/mark", "--rev=1")

        go, said = start("go", GO_CLIENT, *cluster.addresses)
        watches = {node: watch(node) for node in cluster.nodes}
        client = stack.enter_context(cluster.client(_TIMEOUT_S))
        wait_until(said.read_text, "the Go client is ready", _TIMEOUT_S)
        for number, node in zip(range(1, restarts + 1), itertools.cycle(cluster.nodes)):
            node.stop()
            node.start()
            wait_until(lambda node=node: has_caught_up(cluster, node), f"{node} has caught up", _TIMEOUT_S)
            client.set("go/mark", mark := f"restart {number}.")
            for watched, (process, output) in [*watches.items()]:
                wait_until(
                    lambda process=process, output=output, mark=mark: mark in output.read_text() or process.poll(),
                    f"etcdctl watch at {watched} gets a change",
                    _TIMEOUT_S,
                )
                if process.poll() is not None:
                    why = output.with_suffix(".log").read_text().strip()
                    failures.append(f"restart {number}: etcdctl watch at {watched} has ended: {why}")
                    watches[watched] = watch(watched)
        go.stdin.close()
        assert go.wait(2 * _TIMEOUT_S) == 0
    _, *failed, calls = said.read_text().splitlines()
    return Outcome(int(calls), failures + failed)
