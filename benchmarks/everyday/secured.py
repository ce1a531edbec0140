"""The calls of processes.py on a secured cluster, which takes turns with an open one.

The secured cluster has TLS for clients and members, a user, and a quota on all keys that the user writes. The user logs
in once with a password, and once with a client certificate.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from typing import Any, Final

from benchmarks.everyday.processes import ROWS, VALUE, measure, start_callers, take_turns
from raftkv import Client
from raftkv.config import NodeConfig
from raftkv.node.certificates import new_ca, new_certificate
from raftkv.testing.cluster import SETTINGS, RaftCluster

_USER, _PASSWORD = "shop", "secret"
_ROUNDS: Final = 2
"""In each round, every column has two turns."""
Columns = dict[str, dict[str, Any]]
"""The heading of a column -> the arguments of its clients."""


def compare(is_chosen: Callable[[str], bool], processes: int, seconds: float) -> int:
    """Print the table, with the median of each cell's turns. Returns the number of failed calls."""
    failed = 0
    with ExitStack() as stack:
        columns = _start_clusters(stack)
        pipes = start_callers(stack, processes, _serve, columns)
        measure(pipes, "get", "open", 0.0)  # returns when all have connected
        print(f"\n| a second, {processes} processes | {' | '.join(columns)} |\n|---|---:|---:|---:|")
        for row in filter(is_chosen, ROWS):
            rates: dict[str, list[float]] = {column: [] for column in columns}
            for column in (*columns, *reversed(columns)) * _ROUNDS:
                turns = measure(pipes, row, column, seconds)
                rates[column].append(sum(turn.rate for turn in turns))
                failed += sum(turn.failed for turn in turns)
            base, *others = map(median, rates.values())
            cells = " | ".join(f"**{rate / base:.2f}x** {rate:,.0f}" for rate in others)
            print(f"| {row} | {base:,.0f} | {cells} |", flush=True)
    return failed


def _start_clusters(stack: ExitStack) -> Columns:
    folder, ca = Path(stack.enter_context(tempfile.TemporaryDirectory())), new_ca("benchmark", 365)
    ca.save(folder / "ca.pem", folder / "ca.key")
    for name, hosts in ("node", ["localhost", "127.0.0.1"]), (_USER, []):
        new_certificate(name, hosts, 365, ca).save(folder / f"{name}.pem", folder / f"{name}.key")
    defaults = {name: getattr(NodeConfig(), name.lower()) for name in SETTINGS}  # in place of those for tests
    files = {"TLS_CERT": folder / "node.pem", "TLS_KEY": folder / "node.key", "TLS_CA": folder / "ca.pem"}
    plain = stack.enter_context(RaftCluster(3, defaults))
    secured = stack.enter_context(RaftCluster(3, defaults | files, tls=True, users={_USER: _PASSWORD}))
    with secured.client() as root:
        for prefix in "key/", "jobs/":
            root.set_quota(prefix, "1 GiB")
    tls = {"addresses": secured.addresses, "ca": secured.ca}
    return {
        "open": {"addresses": plain.addresses},
        "secured, with a password": {**tls, "user": _USER, "password": _PASSWORD},
        "secured, with a certificate": {**tls, "cert": folder / f"{_USER}.pem", "key": folder / f"{_USER}.key"},
    }


def _serve(pipe: Connection, columns: Columns) -> None:
    clients = {column: Client(**arguments) for column, arguments in columns.items()}
    for client in clients.values():
        client.set("hot", VALUE)
    take_turns(pipe, lambda row, column, key: ROWS[row][0](clients[column], key))
