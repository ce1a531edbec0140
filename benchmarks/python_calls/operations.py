"""Runs the operations on three nodes, and prints their calls as JSON: row -> process -> function -> calls for one.

This program also runs with the package of an earlier release, so it may use only what that one has.
"""

import json
import os
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from multiprocessing.connection import Connection, Listener
from typing import Final

import grpc

from benchmarks.python_calls import counter
from raftkv import Client, Queue
from raftkv.testing import Node, RaftCluster
from raftkv.wire.etcd.rpc_pb2 import PutRequest

PROCESSES: Final = ("leader", "followers", "client")
_SETTINGS: Final = {"ELECTION_TIMEOUT": 1, "HEARTBEAT_INTERVAL": 0.1, "LEASE_DURATION": 0.8, "PATIENCE": 0.09}
"""With the default PATIENCE, the number of messages would depend on how busy the machine is."""
_TIMEOUT_S: Final = 60.0
_IDLE_S_PER_OPERATION: Final = 0.004
type Operation = Callable[[str], object]
"""Takes a new key."""
type Calls = dict[str, dict[str, float]]
"""Process -> function -> calls."""


def _work_off(queue: Queue[str], count: int) -> None:
    """Let a worker do so many jobs of a backlog."""
    numbers = iter(range(1, count + 1))
    stop = threading.Event()
    queue.work(lambda _: next(numbers) == count and stop.set(), stop=stop)


def _lock(client: Client, name: str) -> None:
    with client.lock(name):
        pass


def _of_library(client: Client) -> dict[str, Operation]:
    jobs = client.queue("jobs")
    client.set("hot", "x")
    return {
        "get": lambda _: client.get("hot"),
        "set": lambda key: client.set(key, "x"),
        "set with ttl": lambda key: client.set(key, "x", ttl=600),
        "lock and unlock": partial(_lock, client),
        "put a job": lambda _: jobs.put("x"),
        "take and acknowledge a job": lambda _: (job := jobs.take()) and job.ack(),
    }


def _etcd_put(stack: ExitStack, node: Node) -> Operation:
    channel = stack.enter_context(grpc.insecure_channel(node.address, [("grpc.enable_http_proxy", 0)]))
    put = channel.unary_unary("/etcdserverpb.KV/Put", PutRequest.SerializeToString)
    return lambda key: put(PutRequest(key=key.encode(), value=b"x"), timeout=_TIMEOUT_S)


def _of_node(report: Connection) -> Counter[str]:
    report.send(True)
    return Counter(report.recv())


def _during(reports: Sequence[Connection], operation: Operation, keys: list[str]) -> tuple[list[Counter[str]], float]:
    """The calls in each of PROCESSES, and the seconds that have passed. The first of `reports` is the leader's."""
    before, own, began = [*map(_of_node, reports)], counter.counts(), time.monotonic()
    for key in keys:
        operation(key)
    own, seconds = counter.counts() - own, time.monotonic() - began
    leader, one, other = (_of_node(report) - first for report, first in zip(reports, before, strict=True))
    return [leader, one + other, own], seconds


def _measure(stack: ExitStack, is_secured: bool, times: int) -> dict[str, Calls]:
    listener = stack.enter_context(Listener(backlog=3))
    os.environ[counter.ADDRESS], Node.program = str(listener.address), counter.__name__
    cluster = stack.enter_context(RaftCluster(3, _SETTINGS, is_secured, {"shop": "secret"} if is_secured else None))
    by_pid = {(report := listener.accept()).recv(): report for _ in cluster.nodes}
    nodes = [cluster.leader(), *cluster.followers()]
    reports = [by_pid[node.pid] for node in nodes]
    if is_secured:
        with cluster.client(_TIMEOUT_S) as root:
            root.set_quota("key/", "1 GiB")
    counter.start()
    client = cluster.client(_TIMEOUT_S, "shop" if is_secured else "root")
    of_etcd = {} if is_secured else {"etcd's put at the leader": nodes[0], "etcd's put at a follower": nodes[1]}
    operations = _of_library(client) | {row: _etcd_put(stack, node) for row, node in of_etcd.items()}
    for operation in operations.values():
        operation("key/first")
    idle, idle_s = _during(reports, lambda _: time.sleep(times * _IDLE_S_PER_OPERATION), [""])

    def calls_for_one(operation: Operation, keys: list[str]) -> Calls:
        found, seconds = _during(reports, operation, keys)
        return {
            process: {name: max(count - rest[name] * seconds / idle_s, 0) / times for name, count in calls.items()}
            for process, calls, rest in zip(PROCESSES, found, idle, strict=True)
        }

    rows = {}
    for row, operation in operations.items():
        rows[row] = calls_for_one(operation, [f"key/{row}/{number}" for number in range(times)])
        if row in of_etcd:
            rows[row]["client"].clear()  # that client is not raftkv's
    backlog = client.queue("backlog")
    for _ in range(times):
        backlog.put("x")
    rows["a worker's job"] = calls_for_one(lambda _: _work_off(backlog, times), [""])
    return rows


if __name__ == "__main__":
    with ExitStack() as resources:
        print(json.dumps(_measure(resources, sys.argv[1] == "secured", int(sys.argv[2]))))
