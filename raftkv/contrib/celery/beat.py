"""A scheduler for `celery beat` that may run on any number of machines.

The processes hold an election, and only its leader sends tasks. It records each run in the cluster after it has sent
the task, and a new leader continues from these records. docs/maintaining/formats.md describes the keys.
"""

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

from celery import beat
from celery.schedules import crontab
from kombu.exceptions import OperationalError

from raftkv import Client, Election, Error, NotApplied
from raftkv.client.internal import checked_ttl, follow_restore
from raftkv.contrib.celery.beat_report import Report
from raftkv.contrib.celery.beat_runs import LastRun, RunStore, as_datetime, microseconds
from raftkv.contrib.celery.beat_standby import OtherApplication, Standby
from raftkv.contrib.celery.beat_watchdog import Watchdog
from raftkv.contrib.celery.calls import StoreFull
from raftkv.contrib.celery.transport import Transport
from raftkv.contrib.common import LOG, PAUSE_S, is_outage, shared_client, storable


class Scheduler(beat.Scheduler):
    """Sends the entries of `beat_schedule` while this process is the leader."""

    max_interval = 5
    _heap: list[Any] | None
    """Celery's heap of the entries by their due times. Celery rebuilds it if it is None."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._election: Election | None = None
        self._election_client: Client | None = None
        """For the watchdog, which must not use the broker's connection: kombu does not allow that in another thread."""
        self._report: Report | None = None
        """Exists from when this process, as the leader, has loaded the last runs, until it stands by again."""
        self._last_runs: dict[str, LastRun] = {}
        self._unsent: dict[str, Any] = {}
        self._unrecorded: set[str] = set()
        self._ahead: set[str] = set()
        """The entries whose last run has been reported to lie in the future."""
        self._lacks_broker = False
        """Whether this process has resigned because it could not send, and has not reached the broker since."""
        self._is_ticking = False
        self._has_warned = False
        self._must_exit = False
        super().__init__(*arguments, **options)
        transport_options = self.app.conf.broker_transport_options
        key_prefix = transport_options.get("key_prefix", "celery/")
        self._prefix = key_prefix + "beat/"
        self._ttl = checked_ttl(storable(transport_options.get("ttl", 10)))
        self._standby = Standby(self.app, key_prefix)
        self._watchdog = Watchdog(self._ttl, self._has_standby, self._hand_over)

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
            if (report := self._lead()) is None:
                return self._stand_by()
            for entry in self.schedule.values():
                self._adjust(entry)
            self._record_runs()
            delay: float = super().tick(*arguments, **options)
            for entry in [*self._unsent.values()]:
                self._send(entry, report)
        except Error as error:
            if self._election is None:  # wrong settings, or no access from the start
                raise
            self._warn(f"beat waits for the cluster: {error}")
            self._follow_restore()
            return PAUSE_S
        except OtherApplication as error:
            self._exit(error)
        finally:
            self._is_ticking = False
        if self._unsent:
            return min(delay, PAUSE_S)
        self._watchdog.disarm()
        if self._heap:
            # Celery 5.6 keeps the old time in the heap if an entry only asks to be checked again later.
            report.expect(max(self._heap[0].time, self._heap[0].entry.default_now().timestamp()))
        elif self._heap is not None:
            report.expect(0)
        self._has_warned = False
        return delay

    def is_due(self, entry: Any) -> Any:
        state = entry.is_due()
        if state[0] and self._adjust(entry):  # the clock has just been set
            state = entry.is_due()
        if state[0] and self._report is not None:
            # Celery waits for the broker before it calls `apply_entry`.
            self._watchdog.arm()
            self._report.note_due(entry.default_now().timestamp())
        return state

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        """Only note that the entry is due. `tick` sends its task, and retries while the broker is unavailable."""
        self._unsent[entry.name] = entry

    def close(self) -> None:
        # Called from a signal handler; the service calls `close` again once `tick` has ended.
        if self._is_ticking:
            return
        self._watchdog.disarm()
        if self._election is not None:
            # If resigning fails, this process is not the leader, or its lease will expire anyway.
            with suppress(Error):
                self._record_runs()
                if self._report is not None:
                    self._report.flush()
                self._election.resign()
        if self._report is not None:
            self._report.close()
        super().close()
        if self._must_exit:
            # Celery takes the SystemExit of `tick` for a normal end, and prints a traceback for any other exception.
            self._must_exit = False
            raise SystemExit(1)

    @property
    def _client(self) -> Client:
        transport = self.connection.transport
        if isinstance(transport, Transport):
            return transport.broker.client
        return shared_client(os.environ.get("RAFTKV_URL"))

    @property
    def _runs(self) -> RunStore:
        return RunStore(self._client, self._prefix)

    def _follow_restore(self) -> None:
        """Switch to a restored cluster, or exit if an unrelated one has the addresses. A campaign with a timeout does
        neither, so beat would stand by for ever."""
        assert self._election_client is not None
        try:
            follow_restore(self._election_client)
        except NotApplied as error:
            self._exit(error)

    def _exit(self, error: Exception) -> NoReturn:
        LOG.critical("raftkv: %s", error)
        self._must_exit = True
        raise SystemExit(1) from None

    # ---- the election ------------------------------------------------------------------------------------------------

    def _lead(self) -> Report | None:
        """Campaign for a while, unless this process is the leader. Returns the report of its leadership, if any."""
        if (election := self._election) is None:
            self._election_client = self._client
            election = self._election_client.election(self._prefix + "leader", self._ttl)
        if not election.is_leader:
            self._end_leadership()
            if self._lacks_broker and not self._reconnect():
                return None
            try:
                election.campaign(self._standby.candidate, self.max_interval)
            except Error as error:
                if is_outage(error):
                    self._election = election
                raise
            if self._election is None and not election.is_leader:
                LOG.info("raftkv: this beat stands by until it is elected")
            self._election = election
        if election.is_leader and self._report is None:
            self._load_runs()
            self._report = Report(self._client, self._prefix.removesuffix("/"), str(self.app.timezone), election)
            self._standby.reset()
            LOG.info("raftkv: this beat is the leader, and sends the tasks")
        return self._report if election.is_leader else None

    def _end_leadership(self) -> None:
        if self._report is not None:
            if not self._lacks_broker:
                LOG.warning("raftkv: this beat has lost the leadership, and stands by")
            self._report.close()
            self._report = None
        self._watchdog.disarm()
        # The unsent runs are not recorded, so the next leader will find them due.
        self._unsent.clear()

    def _stand_by(self) -> float:
        """Return the seconds until the next tick."""
        if self._lacks_broker:
            return PAUSE_S
        if self._election is not None:
            self._standby.check(self._election.leader(), [*self.schedule.values()], self._runs)
        self._has_warned = False
        return 0

    def _has_standby(self) -> bool:
        """Whether this process leads, and another one could take over without repeating a run."""
        if self._election is None or not self._election.is_leader or self._unrecorded:
            return False
        assert self._election_client is not None
        return sum(bool(each.lease) for each in self._election_client.range(prefix=self._prefix + "leader/")) > 1

    def _hand_over(self) -> None:
        assert self._election is not None
        LOG.warning("raftkv: this beat cannot send its tasks, and resigns; it stands by once it reaches the broker")
        self._lacks_broker = True
        self._election.resign()

    def _reconnect(self) -> bool:
        """Try each URL of the broker, and return whether one can be reached."""
        with suppress(OperationalError):
            self.connection.ensure_connection(max_retries=len(self.connection.alt), interval_start=0, interval_step=0)
            self._lacks_broker = False
        return not self._lacks_broker

    # ---- the runs ----------------------------------------------------------------------------------------------------

    def _load_runs(self) -> None:
        found = zip(self.schedule, self._runs.read([*self.schedule]), strict=True)
        self._last_runs = {name: run for name, run in found if run is not None}
        self._heap = None

    def _adjust(self, entry: Any) -> bool:
        """Set the entry's last run as the present clock and time zone require. Returns whether it has changed."""
        name = entry.name
        if name in self._unsent:
            return False
        clock = entry.default_now()
        now = microseconds(clock)
        known = self._last_runs.get(name)
        # Record a new entry too. Otherwise a handover just before its first run would skip that run.
        run = _in_zone(entry, (known or LastRun(microseconds(entry.last_run_at))).by_clock(now), now)
        if run != known:
            self._last_runs[name] = run
            self._unrecorded.add(name)
        if not run.is_ahead(now):
            self._ahead.discard(name)
        elif name not in self._ahead:
            self._ahead.add(name)
            LOG.warning("raftkv: the last run of %s lies in the future: check the machines' clocks", name)
        if run.effective(now) == microseconds(entry.last_run_at):
            return False
        entry.last_run_at = as_datetime(run.effective(now), clock.tzinfo)
        self._heap = None
        return True

    def _send(self, entry: Any, report: Report) -> None:
        self._watchdog.arm()
        producer = self.producer  # this may wait for the broker
        # Check that the cluster can be reached. A partitioned leader learns of the partition only when its lease ends.
        # Until then, a broker other than raftkv would accept runs that this process can't record, and the next leader
        # would repeat them.
        self._runs.check_access(entry.name)
        with _deferred_stop_signals(), self._watchdog.sending:
            if self._election is None or not self._election.is_leader:
                return
            try:
                self.apply_async(entry, producer=producer, advance=False)
                beat.info("Scheduler: Sending due task %s (%s)", entry.name, entry.task)
                report.note_sent(str(entry.name))
            except beat.SchedulingError as error:
                report.note_failure(str(entry.name), error.__context__ or error)
                if isinstance(error.__context__, StoreFull):  # it is full for the other beats too
                    self._watchdog.disarm()
                if isinstance(error.__context__, OperationalError | Error):
                    self._warn(f"beat will try again: {error}")
                    return
                beat.error("Message Error: %s", error, exc_info=True)  # as in Celery: another attempt would fail too
            self._watchdog.disarm()
            del self._unsent[entry.name]
            time = microseconds(self.schedule[entry.name].last_run_at)
            self._last_runs[entry.name] = _in_zone(entry, self._last_runs[entry.name].followed_by(time), time)
            self._unrecorded.add(entry.name)
            self._record_runs()

    def _record_runs(self) -> None:
        runs = self._runs
        for name in [*self._unrecorded]:
            runs.write(name, self._last_runs[name], microseconds(self.schedule[name].default_now()))
            self._unrecorded.remove(name)

    def _warn(self, problem: str) -> None:
        if not self._has_warned:
            LOG.warning("raftkv: %s", problem)
        self._has_warned = True


def _in_zone(entry: Any, run: LastRun, now: int) -> LastRun:
    """Apply `LastRun.in_zone` to a crontab. An interval and a solar schedule do not depend on the time zone."""
    return run.in_zone(entry.schedule.tz, now) if isinstance(entry.schedule, crontab) else run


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
