"""Measures reads that a quorum confirms (LEASES = off) beside reads under the leader's lease, and beside etcd.

rates: blocking calls of one process and of many. disk: the latency of `get` beside four writers, with 10 ms added to
each sync. etcd: `get` through etcd's API with its Go client. link: latencies with 20 ms between the members.
The clusters take turns, and each row shows the round whose ratio is the median. Exit status 1: something failed.
"""

import argparse
import multiprocessing
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from multiprocessing.pool import Pool
from pathlib import Path
from queue import SimpleQueue
from statistics import median
from typing import Final

import grpc

from benchmarks import machine, programs
from benchmarks.clusters import MEMBERS, Cluster, Etcd, Raftkv, raftkv_label
from benchmarks.command import chosen_packages, run_command
from benchmarks.distance.cluster import DistantCluster, raftkv_etcd
from benchmarks.everyday.disks import delayed_syncs, latencies_of
from benchmarks.everyday.load import VALUE, median_run
from benchmarks.rounds import run_round
from benchmarks.work import COMPARED
from raftkv import Client, Error
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.nemesis.proxy import ProxiedNetwork

_PARTS: Final = "rates", "disk", "etcd", "link"
_READS: Final = "get", "get_many", "range", "renewal", "get at a follower"
_LEASES: Final = "off", "on"
_KEYS: Final = [f"hot/{number}" for number in range(10)]
_SYNC_MS, _ROUND_TRIP_MS = 10, 20
_BESIDE_WRITES: Final = 4
"""The number of writers, and of readers, in the part `disk`."""


@contextmanager
def _connected(name: str, addresses: Sequence[str]) -> Iterator[Callable[[], object]]:
    """Yield a function that makes one call. `addresses` begins with the leader's."""
    if name not in ("renewal", "get at a follower"):
        with Client(addresses) as client:
            yield {
                "get": partial(client.get, _KEYS[0]),
                "get_many": partial(client.get_many, _KEYS),
                "range": partial(client.range, prefix="hot/"),
                "set": partial(client.set, "written", VALUE),
            }[name]
        return
    with grpc.insecure_channel(addresses[name != "renewal"], [("grpc.enable_http_proxy", 0)]) as channel:
        if name != "renewal":
            request = rpc.RangeRequest(key=_KEYS[0].encode()).SerializeToString()
            yield partial(channel.unary_unary("/etcdserverpb.KV/Range"), request)
            return
        granted = channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")(
            rpc.LeaseGrantRequest(TTL=600).SerializeToString()
        )
        renewal = rpc.LeaseKeepAliveRequest(ID=rpc.LeaseGrantResponse.FromString(granted).ID).SerializeToString()
        requests = SimpleQueue[bytes | None]()
        responses = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")(iter(requests.get, None))
        yield lambda: (requests.put(renewal), next(responses))
        requests.put(None)


def _turn(addresses: Sequence[str], start: float, seconds: float, longest_pause: float, name: str) -> list[float]:
    """The work of one process. Returns its latencies in milliseconds."""
    try:
        with _connected(name, addresses) as call:
            call()
            time.sleep(max(start - time.time(), 0.0))
            return latencies_of(call, seconds, 0.0 if name == "set" else longest_pause)
    except (Error, grpc.RpcError) as error:
        raise RuntimeError(f"a {name} has failed: {' '.join(str(error).split())}") from None


@dataclass
class _Bench:
    options: argparse.Namespace
    package: Path
    directory: Path
    pool: Pool

    def rates(self, stack: ExitStack) -> None:
        clusters = self._start_both(stack)
        _head("a second", "lease")
        for name in filter(self._is_chosen, _READS):
            for processes in 1, self.options.processes:
                title = f"{name}, {processes} process{'es' * (processes > 1)}"
                self._compare(title, clusters, partial(self._rate, [name] * processes), ",.0f")

    def disk(self, stack: ExitStack) -> None:
        with delayed_syncs(self.directory, _SYNC_MS):
            clusters = self._start_both(stack)
        _head(f"median ms beside writes, {_SYNC_MS} ms added to each sync", "lease")
        for name in filter(self._is_chosen, _READS[:2]):
            self._compare(name, clusters, partial(self._latency, [name, "set"] * _BESIDE_WRITES, 0.02), ".2f")

    def etcd(self, stack: ExitStack) -> None:
        program = programs.find_etcd()
        if not (program and programs.has_go_client()):
            raise RuntimeError(f"the part `etcd` needs etcd and its Go client: {programs.INSTALL}")
        generator, work = programs.build_generator(), next(work for work in COMPARED if work.name == "get")

        def rate(cluster: Cluster) -> float:
            done = run_round(cluster, work, self.options.seconds, generator)
            return done.operations / done.seconds

        clusters = (
            Raftkv(self.directory / "off", self.package, {"LEASES": "off"}),
            Etcd(self.directory / "etcd", program),
        )
        _head("a second, through etcd's API", f"etcd {programs.etcd_version(program)}")
        self._compare(work.title, [*map(stack.enter_context, clusters)], rate, ",.0f")

    def link(self, stack: ExitStack) -> None:
        clusters = []
        for leases in _LEASES:
            network = stack.enter_context(closing(ProxiedNetwork(MEMBERS)))
            program = ["env", f"RAFTKV_LEASES={leases}", *raftkv_etcd(self.package)]
            clusters.append(cluster := DistantCluster(self.directory / leases, program, network))
            _fill(stack.enter_context(cluster))
            cluster.set_round_trip(_ROUND_TRIP_MS / 1000)
        _head(f"median ms, {_ROUND_TRIP_MS} ms between the members", "lease")
        for name in filter(self._is_chosen, _READS):
            self._compare(name, clusters, partial(self._latency, [name], 0.0), ".2f")

    def _is_chosen(self, name: str) -> bool:
        return name in self.options.rows

    def _start_both(self, stack: ExitStack) -> list[Cluster]:
        clusters = [Raftkv(self.directory / leases, self.package, {"LEASES": leases}) for leases in _LEASES]
        for cluster in clusters:
            _fill(stack.enter_context(cluster))
        return [*clusters]

    def _compare(self, title: str, clusters: Sequence[Cluster], measure: Callable[[Cluster], float], form: str) -> None:
        rounds = []
        for number in range(self.options.rounds):
            figures = {cluster: measure(cluster) for cluster in (clusters[::-1] if number % 2 else clusters)}
            rounds.append([figures[cluster] for cluster in clusters])
        ours, theirs = median_run(rounds, lambda both: both[0] / both[1])
        print(f"| {title} | {ours:{form}} | {theirs:{form}} | **{ours / theirs:.2f}** |", flush=True)

    def _run(self, names: Sequence[str], longest_pause: float, cluster: Cluster) -> list[list[float]]:
        """Let one process make each of these calls, all at the same time."""
        leader = cluster.leader()
        addresses = cluster.addresses[leader:] + cluster.addresses[:leader]
        start = time.time() + 0.02 * len(names)
        return self.pool.map(partial(_turn, addresses, start, self.options.seconds, longest_pause), names, 1)

    def _rate(self, names: Sequence[str], cluster: Cluster) -> float:
        return sum(len(each) / max(self.options.seconds, sum(each) / 1000) for each in self._run(names, 0.0, cluster))

    def _latency(self, names: Sequence[str], longest_pause: float, cluster: Cluster) -> float:
        """The median latency of the first kind of call."""
        found = zip(names, self._run(names, longest_pause, cluster), strict=True)
        return median(latency for name, latencies in found if name == names[0] for latency in latencies)


def _fill(cluster: Cluster) -> None:
    with Client(cluster.addresses) as client:
        for key in _KEYS:
            client.set(key, VALUE)


def _head(what: str, other: str) -> None:
    print(f"\n| {what} | quorum | {other} | ratio |\n|---|---:|---:|---:|")


def _measure(options: argparse.Namespace, package: Path) -> int:
    sys.path.insert(0, str(package))  # a spawned process takes this path before its first import
    processes = max(options.processes, 2 * _BESIDE_WRITES if "disk" in options.only else 1)
    with tempfile.TemporaryDirectory() as directory, multiprocessing.get_context("spawn").Pool(processes) as pool:
        print(f"{raftkv_label(package)}; {machine.description(Path(directory))}")
        bench = _Bench(options, package, Path(directory), pool)
        for part in options.only:
            with ExitStack() as stack:
                getattr(bench, part)(stack)
    return 0


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.reads", description=__doc__)
    add = parser.add_argument
    add("--only", nargs="+", choices=_PARTS, default=_PARTS, help="default: all parts")
    add("--rows", nargs="+", choices=_READS, default=_READS, help="default: all calls")
    add("--seconds", type=float, default=1.0, help="of each turn; default: %(default)s")
    add("--rounds", type=int, default=5, help="default: %(default)s")
    add("--processes", type=int, default=16, help="in the rows with many; default: %(default)s")
    add("--package", type=Path, metavar="DIRECTORY", help="measure the nodes and clients installed there")
    options = parser.parse_args(arguments)
    if min(options.seconds, options.rounds, options.processes) <= 0:
        parser.error("--seconds, --rounds and --processes must be more than 0")
    (package,) = chosen_packages(parser, options.package and [options.package])
    return run_command("reads", lambda: _measure(options, package))


if __name__ == "__main__":
    sys.exit(main())
