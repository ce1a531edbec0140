"""The recent clients of a member, their rates, and a sample of their keys. A process has one record.

A rate covers the current window and the one before. Threads count without a lock, so a rare count may be lost.
"""

import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from heapq import nlargest
from typing import Final, NamedTuple

from raftkv.common.protocol.client_identity import (
    BYTES_PER_OPERATION,
    Program,
    describe_client,
    parse_identity,
    process_name,
)
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.server.services.auth.callers import Caller
from raftkv.wire import raft_pb2 as wire

WINDOW_S: Final = 10.0
MAX_UNCONNECTED: Final = 1000
MAX_KEYS: Final = 1000
_IDLE_S: Final = 2 * WINDOW_S
_SEEN_INTERVAL_S: Final = 0.1
"""A busy client is marked as seen only this often, since etcd's API looks it up for every call."""
_DENIED_S: Final = 900.0
"""How long a client stays listed after a denial. A program that lacks a right often exits at once, and an operator
needs time to follow the alert."""
_MAX_LISTED: Final = 5000
_KEY_BYTES: Final = 200
_LISTED_KEYS: Final = 10
_CLIENTS_PER_KEY: Final = 8
_MIN_SAMPLES: Final = 4
"""The fewest samples with which a key is listed as busy. A key with fewer may have been drawn by chance."""

type Origin = tuple[str, str, bytes, bytes]
"""The user, the IP address, and the headers raftkv-client and user-agent."""


class _Counts(NamedTuple):
    reads: int = 0
    writes: int = 0
    errors: int = 0
    request_bytes: int = 0
    response_bytes: int = 0


class ClientRecord:
    """The identity and the counters of one process that is logged in as one user."""

    def __init__(self, origin: Origin) -> None:
        self.origin = origin
        self.user, self.address, header, user_agent = origin
        self.identity = identity = parse_identity(header, user_agent)
        self.process = (process_name(identity.host, identity.pid) if identity.pid else self.address).encode()
        self.program = Program.of(self.user, identity.program, identity.library)
        self.streams = 0
        self.reads = self.writes = self.errors = 0
        self.request_bytes = self.response_bytes = 0
        self.earlier = _Counts()
        self.denied = 0
        self.last_denied = ""
        self.seen_at = self.denied_at = 0.0

    def __str__(self) -> str:
        return describe_client(self.address, *self.identity)

    @property
    def load(self) -> float:
        """The client's operations in the current and the previous window. Every BYTES_PER_OPERATION bytes of requests
        and responses count as one more operation."""
        size = self.request_bytes + self.response_bytes + self.earlier.request_bytes + self.earlier.response_bytes
        return self.reads + self.writes + self.earlier.reads + self.earlier.writes + size / BYTES_PER_OPERATION


@dataclass(slots=True)
class _SampledKey:
    samples: int = 0
    operations: float = 0.0
    of_clients: dict[ClientRecord, float] = field(default_factory=dict)
    of_programs: dict[Program, float] = field(default_factory=dict)


class ClientTable:
    """Keeps a record of each recent client. MAX_CLIENT_STREAMS limits the clients with a stream, and MAX_UNCONNECTED
    the others. Safe from any thread."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()  # guards the rest
        self._records: dict[Origin, ClientRecord] = {}
        self._unconnected: OrderedDict[ClientRecord, None] = OrderedDict()
        """The clients without a stream, the least recently seen first."""
        self._keys: dict[bytes, _SampledKey] = {}
        self._earlier_keys: dict[bytes, _SampledKey] = {}
        self._earlier_at = self._window_at = clock()

    def find(self, origin: Origin, streams: int = 0) -> ClientRecord:
        """Return a client's record, which is created if necessary, and mark the client as seen. `streams` is added to
        its number of open streams; the record is kept while it has any."""
        client = self._records.get(origin)
        if client is not None and not streams and self._clock() - client.seen_at < _SEEN_INTERVAL_S:
            return client
        with self._lock:
            if (client := self._records.get(origin)) is None:
                client = self._records[origin] = ClientRecord(origin)
            client.streams += streams
            client.seen_at = self._clock()
            self._unconnected.pop(client, None)
            if not client.streams:
                self._unconnected[client] = None
                if len(self._unconnected) > MAX_UNCONNECTED:
                    del self._records[self._unconnected.popitem(last=False)[0].origin]
            return client

    def disconnect(self, origin: Origin) -> None:
        """Record that one of a client's streams has ended."""
        self.find(origin, -1)

    def note_denied(self, client: ClientRecord, count: int, what: str) -> None:
        """Count operations for which the client lacked a right. `what` describes the last of them."""
        client.denied += count
        client.last_denied, client.denied_at = what, self._clock()

    def sample(self, client: ClientRecord, keys: Iterable[bytes], weight: float) -> None:
        """Add keys that a client has used to the sample. Each stands for `weight` operations."""
        with self._lock:
            for key in filter(None, keys):
                sampled = self._keys.get(key[:_KEY_BYTES]) or self._keys.setdefault(key[:_KEY_BYTES], _SampledKey())
                sampled.samples += 1
                sampled.operations += weight
                if client in sampled.of_clients or len(sampled.of_clients) < _CLIENTS_PER_KEY:
                    sampled.of_clients[client] = sampled.of_clients.get(client, 0.0) + weight
                if client.program in sampled.of_programs or len(sampled.of_programs) < _CLIENTS_PER_KEY:
                    sampled.of_programs[client.program] = sampled.of_programs.get(client.program, 0.0) + weight
            if len(self._keys) > MAX_KEYS:
                self._keys = dict(nlargest(MAX_KEYS // 4, self._keys.items(), key=lambda item: item[1].samples))

    def tick(self) -> None:
        """Begin a new window if one is due, and forget idle clients and old denials."""
        if (now := self._clock()) < self._window_at + WINDOW_S:
            return
        with self._lock:
            self._earlier_at, self._window_at = self._window_at, now
            self._earlier_keys, self._keys = self._keys, {}
            for client in [*self._unconnected]:
                if now > client.seen_at + (_DENIED_S if client.denied else _IDLE_S):
                    del self._unconnected[client], self._records[client.origin]
            clients = [*self._records.values()]
        for client in clients:
            client.earlier = _Counts(
                client.reads, client.writes, client.errors, client.request_bytes, client.response_bytes
            )
            client.reads = client.writes = client.errors = 0
            client.request_bytes = client.response_bytes = 0
            if now > client.denied_at + _DENIED_S:
                client.denied = 0
                client.last_denied = ""

    def add_programs(self, holds: Sequence[wire.Hold]) -> None:
        """Fill in the program of each hold whose process is a recent client."""
        if holds:
            with self._lock:
                programs = {client.process: client.identity.program for client in self._records.values()}
            for hold in holds:
                hold.program = programs.get(hold.process, "")

    def describe(self, caller: Caller, limit: int) -> wire.Load:
        """Report the `limit` busiest clients, the denied ones and the busiest keys, as far as the caller may see
        them."""
        now = self._clock()
        limit = min(limit, _MAX_LISTED)
        with self._lock:
            seconds = max(now - self._earlier_at, 1.0)
            keys = [*self._frequent_keys(caller, seconds)]
            everyone = [*self._records.values()]
        clients = sorted((each for each in everyone if _may_see(caller, each)), key=lambda each: -each.load)
        listed = clients[:limit] + [each for each in clients[limit:] if each.denied][:_MAX_LISTED]
        return wire.Load(
            clients=[_describe(client, seconds, now) for client in listed],
            more_clients=len(clients) - len(listed),
            keys=nlargest(_LISTED_KEYS, keys, key=lambda each: each.rate),
        )

    def _frequent_keys(self, caller: Caller, seconds: float) -> Iterator[wire.Load.Key]:
        none = _SampledKey()
        for key in self._keys.keys() | self._earlier_keys.keys():
            new, old = self._keys.get(key, none), self._earlier_keys.get(key, none)
            possible = prefix_range(key) if len(key) == _KEY_BYTES else (key, b"")
            if new.samples + old.samples >= _MIN_SAMPLES and caller.rights.may_read(*possible):
                total = new.operations + old.operations
                yield wire.Load.Key(key=key, rate=total / seconds, client=_main_client(caller, new, old))


def _main_client(caller: Caller, new: _SampledKey, old: _SampledKey) -> str:
    """Name the process, or else the program, that causes more than half of a key's operations."""
    half = (new.operations + old.operations) / 2
    for client in new.of_clients | old.of_clients:
        if new.of_clients.get(client, 0) + old.of_clients.get(client, 0) > half and _may_see(caller, client):
            return str(client)
    for program in new.of_programs | old.of_programs:
        if new.of_programs.get(program, 0) + old.of_programs.get(program, 0) > half and _may_see(caller, program):
            return program.name + (f" as user {program.user!r}" if program.user else "")
    return ""


def _may_see(caller: Caller, client: ClientRecord | Program) -> bool:
    return caller.rights.is_root or client.user == caller.name


def _describe(client: ClientRecord, seconds: float, now: float) -> wire.Load.Client:
    return wire.Load.Client(
        user=client.user,
        address=client.address,
        **client.identity._asdict(),
        reads=(client.reads + client.earlier.reads) / seconds,
        writes=(client.writes + client.earlier.writes) / seconds,
        errors=(client.errors + client.earlier.errors) / seconds,
        request_bytes=(client.request_bytes + client.earlier.request_bytes) / seconds,
        response_bytes=(client.response_bytes + client.earlier.response_bytes) / seconds,
        denied=client.denied,
        last_denied=client.last_denied,
        denied_age_s=now - client.denied_at if client.denied else 0,
    )
