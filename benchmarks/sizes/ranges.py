"""Measures how large reads disturb a cluster, and exits with 1 if one fails or causes an election.

    python -m benchmarks.sizes.ranges [--keys N] [--value-bytes N] [--readers N] [--transport T] [READ ...]

Each kind of read gets all keys from the leader: first once, then from many readers at once. The leader's memory is
capped at twice MAX_UNSENT_BYTES above what it has before. Needs the test dependencies.
"""

from __future__ import annotations

import argparse
import base64
import json
import multiprocessing
import re
import resource
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final
from urllib.request import urlopen

import grpc

from benchmarks.sizes.harness import fill, observed, three_nodes
from raftkv import Client, Error
from raftkv.config import NodeConfig
from raftkv.wire.etcd import rpc_pb2 as rpc

_PREFIX: Final = b"large/"
_ALL: Final[dict[str, Any]] = {"key": _PREFIX, "range_end": b"large0"}
_READ_ALL: Final = rpc.RequestOp(request_range=rpc.RangeRequest(**_ALL))
_PUT: Final = rpc.RequestOp(request_put=rpc.PutRequest(key=b"other"))
_TIMEOUT_S: Final = 180.0


def _call(method: str, request: Any) -> Callable[[str], None]:
    def read(address: str) -> None:
        options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
        with grpc.insecure_channel(address, options) as channel:
            for _ in channel.unary_stream(f"/etcdserverpb.KV/{method}")(request.SerializeToString(), _TIMEOUT_S):
                pass

    return read


def _json(address: str) -> None:
    body = json.dumps({name: base64.b64encode(key).decode() for name, key in _ALL.items()}).encode()
    with urlopen(f"http://{address}/v3/kv/range", body, _TIMEOUT_S) as response:
        while response.read(1 << 20):
            pass


def _keys(address: str) -> None:
    with Client([address], timeout=_TIMEOUT_S) as client:
        client.keys(_PREFIX)


def _library(address: str) -> None:
    with Client([address], timeout=_TIMEOUT_S) as client:
        client.range(prefix=_PREFIX)


READS: Final = {
    "range": _call("Range", rpc.RangeRequest(**_ALL)),
    "stream": _call("RangeStream", rpc.RangeRequest(**_ALL)),
    "sorted": _call("Range", rpc.RangeRequest(**_ALL, sort_target=rpc.RangeRequest.VALUE)),
    "txn": _call("Txn", rpc.TxnRequest(success=[_READ_ALL])),
    "txn-with-put": _call("Txn", rpc.TxnRequest(success=[_PUT, _READ_ALL])),
    "json": _json,
    "keys": _keys,
    "library": _library,
}


def _read_together(name: str, address: str, readers: int) -> Counter[str]:
    """Count the outcomes."""

    def read(_: int) -> str:
        try:
            READS[name](address)
        except grpc.RpcError as error:
            return "refused" if error.code() == grpc.StatusCode.RESOURCE_EXHAUSTED else f"failed ({error.details()})"
        except (Error, OSError) as error:
            return "refused" if getattr(error, "code", "") == "RESOURCE_EXHAUSTED" else f"failed ({error})"
        return "answered"

    with ThreadPoolExecutor(readers) as threads:
        return Counter(threads.map(read, range(readers)))


def _cap_memory(pid: int) -> None:
    found = re.search(r"^VmData:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    assert found is not None
    cap = int(found[1]) * 1024 + 2 * NodeConfig().max_unsent_bytes
    resource.prlimit(pid, resource.RLIMIT_DATA, (cap, resource.RLIM_INFINITY))


def main() -> int:
    parser = argparse.ArgumentParser(description="How do large reads disturb a cluster?")
    parser.add_argument("reads", nargs="*", metavar="READ", help=f"{', '.join(READS)}; default: range")
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--value-bytes", type=int, default=10_000)
    parser.add_argument("--readers", type=int, default=20)
    parser.add_argument("--transport", choices=("builtin", "grpcio"), default="builtin")
    arguments = parser.parse_args()
    if unknown := set(arguments.reads) - set(READS):
        parser.error(f"no such read: {', '.join(sorted(unknown))}")
    is_well = True
    process = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
    with process, three_nodes({"TRANSPORT": arguments.transport}) as cluster:
        fill(cluster, _PREFIX, arguments.keys, arguments.value_bytes)
        leader = cluster.leader()
        leader.call("/etcdserverpb.KV/Range", rpc.RangeRequest(**_ALL, limit=1), rpc.RangeResponse, _TIMEOUT_S)
        process.submit(int).result()  # it has started, and the leader has sorted its keys
        _cap_memory(leader.pid)
        for name in arguments.reads or ["range"]:
            for readers in sorted({1, arguments.readers}):
                with observed(cluster) as seen:
                    outcomes = process.submit(_read_together, name, cluster.leader().address, readers).result()
                counts = ", ".join(f"{count} {outcome}" for outcome, count in outcomes.items())
                print(f"{name}: {counts}; {seen}", flush=True)
                is_well = is_well and not seen.elections and set(outcomes) <= {"answered", "refused"}
    return 0 if is_well else 1


if __name__ == "__main__":
    raise SystemExit(main())
