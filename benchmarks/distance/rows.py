"""What is measured for each row. A measurement raises RuntimeError or grpc.RpcError if the cluster does not do it."""

import itertools
import json
import random
import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import grpc

from benchmarks.clusters import MEMBERS
from benchmarks.distance.cluster import DistantCluster
from raftkv.wire.etcd import rpc_pb2 as rpc

_LIMIT_S: Final = 30.0
_SMALL, _LARGE = 100, 65536
_REPEATS: Final = 3
_LOOK_S: Final = 0.02
_OPTIONS: Final = [
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 100),
]


class Bench:
    """Measures one running cluster, with a connection to each member."""

    def __init__(self, cluster: DistantCluster, round_trip: float, generator: Path | None) -> None:
        self._cluster, self._round_trip, self._generator = cluster, round_trip, generator
        self._channels = [grpc.insecure_channel(address, _OPTIONS) for address in cluster.addresses]
        self._keys = (b"k%d" % number for number in itertools.count())

    def close(self) -> None:
        for channel in self._channels:
            channel.close()

    def _begin(self, member: int, method: str, request: Any) -> grpc.Future:
        call = self._channels[member].unary_unary(f"/etcdserverpb.KV/{method}")
        return call.future(request.SerializeToString(), timeout=_LIMIT_S, wait_for_ready=True)

    def put(self, member: int, size: int = _SMALL, key: bytes = b"") -> grpc.Future:
        return self._begin(member, "Put", rpc.PutRequest(key=key or next(self._keys), value=b"v" * size))

    def get(self, member: int, key: bytes = b"k0", serializable: bool = False) -> grpc.Future:
        return self._begin(member, "Range", rpc.RangeRequest(key=key, serializable=serializable))

    def settle(self) -> list[int]:
        """Wait until each member has served a write. Returns the members, the leader first."""
        self._cluster.leader()
        self._until_written(*([member] for member in range(MEMBERS)), interval=0.2)
        return self._members()

    def _until_written(self, *groups: Sequence[int], interval: float) -> None:
        """Begin a put in each interval, since a member may lose one, until one has succeeded in each group."""
        deadline, written = time.monotonic() + _LIMIT_S, [threading.Event() for _ in groups]
        puts = []
        for turn in itertools.count():
            waiting = [(group, event) for group, event in zip(groups, written, strict=True) if not event.is_set()]
            if not waiting or time.monotonic() > deadline:
                break
            for group, event in waiting:
                puts.append(self.put(group[turn % len(group)]))
                puts[-1].add_done_callback(lambda put, event=event: put.code() is grpc.StatusCode.OK and event.set())
            waiting[0][1].wait(interval)
        for put in puts:
            put.cancel()
        if waiting:
            raise RuntimeError(f"no write within {_LIMIT_S:g} s")

    def latency(self, call: Callable[[Bench, int], grpc.Future], place: int) -> float:
        member, times = self._members()[place], []
        while len(times) < 11 or (sum(times) < 1.0 and len(times) < 200):
            began = time.monotonic()
            call(self, member).result()
            times.append(time.monotonic() - began)
        return statistics.median(times) * 1000

    def _members(self) -> list[int]:
        leader = self._cluster.leader()
        return [(leader + i) % MEMBERS for i in range(MEMBERS)]

    def steady_latency(self) -> float:
        """Puts arrive at random, whether or not the earlier ones get a response."""
        leader, rng, times, puts = self._cluster.leader(), random.Random(1), [], []
        for _ in range(200):
            began = time.monotonic()
            puts.append(self.put(leader))
            puts[-1].add_done_callback(lambda _, began=began: times.append(time.monotonic() - began))
            time.sleep(rng.expovariate(100))
        for put in puts:
            put.result()
        return statistics.median(times) * 1000

    def rate(self, size: int) -> float:
        # TCP needs some ten round trips to open its window for large values.
        warm_up = 0.5 + self._round_trip * (12 if size == _LARGE else 2)
        options = {"callers": 64, "value-bytes": size, "warm-up": warm_up, "seconds": 2 + 6 * self._round_trip}
        command = [self._generator, *(f"--{name}={value}" for name, value in options.items()), *self._cluster.addresses]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(done.stderr.strip().rpartition("\n")[2])
        told = json.loads(done.stdout.splitlines()[-1])
        return told["operations"] / told["seconds"]

    def failover(
        self, stop: Callable[[DistantCluster, int], None], undo: Callable[[DistantCluster, int], None]
    ) -> float:
        times = []
        for _ in range(_REPEATS):
            leader, *others = self.settle()
            began = time.monotonic()
            stop(self._cluster, leader)
            self._until_written(others, interval=_LOOK_S)
            times.append(time.monotonic() - began)
            undo(self._cluster, leader)
        self.settle()
        return statistics.median(times)

    def catch_up(self, includes_start: bool) -> float:
        return statistics.median(self._catch_up_once(includes_start) for _ in range(_REPEATS))

    def _catch_up_once(self, includes_start: bool) -> float:
        leader, follower, _ = self._members()
        self._cluster.kill_one(follower)
        for _ in range(8):  # all at once would outlast the members' timeout for a request, if a packet is lost
            for put in [self.put(leader, _LARGE) for _ in range(8)]:
                put.result()
        last = next(self._keys)
        self.put(leader, key=last).result()
        began = time.monotonic()
        self._channels[follower].close()  # its back-off would add up to 0.1 s
        self._cluster.launch(follower)
        self._cluster.wait_until_listening(follower)
        if not includes_start:
            began = time.monotonic()
        self._cluster.wait_until_listening(follower, for_clients=True)
        self._channels[follower] = grpc.insecure_channel(self._cluster.addresses[follower], _OPTIONS)
        while time.monotonic() < began + _LIMIT_S:
            with suppress(grpc.RpcError):
                if rpc.RangeResponse.FromString(self.get(follower, last, serializable=True).result()).kvs:
                    return time.monotonic() - began
            time.sleep(_LOOK_S)
        raise RuntimeError(f"not caught up within {_LIMIT_S:g} s")


@dataclass(frozen=True, slots=True)
class Row:
    title: str
    measure: Callable[[Bench], float]
    is_rate: bool = False
    """Then more is better, and it takes the load generator in Go."""


ROWS: Final = {
    "put": Row("put at the leader, ms", partial(Bench.latency, call=Bench.put, place=0)),
    "follower-put": Row("put at a follower, ms", partial(Bench.latency, call=Bench.put, place=1)),
    "get": Row("get at the leader, ms", partial(Bench.latency, call=Bench.get, place=0)),
    "follower-get": Row("get at a follower, ms", partial(Bench.latency, call=Bench.get, place=1)),
    "steady": Row("put at the leader, 100 a second, ms", Bench.steady_latency),
    "kill": Row(
        "next write after `kill -9` of the leader, s",
        partial(Bench.failover, stop=DistantCluster.kill_one, undo=DistantCluster.launch),
    ),
    "silence": Row(
        "next write after the leader falls silent, s",
        partial(Bench.failover, stop=DistantCluster.pause, undo=DistantCluster.resume),
    ),
    "catch-up": Row("a follower reconnects and gets 4 MB, s", partial(Bench.catch_up, includes_start=False)),
    "restart": Row("the same with the start of its process, s", partial(Bench.catch_up, includes_start=True)),
    "small": Row("puts of 100 B a second, 64 callers", partial(Bench.rate, size=_SMALL), is_rate=True),
    "large": Row("puts of 64 KB a second, 64 callers", partial(Bench.rate, size=_LARGE), is_rate=True),
}
"""In the order in which they are measured: rows that leave much data come last, since they slow a restart down."""
