"""Clients of etcd's API in a run, and what must hold for them.

* *Writers* transact on a few keys and read them, each call at any node. Their history is checked for linearizability
  together with that of all other clients.
* *Watchers* watch all that the writers write. They go on at another node when their stream ends, and now and then of
  their own accord. Each has to be told every change once, in order, without gaps.
* A *holder* keeps a lease with a key alive for a while, and begins another one. The key has to live at least the
  lease's time from the last request that got a response, and has to be gone soon after the faults.
"""

import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from queue import SimpleQueue
from typing import Any, Final

import grpc

from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import Event
from tests.harness.linearizability.etcd import observe
from tests.harness.linearizability.history import Kind, Recorder
from tests.harness.nemesis.application import KEYS, Application
from tests.support.plain_caller import open_channel

PREFIX: Final = f"{KEYS}etcd/".encode()
LEASED: Final = f"{KEYS}leased/".encode()
_KEYS_IN_USE: Final = 4
_KEYS_LAST: Final = 5.0
"""How long the same keys are used, seconds."""
_TIMEOUT_S: Final = 3.0
"""Seconds."""
_PACE: Final = 0.05
"""Seconds between a writer's calls."""
_TTL: Final = 3
SOON: Final = 20.0
"""Seconds in which leases end that are not kept alive. A new leader gives each its full time once more."""


def behind(prefix: bytes) -> bytes:
    """The end of the range of all keys with this prefix."""
    return prefix[:-1] + bytes([prefix[-1] + 1])


class Caller:
    """Calls any of the nodes."""

    def __init__(self, application: Application, rng: random.Random) -> None:
        options = [("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 500)]
        self._channels = [open_channel(address, options, *application.tls_files) for address in application.addresses]
        self._rng = rng

    def call(self, path: str, request: Any, response_type: Any) -> Any:
        """Raises grpc.RpcError."""
        method: Any = self._rng.choice(self._channels).unary_unary(f"/etcdserverpb.{path}")
        return response_type.FromString(method(request.SerializeToString(), timeout=_TIMEOUT_S))

    def stream(self, path: str, requests: Iterator[Any], response_type: Any, timeout: float | None = None) -> Any:
        """The responses of a stream; it can be cancelled."""
        method: Any = self._rng.choice(self._channels).stream_stream(
            f"/etcdserverpb.{path}", lambda message: message.SerializeToString(), response_type.FromString
        )
        return method(requests, timeout=timeout)

    def close(self) -> None:
        for channel in self._channels:
            channel.close()


@dataclass
class Write:
    """What a completed request has written, at which revision."""

    revision: int
    values: dict[bytes, bytes | None]


class Writer:
    def __init__(self, name: str, caller: Caller, rng: random.Random, recorder: Recorder) -> None:
        self.name = name
        self.writes: list[Write] = []
        self._caller = caller
        self._rng = rng
        self._recorder = recorder
        self._count = 0

    def work(self, elapsed: float) -> None:
        """Do one call."""
        prefix = PREFIX + b"%d/" % (elapsed / _KEYS_LAST)
        keys = [prefix + b"%d" % number for number in range(_KEYS_IN_USE)]
        everything = rpc.RangeRequest(key=prefix, range_end=behind(prefix))
        request: Any = everything if self._rng.random() < 0.3 else self._transaction(keys, everything)
        call = self._recorder.invoke(self.name, Kind.TRANSACTION, b"")
        try:
            if isinstance(request, rpc.RangeRequest):
                response = self._caller.call("KV/Range", request, rpc.RangeResponse)
            else:
                response = self._caller.call("KV/Txn", request, rpc.TxnResponse)
        except grpc.RpcError as error:
            if isinstance(request, rpc.TxnRequest) and error.code() is not grpc.StatusCode.INVALID_ARGUMENT:
                puts = [op.request_put for op in request.success if op.HasField("request_put")]
                call.perhaps_written(tuple((put.key, put.value) for put in puts))
            else:
                call.not_applied(error.code().name)
            return
        found, written = observe(request, response, keys)
        call.transacted(found, written)
        if written:
            self.writes.append(Write(response.header.revision, dict(written)))

    def _transaction(self, keys: Sequence[bytes], everything: rpc.RangeRequest) -> rpc.TxnRequest:
        """Write some keys if others have not changed much, and read all; or only read."""
        rng = self._rng
        self._count += 1
        value = f"{self.name}.{self._count}".encode()
        puts = [rpc.PutRequest(key=key, value=value) for key in rng.sample(keys, rng.choice([1, 2, 3]))]
        read = rpc.RequestOp(request_range=everything)
        version = rpc.Compare(key=rng.choice(keys), version=rng.choice([0, 3, 10]), target=rpc.Compare.VERSION)
        version.result = rng.choice([rpc.Compare.LESS, rpc.Compare.GREATER])
        writes = [rpc.RequestOp(request_put=put) for put in puts]
        return rpc.TxnRequest(compare=[version], success=rng.choice([[*writes, read], [read, *writes]]), failure=[read])


class Watcher:
    """Its thread lives as long as its streams do."""

    def __init__(self, name: str, caller: Caller, rng: random.Random, prefix: bytes) -> None:
        self.name = name
        self.trouble: list[str] = []
        self.events: list[tuple[int, bytes, bytes | None]] = []
        """(revision, key, value) in the order in which they came."""
        self.told_at: list[float] = []
        """When each of them came."""
        self.first = 0
        """The revision from which on it has to be told everything."""
        self._next = 0
        self._caller = caller
        self._rng = rng
        self._prefix = prefix
        self._responses: Any = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join(1.0)  # for the events that are on their way
        if self._responses is not None:
            self._responses.cancel()
        self._thread.join()

    def wait_for(self, revision: int, seconds: float) -> bool:
        """Whether it has been told of a change at this revision, or a later one, in time."""
        deadline = time.monotonic() + seconds
        while self._next <= revision and time.monotonic() < deadline:
            self._stopping.wait(0.05)
        return self._next > revision

    def _run(self) -> None:
        while not self._stopping.is_set():
            requests: SimpleQueue[Any] = SimpleQueue()
            create = rpc.WatchCreateRequest(key=self._prefix, range_end=behind(self._prefix), start_revision=self._next)
            requests.put(rpc.WatchRequest(create_request=create))
            # A stream that ends by its timeout is one that the client leaves of its own accord.
            stays = self._rng.choice([1.0, 3.0, 10.0])
            try:
                self._responses = self._caller.stream("Watch/Watch", iter(requests.get, None), rpc.WatchResponse, stays)
                for response in self._responses:
                    self._take(response)
                    if self._stopping.is_set():
                        break
            except grpc.RpcError:
                self._stopping.wait(0.05)
            finally:
                requests.put(None)

    def _take(self, response: rpc.WatchResponse) -> None:
        if response.created and not self._next:
            self.first = self._next = response.header.revision + 1
        if response.canceled:
            self.trouble.append(f"{self.name}'s watch from {self._next} was ended: {response}")
            self._next = max(self._next, response.compact_revision)
        for event in response.events:
            if event.kv.mod_revision < self._next:
                self.trouble.append(
                    f"{self.name} was told {event.kv.mod_revision} again, or late, after {self._next - 1}"
                )
            value = None if event.type == Event.DELETE else event.kv.value
            self.events.append((event.kv.mod_revision, event.kv.key, value))
            self.told_at.append(time.monotonic())
        if response.events:
            self._next = response.events[-1].kv.mod_revision + 1


@dataclass
class Lease:
    id: int
    key: bytes
    asked_at: float
    """When the last request was made that got a response."""


class Holder:
    def __init__(self, name: str, caller: Caller, rng: random.Random) -> None:
        self.name = name
        self.leases: list[Lease] = []
        self._caller = caller
        self._rng = rng
        self._keeps_until = 0.0

    def work(self, elapsed: float) -> None:
        """Begin a lease, or keep the last one alive."""
        if time.monotonic() >= self._keeps_until:
            self._begin()
        elif self.leases:
            self._keep_alive(self.leases[-1])

    def _begin(self) -> None:
        asked_at, id = time.monotonic(), self._rng.randrange(1, 1 << 62)
        try:
            self._caller.call("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=id, TTL=_TTL), rpc.LeaseGrantResponse)
            key = LEASED + b"%d" % id
            self._caller.call("KV/Put", rpc.PutRequest(key=key, value=b"%d" % id, lease=id), rpc.PutResponse)
        except grpc.RpcError:
            return
        self.leases.append(Lease(id, key, asked_at))
        self._keeps_until = time.monotonic() + self._rng.choice([0.0, 2.0, 10.0]) + _TTL

    def _keep_alive(self, lease: Lease) -> None:
        asked_at = time.monotonic()
        if asked_at > self._keeps_until - _TTL:
            return
        request = iter([rpc.LeaseKeepAliveRequest(ID=lease.id)])
        try:
            for response in self._caller.stream(
                "Lease/LeaseKeepAlive", request, rpc.LeaseKeepAliveResponse, _TIMEOUT_S
            ):
                if response.TTL:
                    lease.asked_at = asked_at
                else:
                    self._keeps_until = 0.0  # a fault has kept it from being kept alive
        except grpc.RpcError:
            pass


class EtcdClients:
    """All of them, from `start` to `stop`."""

    def __init__(self, application: Application, rng: random.Random, recorder: Recorder) -> None:
        self._began = time.monotonic()
        self._stopping = threading.Event()
        self.trouble: list[BaseException] = []
        self._callers: list[Caller] = []

        def new_caller() -> tuple[Caller, random.Random]:
            own = random.Random(rng.random())
            self._callers.append(Caller(application, own))
            return self._callers[-1], own

        self._writers = [Writer(f"etcd-{number}", *new_caller(), recorder) for number in (1, 2, 3)]
        self._holder = Holder("holder", *new_caller())
        self._watchers = [Watcher(f"watcher-{number}", *new_caller(), PREFIX) for number in (1, 2, 3)]
        self._of_leases = Watcher("watcher-of-leases", *new_caller(), LEASED)
        workers: list[tuple[Writer | Holder, float]] = [(writer, _PACE) for writer in self._writers]
        self._threads = [
            threading.Thread(target=self._work, args=(worker.work, pace), name=worker.name)
            for worker, pace in [*workers, (self._holder, _TTL / 4)]
        ]

    def start(self) -> None:
        for watcher in [*self._watchers, self._of_leases]:
            watcher.start()
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """The watchers go on until `examine`."""
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def _work(self, work: Callable[[float], None], pace: float) -> None:
        try:
            while not self._stopping.wait(pace):
                work(time.monotonic() - self._began)
        except BaseException as error:
            self.trouble.append(error)

    # ---- afterwards, while all nodes run -----------------------------------------------------------------------------

    def examine(self) -> Iterator[tuple[str, list[str], str]]:
        """(what has to hold, what is wrong, how much was looked at)."""
        writes = [write for writer in self._writers for write in writer.writes]
        late = [self._wait_for(watcher, writes) for watcher in self._watchers]
        leases_left = self._wait_for_leases()
        for watcher in [*self._watchers, self._of_leases]:
            watcher.stop()
        for caller in self._callers:
            caller.close()
        wrong = [*filter(None, late), *(line for watcher in self._watchers for line in watcher.trouble)]
        wrong += compare_events(self._watchers, writes)
        count = sum(len(watcher.events) for watcher in self._watchers)
        yield "each watcher was told every change once, in order, without gaps", wrong, f"{count} events"
        early = ended_early(self._holder.leases, self._of_leases)
        yield "no lease has ended early", early, f"{len(self._holder.leases)} leases"
        yield "the leases that are not kept alive have ended", leases_left, f"{len(self._holder.leases)} leases"

    def _wait_for(self, watcher: Watcher, writes: Sequence[Write]) -> str:
        last = max((write.revision for write in writes), default=0)
        return "" if watcher.wait_for(last, SOON) else f"{watcher.name} was not told of revision {last}"

    def _wait_for_leases(self) -> list[str]:
        request = rpc.RangeRequest(key=LEASED, range_end=behind(LEASED))
        deadline = time.monotonic() + SOON
        while True:
            try:
                found = self._callers[0].call("KV/Range", request, rpc.RangeResponse).kvs
            except grpc.RpcError as error:
                found = [error]
            if not found or time.monotonic() > deadline:
                return [str(kv) for kv in found]
            time.sleep(0.2)


def compare_events(watchers: Sequence[Watcher], writes: Iterable[Write]) -> list[str]:
    """What is wrong with what watchers of the same keys were told. Every completed write has to be there, and what one
    of them was told of the others, too."""
    changes: dict[tuple[int, bytes], bytes | None] = {}
    for write in writes:
        changes |= {(write.revision, key): value for key, value in write.values.items()}
    for watcher in watchers:
        changes |= {(revision, key): value for revision, key, value in watcher.events if (revision, key) not in changes}
    wrong = []
    for watcher in watchers:
        told = [(revision, key) for revision, key, _ in watcher.events]
        due = sorted(place for place in changes if place[0] >= watcher.first)
        if [revision for revision, _ in told] != sorted(revision for revision, _ in told):
            wrong.append(f"{watcher.name} was told changes out of order")
        if len(set(told)) < len(told):
            wrong.append(f"{watcher.name} was told changes twice")
        if missing := sorted(set(due) - set(told)):
            wrong.append(f"{watcher.name} was not told {missing[:5]}, {len(missing)} of {len(due)}")
        wrong += [
            f"{watcher.name} was told {value!r} of {key!r} at {revision}, not {changes[revision, key]!r}"
            for revision, key, value in watcher.events
            if changes[revision, key] != value
        ][:5]
    return wrong


def ended_early(leases: Iterable[Lease], watcher: Watcher) -> list[str]:
    """The leases whose keys were deleted before their time."""
    deleted_at = {key: at for (_, key, value), at in zip(watcher.events, watcher.told_at, strict=True) if value is None}
    return [
        f"lease {lease.id} has lived {deleted_at[lease.key] - lease.asked_at:.2f} s of {_TTL}"
        for lease in leases
        if lease.key in deleted_at and deleted_at[lease.key] < lease.asked_at + _TTL
    ]
