"""The time of calls for many keys, beside a replicated Redis or three members of etcd. There is no TLS.

One blocking client makes each call. After each turn, the benchmark checks the result, or the keys in the store.
"""

import json
import logging
import os
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import cached_property, partial
from itertools import batched, islice
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final, Literal, NamedTuple, Protocol

import grpc

from benchmarks.clusters import Etcd, Raftkv
from benchmarks.everyday.calls import redis_server
from benchmarks.everyday.load import median_run, ratio
from benchmarks.everyday.processes import WAIT_MS
from benchmarks.machine import cpu_seconds
from benchmarks.programs import INSTALL, find_etcd
from raftkv import Client, Delete, Put
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.tools.shell.commands.exports import export_keys, import_keys
from raftkv.wire.etcd import rpc_pb2 as rpc

type Items = Mapping[bytes, bytes]

_PREFIX: Final = b"bulk/"
_TXN_KEYS: Final = 100
"""The keys of each transaction that fills raftkv or etcd."""
_REDIS_KEYS: Final = 1000
"""The keys of each of Redis' commands."""


class System(Protocol):
    """Each row is a further method, which takes the keys and returns the call to measure."""

    name: str
    pids: Sequence[int]

    def fill(self, items: Items) -> None: ...

    def stored(self) -> Items: ...

    def clear(self) -> None: ...


class Row(NamedTuple):
    method: str
    keys: int
    other: str
    kind: Literal["write", "delete", "read"]
    """The call of a read returns a function that gives the keys that it has read."""


ROWS: Final = {
    "View.update": Row("update", 1000, "redis", "write"),
    "set_many": Row("set_many", 10_000, "redis", "write"),
    "IMPORT": Row("import_lines", 100_000, "redis", "write"),
    "delete_prefix": Row("delete_prefix", 100_000, "redis", "delete"),
    "EXPORT": Row("export_lines", 100_000, "redis", "read"),
    "scan": Row("scan", 10_000, "redis", "read"),
    "a mirror's start": Row("mirror", 20_000, "etcd", "read"),
    "a watch's events": Row("watch", 20_000, "etcd", "read"),
}

type Write = Callable[[], object]
type Read = Callable[[], Callable[[], Items]]


def _texts(items: Items) -> dict[str, str]:
    """The keys as a view with the JSON codec has them."""
    return {key.removeprefix(_PREFIX).decode(): json.loads(value) for key, value in items.items()}


def _write_lines(path: Path, items: Items) -> None:
    path.write_text("".join(json.dumps({"key": k.decode(), "value": v.decode()}) + "\n" for k, v in items.items()))


def _read_lines(path: Path) -> Iterator[tuple[bytes, bytes]]:
    with path.open() as file:
        for fields in map(json.loads, file):
            yield fields["key"].encode(), fields["value"].encode()


class _Raftkv:
    name = "raftkv"

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        cluster = stack.enter_context(Raftkv(directory / "raftkv"))
        self.pids = cluster.pids()
        self._client = stack.enter_context(Client(cluster.addresses, timeout=WAIT_MS / 1000))
        self._file = directory / "raftkv.jsonl"
        self._first_revision = 0

    def fill(self, items: Items) -> None:
        batches = batched(items.items(), _TXN_KEYS)
        outcomes = [self._client.transaction(then=[Put(*item) for item in batch]) for batch in batches]
        self._first_revision = outcomes[0].revision

    def stored(self) -> Items:
        return {entry.key: entry.value for entry in self._client.scan(_PREFIX)}

    def clear(self) -> None:
        self._client.transaction(then=Delete(prefix=_PREFIX))

    def update(self, items: Items) -> Write:
        return partial(self._client.view(_PREFIX).update, _texts(items))

    def set_many(self, items: Items) -> Write:
        return partial(self._client.set_many, items)

    def import_lines(self, items: Items) -> Write:
        _write_lines(self._file, items)
        return partial(import_keys, self._client, os.fsencode(self._file))

    def delete_prefix(self, _: Items) -> Write:
        return partial(self._client.delete_prefix, _PREFIX)

    def export_lines(self, _: Items) -> Read:
        def export() -> Callable[[], Items]:
            with self._file.open("wb") as file:
                file.writelines(lines + b"\n" for lines in export_keys(self._client, _PREFIX))
            return lambda: dict(_read_lines(self._file))

        return export

    def scan(self, _: Items) -> Read:
        return lambda: partial(dict, self.stored())

    def mirror(self, _: Items) -> Read:
        def begin() -> Callable[[], Items]:
            with self._client.mirror(_PREFIX) as mirror:
                return lambda: dict(mirror.items())

        return begin

    def watch(self, items: Items) -> Read:
        def follow() -> Callable[[], Items]:
            with self._client.watch(prefix=_PREFIX, revision=self._first_revision) as watch:
                return partial(dict, [(event.key, event.value) for event in islice(watch, len(items))])

        return follow


class _Redis:
    """A primary that syncs each write. A call that writes ends with WAIT for one of two replicas, which sync too."""

    name = "Redis"

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        from redis import Redis

        def start(*options: object) -> tuple[int, Any]:
            port = stack.enter_context(redis_server(directory, *options))
            return port, stack.enter_context(Redis("127.0.0.1", port, socket_timeout=2 * WAIT_MS / 1000))

        port, self._redis = start("--repl-diskless-sync-delay", 0)
        replicas = [start("--replicaof", "127.0.0.1", port)[1] for _ in range(2)]
        self.pids = [each.info("server")["process_id"] for each in (self._redis, *replicas)]
        self._redis.set("connected", "")
        if self._redis.wait(2, WAIT_MS) != 2:
            raise RuntimeError("the replicas of Redis have not connected")
        self._file = directory / "redis.jsonl"

    def _set_all(self, items: Iterator[tuple[Any, Any]]) -> None:
        for batch in batched(items, _REDIS_KEYS):
            pipeline = self._redis.pipeline(transaction=False)
            for key, value in batch:
                pipeline.set(key, value)
            pipeline.execute()
        self._redis.wait(1, WAIT_MS)

    def _pages(self) -> Iterator[list[bytes]]:
        cursor = None
        while cursor != 0:
            cursor, keys = self._redis.scan(cursor or 0, _PREFIX + b"*", _REDIS_KEYS)
            if keys:
                yield keys

    def fill(self, items: Items) -> None:
        for batch in batched(items.items(), _REDIS_KEYS):
            self._redis.mset(dict(batch))
        self._redis.wait(1, WAIT_MS)

    def stored(self) -> Items:
        return {key: value for keys in self._pages() for key, value in zip(keys, self._redis.mget(keys), strict=True)}

    def clear(self) -> None:
        for keys in self._pages():
            self._redis.unlink(*keys)
        self._redis.wait(1, WAIT_MS)

    def update(self, items: Items) -> Write:
        texts = _texts(items)
        return lambda: self.fill({_PREFIX + key.encode(): json.dumps(text).encode() for key, text in texts.items()})

    def set_many(self, items: Items) -> Write:
        return partial(self.fill, items)

    def import_lines(self, items: Items) -> Write:
        _write_lines(self._file, items)
        return lambda: self._set_all(_read_lines(self._file))

    def delete_prefix(self, _: Items) -> Write:
        return self.clear

    def export_lines(self, _: Items) -> Read:
        def export() -> Callable[[], Items]:
            with self._file.open("wb") as file:
                for keys in self._pages():
                    file.writelines(b"%b %b\n" % item for item in zip(keys, self._redis.mget(keys), strict=True))
            return lambda: dict(line.split() for line in self._file.read_bytes().splitlines())

        return export

    def scan(self, _: Items) -> Read:
        return lambda: partial(dict, self.stored())


class _Etcd:
    """Called through grpcio, at the leader."""

    name = "etcd"

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        if not (program := find_etcd()):
            raise RuntimeError(f"etcd is missing: {INSTALL}")
        cluster = stack.enter_context(Etcd(directory / "etcd", program))
        self.pids = cluster.pids()
        options = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
        self._channel = stack.enter_context(grpc.insecure_channel(cluster.addresses[cluster.leader()], options))
        self._range = dict(zip(("key", "range_end"), prefix_range(_PREFIX), strict=True))
        self._first_revision = 0

    def _call(self, method: str, request: Any) -> bytes:
        return self._channel.unary_unary(f"/etcdserverpb.KV/{method}")(request.SerializeToString())

    def fill(self, items: Items) -> None:
        batches = batched(items.items(), _TXN_KEYS)
        puts = ([{"request_put": {"key": key, "value": value}} for key, value in batch] for batch in batches)
        responses = [self._call("Txn", rpc.TxnRequest(success=each)) for each in puts]
        self._first_revision = rpc.TxnResponse.FromString(responses[0]).header.revision

    def stored(self) -> Items:
        response = rpc.RangeResponse.FromString(self._call("Range", rpc.RangeRequest(**self._range)))
        return {each.key: each.value for each in response.kvs}

    def clear(self) -> None:
        self._call("DeleteRange", rpc.DeleteRangeRequest(**self._range))

    def mirror(self, _: Items) -> Read:
        return lambda: partial(dict, self.stored())

    def watch(self, items: Items) -> Read:
        def follow() -> Callable[[], Items]:
            requests = SimpleQueue[bytes | None]()
            create = rpc.WatchCreateRequest(start_revision=self._first_revision, **self._range)
            requests.put(rpc.WatchRequest(create_request=create).SerializeToString())
            responses = self._channel.stream_stream("/etcdserverpb.Watch/Watch")(iter(requests.get, None))
            events = (event for data in responses for event in rpc.WatchResponse.FromString(data).events)
            received = [(event.kv.key, event.kv.value) for event in islice(events, len(items))]
            requests.put(None)
            responses.cancel()
            return partial(dict, received)

        return follow


class _Systems:
    """Starts each system when the first row needs it."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.raftkv = _Raftkv(stack, self._directory)

    @cached_property
    def redis(self) -> _Redis:
        return _Redis(self._stack, self._directory)

    @cached_property
    def etcd(self) -> _Etcd:
        return _Etcd(self._stack, self._directory)


class Timing(NamedTuple):
    seconds: float
    client_cpu_s: float
    servers_cpu_s: float
    is_right: bool

    def __str__(self) -> str:
        return f"{self.seconds * 1000:,.0f} ({self.client_cpu_s * 1000:,.0f} + {self.servers_cpu_s * 1000:,.0f})"


def _measure(system: System, row: Row, items: Items) -> Timing:
    if row.kind == "delete":
        system.fill(items)
    call = getattr(system, row.method)(items)
    servers_before = sum(map(cpu_seconds, system.pids))
    client_before = time.process_time()
    began = time.perf_counter()
    result = call()
    seconds = time.perf_counter() - began
    client = time.process_time() - client_before
    servers = sum(map(cpu_seconds, system.pids)) - servers_before
    found = result() if row.kind == "read" else system.stored()
    if row.kind == "write":
        system.clear()
    return Timing(seconds, client, servers, found == ({} if row.kind == "delete" else items))


def _runs(systems: Sequence[System], row: Row, count: int, runs: int) -> list[list[Timing]]:
    """For each run, the timings of the systems. They take turns in going first."""
    items = {_PREFIX + b"%08d" % number: b'"%098d"' % number for number in range(count)}
    if row.kind == "read":
        for system in systems:
            system.fill(items)
    found = []
    for run in range(runs):
        timings = {each: _measure(each, row, items) for each in (reversed(systems) if run % 2 else systems)}
        found.append([timings[each] for each in systems])
    for system in systems:
        system.clear()
    return found


def compare(is_chosen: Callable[[str], bool], scale: float, runs: int) -> int:
    """Print the table. Returns the number of calls with a wrong result."""
    logging.getLogger("raftkv").addHandler(logging.NullHandler())  # `delete_prefix` logs a warning
    wrong = 0
    print("\n| ms (CPU time of the client + the servers) | raftkv | beside it | ratio of times | of CPU times |")
    print("|---|---:|---:|---:|---:|")
    with ExitStack() as stack:
        systems = _Systems(stack)
        for name in filter(is_chosen, ROWS):
            row = ROWS[name]
            other = getattr(systems, row.other)
            count = max(round(row.keys * scale), 1)
            found = _runs([systems.raftkv, other], row, count, runs)
            wrong += sum(not timing.is_right for run in found for timing in run)
            ours, theirs = median_run(found, lambda run: ratio(run[0].seconds, run[1].seconds))
            cpu = ratio(ours.client_cpu_s + ours.servers_cpu_s, theirs.client_cpu_s + theirs.servers_cpu_s)
            ratios = f"**{ratio(ours.seconds, theirs.seconds):.1f}x** | {cpu:.1f}x"
            print(f"| {name}, {count:,} keys | {ours} | {other.name} {theirs} | {ratios} |", flush=True)
    return wrong
