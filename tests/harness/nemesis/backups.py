"""Takes backups at random members during a run, as a nightly `etcdctl snapshot save` does.

A backup may fail. If it succeeds, it must be a valid database, with every key that the same process has shown before,
and with the first key, which all members had before the faults began. A serializable read must have that key too.
"""

import hashlib
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

import grpc

from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue
from tests.harness.etcd.bolt_rules import check_database
from tests.harness.nemesis.etcd_clients import behind
from tests.support.processes import Cluster, Node, wait_until

PREFIX: Final = b"backed-up/"
"""Each of these keys is written once, and never deleted."""
FIRST: Final = PREFIX + b"first"
_WRITES_PER_BACKUP: Final = 10
_PAUSE_SECONDS: Final = 0.05
_REST_RATIO: Final = 4
"""A backup keeps its member and this process busy, so the next one waits this many times as long."""


def missing_in(file: bytes, shown: Sequence[KeyValue]) -> str:
    """What is wrong with a snapshot of a process that has shown these keys; empty if nothing is."""
    if hashlib.sha256(file[:-32]).digest() != file[-32:]:
        return "its hash is wrong"
    try:
        _, changes = check_database(file[:-32])[b"key"]
    except AssertionError as error:
        return f"it breaks a rule of bbolt: {error}"
    values = {change.key: change.value for change in (KeyValue.FromString(value) for _, value in changes)}
    missing = [each.key for each in shown if values.get(each.key) != each.value]
    missing += [] if FIRST in values else [FIRST]
    return f"it lacks {len(missing)} keys, such as {missing[0]!r}" if missing else ""


class Backups:
    """From `start` to `stop`."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.trouble: list[BaseException] = []
        self._cluster = cluster
        self._rng = rng
        self._wrong: list[str] = []
        self._taken = self._failed = 0
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="backups")

    def start(self) -> None:
        with self._cluster.client(timeout=60.0) as client:
            client.set(FIRST, "v")
        self._cluster.wait_caught_up(60.0)
        self._thread.start()
        wait_until(lambda: self._taken or self._wrong or self.trouble, "the first backup", 60)

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()

    def examine(self) -> Iterator[tuple[str, list[str], str]]:
        """For `FinalChecks`."""
        wrong = [*self._wrong, *map(repr, self.trouble)]
        yield "each backup has all that its member had shown", wrong[:5], f"{self._taken} taken, {self._failed} failed"

    def _run(self) -> None:
        try:
            while not self._stopping.is_set():
                for _ in range(_WRITES_PER_BACKUP):
                    put = rpc.PutRequest(key=PREFIX + self._rng.randbytes(8).hex().encode(), value=bytes(200))
                    if not self._stopping.wait(_PAUSE_SECONDS) and not self._call(self._any_node(), "KV/Put", put):
                        break
                self._back_up(self._any_node())
        except BaseException as error:
            self.trouble.append(error)

    def _any_node(self) -> Node:
        return self._rng.choice(self._cluster.nodes)

    def _back_up(self, node: Node) -> None:
        process, shown = node.process, []
        request = rpc.RangeRequest(key=PREFIX, range_end=behind(PREFIX), serializable=True)
        for response in self._call(node, "KV/Range", request):
            shown = [*rpc.RangeResponse.FromString(response).kvs]
            if FIRST not in [each.key for each in shown]:
                self._wrong.append(f"a serializable read at {node} lacks {FIRST!r}")
        began = time.monotonic()
        pieces = self._call(node, "Maintenance/Snapshot", rpc.SnapshotRequest(), seconds=10.0)
        if not pieces:
            self._failed += 1
            return
        self._taken += 1
        file = b"".join(rpc.SnapshotResponse.FromString(piece).blob for piece in pieces)
        if problem := missing_in(file, shown if node.process is process else []):
            self._wrong.append(f"a backup of {node}: {problem}")
        self._stopping.wait(_REST_RATIO * (time.monotonic() - began))

    def _call(self, node: Node, path: str, request: Any, seconds: float = 1.0) -> list[bytes]:
        """All responses; none if the call fails."""
        caller = self._cluster.caller(node.address)
        method: Callable[..., Iterator[bytes]] = caller.channel.unary_stream(f"/etcdserverpb.{path}")
        with suppress(grpc.RpcError):
            return [*method(request.SerializeToString(), timeout=seconds, metadata=caller.metadata)]
        return []
