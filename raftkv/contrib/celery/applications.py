"""Keeps two applications from consuming one queue, where they would run each other's tasks of the same name.

For each of its queues, a worker keeps a key `applications/<queue>/<application>/<random id>` with a lease. It begins to
consume a queue only if all these keys have its own application's name. Once it has begun, nothing here stops it.
"""

import socket
import threading
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote, unquote
from uuid import uuid4

from kombu.exceptions import OperationalError

from raftkv import Client, Error, Lease, Put
from raftkv.client.internal import new_thread, put_if_alone, run_on_store, timed_waits
from raftkv.contrib.celery.broker import Broker
from raftkv.contrib.celery.calls import CONTROL_RESERVE, call
from raftkv.contrib.common import is_outage

_CHECK_S: Final = 1.0
"""How often a worker checks whether it has to write its keys again."""


class OtherApplication(Exception):
    """The queue has a worker of another application."""


def name_of(app: Any) -> str | None:
    """Return the name that an application's workers record; None if it has none, or shares its queues."""
    if app.main in (None, "", "__main__") or app.conf.broker_transport_options.get("share_queues"):
        return None
    return str(app.main)


class QueueClaims:
    """The keys by which one worker claims its queues. They survive the worker's reconnections."""

    def __init__(self, broker: Broker, application: str, ttl: float) -> None:
        self._broker = broker
        self._application = application
        self._ttl = ttl
        self._id = uuid4().hex
        self._lease: Lease | None = None
        self._client: Client | None = None
        """The client that has granted the lease. Each test under `raftkv_isolated` has its own."""
        self._queues: set[str] = set()
        self._written: set[str] = set()
        """The queues whose keys are attached to the current lease."""
        self._lock = threading.Lock()
        self._stop = timed_waits.event()
        new_thread("raftkv-celery-claims", self._keep).start()

    def add(self, queue: str) -> None:
        """Claim a queue, unless this worker has done so before. Raises OtherApplication, or Error in an outage.

        A worker that lacks the space or the rights for its key goes on without it: only workers can empty a full store.
        """
        if queue in self._queues:
            return
        with self._lock:
            try:
                self._check(queue)
                while not self._write_if_alone(queue):
                    self._check(queue)
                self._written.add(queue)
            except Error as error:
                if is_outage(error):
                    raise
            self._queues.add(queue)

    def remove(self, queue: str) -> None:
        """Give up a queue. The key is deleted in the background."""
        self._queues.discard(queue)

    def close(self) -> None:
        """Give up all queues. Idempotent."""
        self._stop.set()
        if self._lease is not None:
            with suppress(Error):
                self._lease.revoke()

    def _check(self, queue: str) -> None:
        prefix = self._prefix_of(queue)
        for entry in self._broker.client.range(prefix=prefix):
            if not entry.key.startswith(self._own_prefix(queue)):
                other = unquote(entry.key.removeprefix(prefix).partition(b"/")[0].decode(errors="replace"))
                host = entry.value[:100].decode(errors="replace")
                raise OtherApplication(
                    f"the queue {queue!r} has a worker of the application {other!r} on {host!r}, and this one belongs "
                    f"to {self._application!r}: give each application its own key_prefix in broker_transport_options, "
                    "or set share_queues to True there if they are meant to run each other's tasks"
                )

    def _write_if_alone(self, queue: str) -> bool:
        prefixes = self._prefix_of(queue), self._own_prefix(queue)
        return run_on_store(self._broker.client, put_if_alone, self._put(queue), *prefixes, CONTROL_RESERVE)

    def _put(self, queue: str) -> Put:
        return Put(self._key(queue), socket.gethostname().encode(errors="replace"), self._live_lease())

    def _live_lease(self) -> Lease:
        client = self._broker.client
        if self._lease is None or self._client is not client or not self._lease.is_alive:
            self._written.clear()
            self._lease = client.lease(self._ttl).grant()
            self._client = client
        return self._lease

    def _keep(self) -> None:
        """Write the keys again after the lease was lost, and delete those of the queues that were given up."""
        while not self._stop.wait(_CHECK_S):
            with self._lock, suppress(Error, OperationalError, ValueError):
                self._live_lease()
                for queue in self._written - self._queues:
                    self._broker.client.delete(self._key(queue))
                    self._written.remove(queue)
                for queue in self._queues - self._written:
                    call(self._broker.client.transaction, then=self._put(queue), reserve=CONTROL_RESERVE)
                    self._written.add(queue)
        self.close()  # the last round may have got a new lease

    def _prefix_of(self, queue: str) -> bytes:
        return f"{self._broker.prefix}applications/{_segment(queue)}/".encode()

    def _own_prefix(self, queue: str) -> bytes:
        return self._prefix_of(queue) + f"{_segment(self._application)}/".encode()

    def _key(self, queue: str) -> bytes:
        return self._own_prefix(queue) + self._id.encode()


def _segment(name: str) -> str:
    return quote(name, safe="")
