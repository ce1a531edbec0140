"""Stores bindings and the arguments of queues, and deletes the queues that have expired.

A binding is the key `bindings/<exchange>/<queue>/<routing key>`. If the queue has an expiry, each binding has a second
key, which is attached to the queue's lease. Each use of the queue renews that lease. The arguments of a queue are in
its binding to the default exchange.
"""

import logging
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final
from urllib.parse import quote

from kombu.exceptions import OperationalError
from kombu.utils import json

from raftkv import Absent, Delete, Entry, Error, Put, Unchanged
from raftkv.client.internal import (
    FAILED,
    JOBS,
    end_lease,
    has_lease,
    new_thread,
    run_on_store,
    timed_waits,
    touch_lease,
)
from raftkv.contrib.celery.broker import Broker
from raftkv.contrib.celery.calls import Purpose, StoreFull, call, unless_full, write
from raftkv.contrib.common import LOG, PAUSE_S, storable

_ALIVE: Final = b"/alive"
_CACHE_S: Final = 10
"""For how long a publisher remembers the arguments of a queue that it has not declared itself."""
_RENEWAL_S: Final = 5.0
_MAX_OPERATIONS: Final = 64
"""The limit for the operations of one transaction, and for its conditions."""


class Bindings:
    """The bindings and queue arguments that one connection has declared."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._prefix = f"{broker.prefix}bindings/"
        self._arguments: dict[str, dict[str, Any]] = {}
        self._rows: dict[str, dict[bytes, tuple[Any, ...]]] = defaultdict(dict)
        """For each queue and key of a binding: routing key, pattern and queue."""
        self._consumers: dict[threading.Event, str] = {}
        """The queue of each consumer."""
        self._cached_arguments = lru_cache(1024)(lambda queue, _period: self._stored_arguments(queue))

    def declare(self, queue: str, arguments: dict[str, Any]) -> None:
        self._arguments[queue] = arguments
        if arguments:
            self._unexpired_rows(self._key(queue, "", ""))  # the queue may have expired since its last use
            with unless_full("storing the arguments of a queue"):
                self.bind(queue, "", "", ("", arguments, queue))
        elif self._stored_arguments(queue):
            self.unbind(queue, "", "")

    def arguments(self, queue: str) -> dict[str, Any]:
        own = self._arguments.get(queue)
        return self._cached_arguments(queue, time.monotonic() // _CACHE_S) if own is None else own

    def bind(self, queue: str, exchange: str, routing_key: str, row: tuple[Any, ...]) -> None:
        self._rows[queue][key := self._key(queue, exchange, routing_key)] = row
        # Skip the write if the binding is stored already. Each new process binds its queue before its first send, and a
        # read, unlike a write, waits for no disk.
        if self._expires(queue) or call(self._broker.client.get, key) != json.dumps([*row, None]).encode():
            self._write(queue, {key: row})

    def unbind(self, queue: str, exchange: str, routing_key: str) -> None:
        self._rows[queue].pop(key := self._key(queue, exchange, routing_key), None)
        self._delete(key)

    def forget(self, queue: str) -> None:
        keys = {*self._rows.pop(queue, ()), self._key(queue, "", "")}
        # End the lease first, or a binding that is declared meanwhile could seem expired.
        if expires := self._expires(queue):
            name = self._broker.queue_key(queue)
            signs = {key + _ALIVE for key in keys}
            call(run_on_store, self._broker.client, end_lease, name, _lease_ttl(expires), signs)
        self._arguments.pop(queue, None)
        for key in keys:
            self._delete(key)

    def forget_all(self) -> None:
        """Forget what this connection has declared or read, because a new test has begun with an empty cluster."""
        self._arguments.clear()
        self._rows.clear()
        self._cached_arguments.cache_clear()

    def store_all(self) -> None:
        """Store this connection's bindings again, because a new test has begun with an empty cluster."""
        self._cached_arguments.cache_clear()
        for queue, rows in self._rows.copy().items():
            self._write(queue, rows.copy())

    def table(self, exchange: str) -> list[tuple[Any, ...]]:
        return self._unexpired_rows(f"{self._prefix}{quote(exchange, safe='')}/")

    def renew(self, queue: str) -> None:
        if self._expires(queue):
            with suppress(StoreFull):  # a consumer must continue, since it frees space
                self._write(queue, self._rows[queue].copy() or {self._key(queue, "", ""): ()})

    def keep(self, queue: str) -> Callable[[], None]:
        """Start a thread that keeps this queue from expiring, and deletes other queues that have expired. Returns a
        function that stops the thread. Every worker consumes a queue that expires, for its commands."""
        stop = timed_waits.event()
        interval = _renewal_interval(self._expires(queue))

        def repeat() -> None:
            search_at = 0.0
            pause = interval
            while not stop.wait(pause):
                # If the renewal fails, retry soon: after an outage, the lease has only the rest of its time to live.
                pause = min(interval, PAUSE_S)
                with suppress(Error, OperationalError):
                    self.renew(queue)
                    pause = interval
                    # Between two searches for expired queues, wait one second for each binding. So the more workers
                    # there are, the less often each one searches.
                    if time.monotonic() >= search_at:
                        search_at = time.monotonic() + self._delete_expired()

        def end() -> None:
            stop.set()
            self._consumers.pop(stop, None)

        self._consumers[stop] = queue
        if interval:
            new_thread("raftkv-celery-bindings", repeat).start()
        return end

    def _key(self, *names: str) -> bytes:
        queue, exchange, routing_key = (quote(name or "", safe="") for name in names)
        return f"{self._prefix}{exchange}/{queue}/{routing_key}".encode()

    def _expires(self, queue: str) -> float:
        return float(self.arguments(queue).get("x-expires") or 0) / 1000

    def _stored_arguments(self, queue: str) -> dict[str, Any]:
        value = call(self._broker.client.get, self._key(queue, "", ""))
        return json.loads(value)[1] if value else {}

    def _write(self, queue: str, rows: dict[bytes, tuple[Any, ...]]) -> None:
        """Store bindings of the queue. An empty row stores none: it only renews the lease of a queue that another
        connection has declared."""
        expires = self._expires(queue)

        def attempt(reserve: int) -> None:
            client = self._broker.client
            lease = 0
            unwritten = [*rows.items()]
            while unwritten:
                key, row = unwritten[-1]
                puts = [Put(key, json.dumps([*row, expires or None]))] if row else []
                if expires:
                    lease = lease or run_on_store(
                        client, touch_lease, self._broker.queue_key(queue), _lease_ttl(expires)
                    )
                    puts.append(Put(key + _ALIVE, "", lease))
                try:
                    client.transaction(then=puts, reserve=reserve)
                    unwritten.pop()
                except Error as error:
                    if error.code != "NOT_FOUND":  # else the lease has run out while this process was paused
                        raise
                    lease = 0

        write(Purpose.CONTROL, attempt)

    def _delete(self, key: bytes) -> None:
        call(self._broker.client.transaction, then=[Delete(key), Delete(key + _ALIVE)])

    def _read(self, prefix: str | bytes) -> list[tuple[Entry, list[Any], bool]]:
        """Return, for each binding under the prefix: its entry, its (routing key, pattern, queue), and whether it is in
        use."""
        found = {entry.key: entry for entry in call(self._broker.client.range, prefix=prefix)}
        rows = [(entry, json.loads(entry.value)) for entry in found.values() if entry.value]
        return [(entry, row[:3], not row[3] or entry.key + _ALIVE in found) for entry, row in rows]

    def _unexpired_rows(self, prefix: str | bytes) -> list[tuple[Any, ...]]:
        found = self._read(prefix)
        if not all(is_used for *_, is_used in found):
            self._delete_expired()
            found = self._read(prefix)
        return [tuple(row) for _, row, _ in found]

    def _delete_expired(self) -> int:
        """Delete the queues that have expired. Returns the number of all bindings that it has read."""
        found = self._read(self._prefix)
        used = {row[2] for _, row, is_used in found if is_used} | {*self._consumers.copy().values()}
        for queue in {row[2] for _, row, _ in found} - used:
            bindings = [entry for entry, row, _ in found if row[2] == queue]
            # A consumer that is running a job may merely have failed to renew the queue's lease.
            has_consumer = call(self._broker.queue(queue).stats).running
            if not (has_consumer or self._has_lease(queue, bindings)):
                self._delete_queue(queue, bindings)
        return len(found)

    def _has_lease(self, queue: str, bindings: list[Entry]) -> bool:
        """Whether the queue's lease is still alive. A queue may be in use although its keys `/alive` are missing: an
        operator who undoes a deletion with IMPORT restores the bindings and the jobs, but no key that has a lease."""
        ttls = {_lease_ttl(json.loads(entry.value)[3]) for entry in bindings}
        client = self._broker.client
        name = self._broker.queue_key(queue)
        return any(call(run_on_store, client, has_lease, name, ttl) for ttl in ttls)

    def _delete_queue(self, queue: str, bindings: list[Entry]) -> None:
        """Delete a queue in several transactions. Stops if a client declares or renews the queue meanwhile."""
        client = self._broker.client
        name = self._broker.queue_key(queue).encode()
        keys = call(client.keys, name + b"/.") + call(client.keys, self._broker.pieces_of(queue))
        keys += [entry.key for entry in bindings]
        unused: list[Any] = [
            Absent(self._key(queue, "", "") + _ALIVE),
            *map(Unchanged, bindings[: _MAX_OPERATIONS - 1]),
        ]
        deleted = 0
        try:
            while some := keys[deleted : deleted + _MAX_OPERATIONS]:
                if not call(client.transaction, unused, [*map(Delete, some)]):
                    break
                deleted += len(some)
        finally:
            if deleted:
                count = sum(key.startswith((name + JOBS, name + FAILED)) for key in keys[:deleted])
                text = "raftkv: the queue %r has expired, and is deleted with %d messages"
                LOG.log(logging.WARNING if count else logging.INFO, text, queue, count)


def _lease_ttl(expires: float) -> float:
    # Add two intervals: a consumer may stop up to one interval after its last renewal, and renewals take time too.
    return storable(expires + 2 * _renewal_interval(expires))


def _renewal_interval(expires: float) -> float:
    return min(expires / 3, _RENEWAL_S)
