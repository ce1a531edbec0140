"""What TLS costs: two clusters of three members, one with TLS for clients and members, take turns under the same load.

python -m benchmarks.tls [--seconds S]

Prints a table in Markdown: calls per second, and the median latency of single calls, each as the median of all rounds.
"""

import argparse
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import grpc

from raftkv import Client
from raftkv.tools.local.certificates import make_certificate, tls_settings
from raftkv.wire.raft_pb2 import ServeClientRequest
from raftkv.wire.raft_pb2_grpc import RaftNodeStub
from tests.support.standalone import StandaloneCluster

_ROUNDS: Final = 15
_IN_FLIGHT: Final = 200
_VALUE: Final = "x" * 100
type Work = Callable[[], int]
"""Makes some calls, and returns how many."""


class Speed(NamedTuple):
    rate: float
    """Calls per second."""
    latency_ms: float


def works(client: Client, channel: grpc.Channel) -> dict[str, Work]:
    serve = RaftNodeStub(channel).ServeClient

    def write_many() -> int:
        for future in [client.set_async(f"k{i}", _VALUE) for i in range(_IN_FLIGHT)]:
            future.result()
        return _IN_FLIGHT

    def read_many() -> int:
        for future in [client.get_async(f"k{i}") for i in range(_IN_FLIGHT)]:
            future.result()
        return _IN_FLIGHT

    def call_many() -> int:
        for call in [serve.future(ServeClientRequest(request=f"GET k{i}"), timeout=5.0) for i in range(_IN_FLIGHT)]:
            call.result()
        return _IN_FLIGHT

    def ask(request: str) -> None:
        serve(ServeClientRequest(request=request), timeout=5.0)

    return {
        f"library, {_IN_FLIGHT} writes in flight": write_many,
        f"library, {_IN_FLIGHT} reads in flight": read_many,
        "library, one write after the other": lambda: one(client.set, "k1", _VALUE),
        "library, one read after the other": lambda: one(client.get, "k1"),
        f"grpcio, {_IN_FLIGHT} reads in flight": call_many,
        "grpcio, one write after the other": lambda: one(ask, f"SET k1 {_VALUE}"),
        "grpcio, one read after the other": lambda: one(ask, "GET k1"),
    }


def connect(cluster: StandaloneCluster) -> None:
    with cluster.client() as client:
        client.get("k1")


def one(call: Callable[..., object], *arguments: object) -> int:
    call(*arguments)
    return 1


def measure(work: Work, seconds: float) -> tuple[float, float]:
    """Calls per second, and the median time of `work` in milliseconds."""
    times, calls, began = [], 0, time.perf_counter()
    while (now := time.perf_counter()) - began < seconds:
        calls += work()
        times.append(time.perf_counter() - now)
    return calls / (time.perf_counter() - began), 1000 * statistics.median(times)


def compare(rivals: dict[str, Work], seconds: float) -> dict[str, Speed]:
    """Let them take turns, and return the medians of their rounds."""
    found = defaultdict(list)
    for number in range(_ROUNDS):
        for kind in sorted(rivals, reverse=bool(number % 2)):
            found[kind].append(measure(rivals[kind], seconds))
    return {kind: Speed(*map(statistics.median, zip(*rounds, strict=True))) for kind, rounds in found.items()}


def rows(clusters: dict[str, dict[str, Work]], seconds: float) -> Iterator[str]:
    yield "| calls | per second without TLS | with TLS | latency without TLS | with TLS |"
    yield "|---|---:|---:|---:|---:|"
    for name in clusters["plain"]:
        found = compare({kind: clusters[kind][name] for kind in clusters}, seconds)
        rates = [found[kind].rate for kind in ("plain", "tls")]
        latencies = [found[kind].latency_ms for kind in ("plain", "tls")]
        is_single = str(_IN_FLIGHT) not in name
        times = [f"{latency:.2f} ms" if is_single else "" for latency in latencies]
        yield f"| {name} | {rates[0]:,.0f} | {rates[1]:,.0f} | {times[0]} | {times[1]} |"


def main() -> None:
    parser = argparse.ArgumentParser(description="What TLS costs.")
    parser.add_argument("--seconds", type=float, default=0.2, help="the length of a round")
    seconds = parser.parse_args().seconds
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        cert = make_certificate(Path(directory))
        measured = {}
        for kind, settings in {"plain": {}, "tls": tls_settings(cert)}.items():
            cluster = stack.enter_context(StandaloneCluster(Path(directory, kind), settings=settings))
            cluster.ca = cert if settings else None
            cluster.start()
            client = stack.enter_context(cluster.client())
            address, credentials = cluster.leader().address, grpc.ssl_channel_credentials(cert.read_bytes())
            channel = grpc.secure_channel(address, credentials) if settings else grpc.insecure_channel(address)
            measured[kind] = works(client, stack.enter_context(channel))
            measured[kind]["library, a new client for each read"] = partial(one, connect, cluster)
        for row in rows(measured, seconds):
            print(row, flush=True)


if __name__ == "__main__":
    main()
