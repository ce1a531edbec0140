"""Reads of a whole large state: BACKUP beside the speed of the disk, etcd's snapshot and hash, a watch of the whole
history, and the members' comparison of their states.

    python -m benchmarks.sizes.backup [--megabytes 1500] [--value-bytes 100000] [--only WORK ...]
"""

import argparse
import os
import re
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from itertools import pairwise
from multiprocessing import get_context
from pathlib import Path
from typing import Final

import grpc

from benchmarks.sizes.harness import fill, observed, three_nodes
from raftkv import Client
from raftkv.tools.local.process import wait_until
from raftkv.wire.etcd import rpc_pb2 as rpc

_PIECE_BYTES: Final = 1 << 20
_CHANNEL: Final = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]


def disk_seconds(path: Path, size: int) -> float:
    """How long it takes to write and sync a file of this size."""
    piece, began = os.urandom(_PIECE_BYTES), time.monotonic()
    with path.open("wb") as file:
        for _ in range(size // _PIECE_BYTES):
            file.write(piece)
        file.flush()
        os.fsync(file.fileno())
    seconds = time.monotonic() - began
    path.unlink()
    return seconds


def back_up(address: str, directory: Path) -> str:
    times = [time.monotonic()]

    def note(done: int, size: int) -> None:
        if size:
            times.append(time.monotonic())

    with Client([address], timeout=60.0) as client:
        size = client.backup(directory / "backup", note, note).size
    times.append(time.monotonic())
    silence = max(later - earlier for earlier, later in pairwise(times))
    return f"{size / 1e6:.0f} MB in {times[-1] - times[0]:.1f} s, at most {silence:.1f} s without progress"


def save_for_etcd(address: str, _: Path) -> str:
    with grpc.insecure_channel(address, _CHANNEL) as channel:
        call = channel.unary_stream("/etcdserverpb.Maintenance/Snapshot", None, rpc.SnapshotResponse.FromString)
        return f"{sum(len(each.blob) for each in call(b'')) / 1e6:.0f} MB"


def hash_keys(address: str, _: Path) -> str:
    with grpc.insecure_channel(address, _CHANNEL) as channel:
        call = channel.unary_unary("/etcdserverpb.Maintenance/HashKV", None, rpc.HashKVResponse.FromString)
        return f"up to revision {call(b'').hash_revision}"


def watch_history(address: str, _: Path) -> str:
    with grpc.insecure_channel(address, _CHANNEL) as channel:
        status = channel.unary_unary("/etcdserverpb.Maintenance/Status", None, rpc.StatusResponse.FromString)
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch", None, rpc.WatchResponse.FromString)
        last, first, events = status(b"").header.revision, 1, 0
        while True:
            request = rpc.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=first, prev_kv=True)
            for response in watch(iter([rpc.WatchRequest(create_request=request).SerializeToString()])):
                events += len(response.events)
                if response.canceled:
                    first = response.compact_revision
                    break
                if response.events and response.events[-1].kv.mod_revision >= last:
                    return f"{events} events"


def await_comparison(address: str, _: Path) -> str:
    def agreed_index() -> int:
        time.sleep(0.2)
        with closing(HTTPConnection(address)) as connection:
            connection.request("GET", "/metrics")
            return int(re.findall(rb"\nraftkv_state_agreed_index (\d+)", connection.getresponse().read())[0])

    before = agreed_index()
    wait_until(lambda: agreed_index() > before, "the members agree", 600.0)
    return "the members agree"


_WORK: Final[dict[str, Callable[[str, Path], str]]] = {
    "BACKUP": back_up,
    "Snapshot": save_for_etcd,
    "HashKV": hash_keys,
    "Watch": watch_history,
    "comparison": await_comparison,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1500)
    parser.add_argument("--value-bytes", type=int, default=100_000)
    parser.add_argument("--only", nargs="+", choices=_WORK, default=[*_WORK], metavar="WORK", help=", ".join(_WORK))
    given = parser.parse_args()
    size, elections = given.megabytes * 10**6, 0
    with three_nodes() as cluster, ProcessPoolExecutor(1, get_context("spawn")) as process:
        fill(cluster, b"large/", size // given.value_bytes, given.value_bytes)
        process.submit(disk_seconds, cluster.directory / "plain", 0).result()  # starts the process
        for name in given.only:
            if name == "comparison":
                with cluster.client() as client:
                    client.transfer_leadership()  # the members compare their states after each change of the leader
            with observed(cluster) as seen:
                result = process.submit(_WORK[name], cluster.leader().address, cluster.directory).result()
            print(f"{name}, {result}: {seen}", flush=True)
            elections += seen.elections
        print(f"the disk writes {given.megabytes} MB in {disk_seconds(cluster.directory / 'plain', size):.1f} s")
    return int(elections > 0)


if __name__ == "__main__":
    raise SystemExit(main())
