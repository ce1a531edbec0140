"""Compares the node's state with those of the other members, and checks its files, in a background thread.

Like the snapshot thread, it works in short steps and sleeps in between, so that clients hardly notice it. A hash comes
before the files, since the state stays frozen meanwhile, and other members wait for the result.
"""

import logging
import time
from collections import deque
from collections.abc import Callable, Generator
from typing import Any, Final

from raftkv.common.system import clock, timed_waits
from raftkv.common.system.threads import new_thread
from raftkv.core.replica.comparison import TICK, Comparison, HashJob, HashReply, HashRequest
from raftkv.core.replica.inputs import LocalQuery, ReplicaCaller
from raftkv.core.replica.replica import Replica
from raftkv.core.state.state_hash import hash_state
from raftkv.core.storage.durations import FINE_LIMITS_S, Durations
from raftkv.core.storage.interface import LogStorage
from raftkv.server.config import NodeConfig
from raftkv.server.node.snapshot_thread import pause_after
from raftkv.server.peers.transport.hash_exchange import HashSender
from raftkv.server.services.admission.states import State
from raftkv.server.services.server import Server
from raftkv.server.waiting import BlockingCaller

log = logging.getLogger("raftkv")

type _Steps = Generator[None]
_FINISHED: Final = object()


class ChecksThread:
    """Implements `raftkv.core.replica.comparison.ComparisonDriver`."""

    def __init__(
        self,
        server: Server,
        replica: Replica,
        storage: LogStorage,
        config: NodeConfig,
    ) -> None:
        self._server = server
        self._headroom = replica.snapshots.headroom
        self._host = server.host
        self._storage = storage
        self._file_interval = config.file_check_interval
        self.comparison = Comparison(replica, config.state_check_interval, self, log.warning, clock.now())
        self._sender = HashSender(config.peer_timeout, self._replied)
        self._hashes: deque[_Steps] = deque()
        self._file_checks: deque[_Steps] = deque()
        """The queues of hashes and of file checks. The holder of the replica's lock appends jobs, and this thread
        removes them."""
        self._files_due_at = clock.now() + self._file_interval
        self.scheduling_delays = Durations(FINE_LIMITS_S)
        """How late this thread wakes up. It waits for neither a disk nor a lock, so this measures only the scheduling
        delay."""
        self._wants_alarm = False
        self._is_closed = False
        self._wake = timed_waits.event()
        self._thread = new_thread("checks", self._run)

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        self._is_closed = True
        self._wake.set()
        if self._thread.is_alive():
            self._thread.join()

    def respond(self, sender: int, request: HashRequest, caller: ReplicaCaller) -> None:
        """Let `caller` get the HashReply to a peer's request. Safe from any thread."""
        self._host.submit(LocalQuery(lambda _: self.comparison.respond(sender, request, clock.now()), caller))

    def _replied(self, peer: int, reply: HashReply) -> None:
        self._with_lock(lambda now: self.comparison.replied(peer, reply, now))

    def _with_lock(self, work: Callable[[float], Any]) -> None:
        """Let another thread do this soon, with the replica's lock held."""
        self._host.delegate(LocalQuery(lambda _: work(clock.now()), BlockingCaller()))

    # ---- with the replica's lock held --------------------------------------------------------------------------------

    def _tick(self, now: float) -> None:
        self.comparison.tick(now)
        if now >= self._files_due_at and not self._file_checks:
            self._files_due_at = now + self._file_interval
            self._file_checks.append(self._storage.damage.check_files())
            self._wake.set()

    def ask(self, peer: int, request: HashRequest) -> None:
        self._sender.ask(self._host.membership, peer, request)

    def compute(self, job: HashJob) -> None:
        self._hashes.append(self._hash(job))
        self._wake.set()

    def stop(self, reason: str) -> None:
        self._server.serving_state.end_in(State.DIVERGED)
        error = self._storage.mark_diverged(reason)
        # Wait until the peers have been told why this member stops, so that they can report it.
        self._sender.wait()
        raise error

    def raise_alarm(self) -> None:
        self._wants_alarm = True

    # ---- the thread --------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        tick_at = 0.0
        while not self._is_closed:
            self._wake.clear()
            began = time.monotonic()
            jobs = self._hashes or self._file_checks
            if began >= tick_at:
                tick_at = began + TICK
                if self._needs_tick(clock.now()):
                    self._with_lock(self._tick)
                if self._wants_alarm:
                    self._wants_alarm = False
                    self._server.raise_corrupt_alarm()
            elif jobs:
                # Measure a hash in CPU time, since it waits for no disk. If the wait for a busy CPU counted as
                # work, the state would stay frozen many times as long, while the log grows.
                timer = time.thread_time if jobs is self._hashes else time.monotonic
                began = timer()
                if next(jobs[0], _FINISHED) is _FINISHED:
                    jobs.popleft()
                must_hurry = jobs is self._hashes and self._headroom.must_hurry
                time.sleep(0 if must_hurry else pause_after(timer() - began))
            elif not self._wake.wait(tick_at - began):
                self.scheduling_delays.add(max(time.monotonic() - tick_at, 0.0))
        for steps in [*self._file_checks]:
            steps.close()

    def _needs_tick(self, now: float) -> bool:
        """Whether a tick is worth the round of the replica that it takes."""
        return not self._server.ticker.is_idle or self.comparison.has_work(now) or now >= self._files_due_at

    def _hash(self, job: HashJob) -> _Steps:
        keys = len(job.state.records)

        def note_progress(done: int) -> None:
            job.progress = done / keys

        hash = yield from hash_state(job.state, note_progress)
        self._with_lock(lambda now: self.comparison.hashed(job, hash, now))
