"""A scheduler for `celery beat` that may run on any number of machines.

The processes hold an election, and only its leader sends tasks. It records each run in the cluster after it has sent
the task, and a new leader continues from these records. docs/maintaining/formats.md describes the keys.
"""

from __future__ import annotations

import os
import signal
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from typing import Any, Final

from celery import beat
from kombu.exceptions import OperationalError

from raftkv import Absent, Client, Election, Error, Put, Unchanged
from raftkv.contrib.celery.calls import CONTROL_RESERVE
from raftkv.contrib.celery.transport import Transport
from raftkv.contrib.common import LOG, PAUSE_S, fitting, is_outage, shared_client

_MAX_AHEAD_S: Final = 3600
"""How far in the future a recorded last run may be. A later one comes from a wrong clock, and is ignored so that it
does not delay its entry."""


class Scheduler(beat.Scheduler):
    """Sends the entries of `beat_schedule` while this process is the leader."""

    max_interval = 5

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._election: Election | None = None
        self._has_loaded = False
        """Whether the entries have got their last runs from the cluster since this process became the leader."""
        self._unsent: dict[str, Any] = {}
        self._unrecorded: dict[str, datetime] = {}
        self._is_ticking = False
        self._has_warned = False
        super().__init__(*arguments, **options)
        self._options = self.app.conf.broker_transport_options
        self._prefix = self._options.get("key_prefix", "celery/") + "beat/"

    @property
    def info(self) -> str:
        return f"    . raftkv -> {self._prefix}"

    def setup_schedule(self) -> None:
        self.merge_inplace(self.app.conf.beat_schedule)
        # Install the default entries after the merge, which would remove them.
        self.install_default_entries(self.schedule)

    def tick(self, *arguments: Any, **options: Any) -> float:
        try:
            self._is_ticking = True
            # Record the runs that were sent even if the leadership is lost: the next leader must learn of them.
            self._record_runs()
            if not self._lead():
                self._has_warned = False
                return 0
            delay: float = super().tick(*arguments, **options)
            for entry in [*self._unsent.values()]:
                self._send(entry)
        except Error as error:
            if self._election is None:  # wrong settings, or no access from the start
                raise
            self._warn(f"beat waits for the cluster: {error}")
            return PAUSE_S
        finally:
            self._is_ticking = False
        if self._unsent:
            return min(delay, PAUSE_S)
        self._has_warned = False
        return delay

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        """Only note that the entry is due. `tick` sends its task, and retries while the broker is unavailable."""
        self._unsent[entry.name] = entry

    def close(self) -> None:
        # Called from a signal handler; the service calls `close` again once `tick` has ended.
        if self._is_ticking:
            return
        if self._election is not None:
            # If resigning fails, this process is not the leader, or its lease will expire anyway.
            with suppress(Error):
                self._record_runs()
                self._election.resign()
        super().close()

    @property
    def _client(self) -> Client:
        transport = self.connection.transport
        if isinstance(transport, Transport):
            return transport.broker.client
        return shared_client(os.environ.get("RAFTKV_URL"))

    def _lead(self) -> bool:
        """Return whether this process is the leader. Otherwise campaign for a while."""
        election = self._election or self._client.election(self._prefix + "leader", self._options.get("ttl", 10))
        if not election.is_leader:
            if self._has_loaded:
                LOG.warning("raftkv: this beat has lost the leadership, and stands by")
            self._has_loaded = False
            # The unsent runs are not recorded, so the next leader will find them due.
            self._unsent.clear()
            try:
                election.campaign(socket.gethostname(), self.max_interval)
            except Error as error:
                if is_outage(error):
                    self._election = election
                raise
            if self._election is None and not election.is_leader:
                LOG.info("raftkv: this beat stands by until it is elected")
            self._election = election
        if election.is_leader and not self._has_loaded:
            self._load_runs()
            self._has_loaded = True
            LOG.info("raftkv: this beat is the leader, and sends the tasks")
        return election.is_leader and self._has_loaded

    def _load_runs(self) -> None:
        entries = [*self.schedule.values()]
        for entry, value in zip(
            entries, self._client.get_many([self._key(each.name) for each in entries]), strict=True
        ):
            now = entry.default_now()
            if value is None:  # without a record, a handover just before the first run would skip it
                self._unrecorded[entry.name] = entry.last_run_at
            elif _decode(value) > now.timestamp() + _MAX_AHEAD_S:
                LOG.warning("raftkv: the last run of %s lies in the future: check the machines' clocks", entry.name)
                entry.last_run_at = self._unrecorded[entry.name] = now
            else:
                entry.last_run_at = datetime.fromtimestamp(_decode(value), now.tzinfo)
        self._heap = None
        self._record_runs()

    def _send(self, entry: Any) -> None:
        producer = self.producer  # this may wait for the broker
        # Check that the cluster can be reached. A partitioned leader learns of the partition only when its lease ends.
        # Until then, a broker other than raftkv would accept runs that this process can't record, and the next leader
        # would repeat them.
        self._client.exists(self._key(entry.name))
        with _deferred_stop_signals():
            if self._election is None or not self._election.is_leader:
                return
            try:
                self.apply_async(entry, producer=producer, advance=False)
                beat.info("Scheduler: Sending due task %s (%s)", entry.name, entry.task)
            except beat.SchedulingError as error:
                if isinstance(error.__context__, OperationalError | Error):
                    self._warn(f"beat will try again: {error}")
                    return
                beat.error("Message Error: %s", error, exc_info=True)  # as in Celery: another attempt would fail too
            del self._unsent[entry.name]
            self._unrecorded[entry.name] = self.schedule[entry.name].last_run_at
            self._record_runs()

    def _record_runs(self) -> None:
        client = self._client
        for name, last_run in [*self._unrecorded.items()]:
            key = self._key(name)
            time = last_run.timestamp()
            # After a pause of this process, another leader may have recorded a later run.
            latest = self.schedule[name].default_now().timestamp() + _MAX_AHEAD_S
            while not ((old := client.entry(key)) and time <= _decode(old.value) <= latest):
                is_as_read = Unchanged(old) if old else Absent(key)
                if client.transaction(is_as_read, Put(key, _encode(time)), reserve=CONTROL_RESERVE):
                    break
            del self._unrecorded[name]

    def _key(self, name: str) -> bytes:
        """Return the key for an entry's last run. Eviction spares a key that ends with /tick and has a hexadecimal
        value."""
        return fitting(f"{self._prefix}runs/{name}") + b"/tick"

    def _warn(self, problem: str) -> None:
        if not self._has_warned:
            LOG.warning("raftkv: %s", problem)
        self._has_warned = True


def _encode(time: float) -> str:
    return f"{round(time * 1e6):x}"


def _decode(value: bytes) -> float:
    return int(value, 16) / 1e6


@contextmanager
def _deferred_stop_signals() -> Iterator[None]:
    """Defer SIGTERM and SIGINT until the end of the block.

    Celery's handler raises SystemExit wherever the main thread is. If that happened between sending a task and
    recording the run, the next leader would repeat the run.
    """
    received: list[int] = []
    handlers = {}
    try:
        if threading.current_thread() is threading.main_thread():
            for number in signal.SIGTERM, signal.SIGINT:
                if (handler := signal.getsignal(number)) is not None:  # None: it was not installed from Python
                    handlers[number] = handler
                    signal.signal(number, lambda number, _: received.append(number))
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
        for each in received:
            signal.raise_signal(each)
