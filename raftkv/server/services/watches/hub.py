"""Sends the changes of keys to their watchers.

One thread, the hub's, owns all watchers. In each round, it sends each watcher the new changes of its keys. It gets
copies of them from the thread that applies entries. To read the history, it has to wait for the replica's lock, which
is also held while the disk syncs. So it does that only if copies may be missing, or for watchers that are behind.

A watcher is *live* if it has received all changes up to `EventHub.revision`. It is *behind* if it begins at an old
revision, or its client reads slowly. Then it gets the changes from the history, some revisions at a time, until it is
live. If the history was compacted meanwhile, the watch ends with an error. For a slow client, the hub stores only the
position in the history, no changes. The watchers that are behind take turns (`_choose_start`).
"""

import logging
import time
from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from raftkv.common.system import timed_waits
from raftkv.common.system.threads import new_thread
from raftkv.core.state.history import Change, Columns
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import mod_revision_of
from raftkv.server.services.watches.limit import WatchLimit
from raftkv.server.services.watches.responses import Encoder
from raftkv.server.services.watches.watchers import KeyWatcher, Sink, WatcherIndex

log = logging.getLogger("raftkv")

_MAX_CHANGES: Final = 2000
"""The most changes in one read of the history, unless a single revision has more."""
_MAX_BYTES: Final = 1 << 20
"""The most bytes in one read of the history. A read exceeds this only to complete a revision. A watcher that is behind
may get this much before the hub checks whether its client reads."""
_MAX_TAKEN: Final = 16
"""The most copies that may wait for the hub's thread. Beyond that, `follow` discards them, and the thread reads the
history."""
_MANY_WATCHERS: Final = 20
"""After a round in which at least this many watchers have got the same changes as another watcher, the hub rests for a
time that grows with their number. The changes that arrive meanwhile share one response, which costs the node and the
client little more than a response with a single change."""
_REST_S: Final = 0.0003
"""The seconds for which the hub rests for each of these watchers."""
_LONGEST_REST_S: Final = 0.05
_PAUSE_S: Final = 0.05
"""The pause after a failed read, and before the next check whether all members run a version that keeps a history."""


class Changes(NamedTuple):
    """A piece of the history."""

    pieces: list[Columns]
    """The changes. All changes of a revision are included, or none. A revision may have a million, so they stay in the
    history's form, and only those that a watcher wants become objects."""
    revision: int
    """`pieces` is complete up to this revision."""
    compacted: int
    """The oldest revision whose changes can still be read."""
    current: int
    """The latest revision. It is higher than `revision` if a limit has cut `pieces` short."""
    is_recorded: bool
    """Whether there is a history. It begins once all members can keep one."""


def count_changes(pieces: list[Columns]) -> int:
    return sum([len(keys) for keys, _, _ in pieces])


def read_changes(machine: StateMachine, first: int, limit: int = _MAX_CHANGES) -> Changes:
    """Read changes from revision `first` on, up to the limits."""
    history = machine.history
    begin = history.position_of(first)
    pieces = list(history.columns(begin, begin + limit))
    end = begin + _count_fitting(pieces)
    reached = machine.revision
    if end < len(history):
        reached = history.revision_at(end - 1)
        pieces = list(history.columns(begin, history.position_of(reached + 1)))  # a revision is sent as a whole
    return Changes(pieces, reached, history.compacted, machine.revision, machine.etcd_api_enabled)


def _count_fitting(pieces: list[Columns]) -> int:
    """How many of the first changes fit into _MAX_BYTES. A single change may be larger."""
    count = size = 0
    for keys, records, previous in pieces:
        for position, key in enumerate(keys):
            size += len(key) + len(records[position]) + len(previous[position] or b"")
            if size > _MAX_BYTES and count:
                return count
            count += 1
    return count


def _position_in(changes: list[Change], revision: int) -> int:
    """The position of the first change at `revision` or later."""
    return bisect_left(changes, revision, key=lambda change: mod_revision_of(change.record))


class EventHub:
    def __init__(
        self,
        read: Callable[[Callable[[StateMachine], Changes]], Changes | None],
        encoder: Encoder,
        progress_s: float,
        limit: WatchLimit,
    ) -> None:
        """`read` calls a function with this member's state, under the replica's lock. It returns None if the node is
        stopping, or if the replica has not responded in time. `progress_s`: seconds between progress notifications."""
        self.revision = -1
        """Live watchers have received all changes up to this revision."""
        self.sent_events = 0
        """The number of events sent, for metrics. Events that a watcher's filter drops count too."""
        self.limit = limit
        """The limit against which clients' streams count their watchers. The watchers of this member's own services
        have other limits."""
        self._read = read
        self._progress_s = progress_s
        self._encoder = encoder
        self._live = WatcherIndex()
        self._behind: dict[KeyWatcher, None] = {}
        """The watchers that are behind, as an ordered set. The first has waited longest for a read of the history."""
        self._turn = 0
        self._tasks: deque[Callable[[], None]] = deque()
        self._taken: deque[tuple[int, Changes]] = deque()
        """The copies that `follow` has made: (revision before the changes, changes)."""
        self._has_to_read = False
        """Whether there may be changes that `follow` has not copied."""
        self._wake = timed_waits.event()
        self._stopping = False
        self._next_progress = 0.0
        self._served = 0
        """How many watchers have got the same changes as another one in the last round."""
        self._is_recorded = False
        self._thread = new_thread("watches", self._run)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopping = True
        self._wake.set()

    @property
    def count(self) -> int:
        """The number of watchers."""
        return len(self._live) + len(self._behind)

    @property
    def count_behind(self) -> int:
        return len(self._behind)

    @property
    def pending_events(self) -> int:
        """The number of changes that wait for the hub's thread."""
        return sum(count_changes(found.pieces) for _, found in self._taken.copy())

    @property
    def is_needed(self) -> bool:
        return bool(self._live.count or self._behind)

    def follow(self, machine: StateMachine, since: int) -> None:
        """Copy the changes after revision `since` for the watchers. The caller holds the replica's lock. Takes no time
        if there are no watchers."""
        if not self._live.count:
            self._taken.clear()
            self.notify()
            return
        while since < machine.revision:  # copy all, since the history may drop them before the hub's thread reads it
            if len(self._taken) >= _MAX_TAKEN:
                self._taken.clear()  # the hub's thread will notice that some are missing
            found = read_changes(machine, since + 1)
            self._taken.append((since, found))
            since = found.revision
        self._wake.set()

    def notify(self) -> None:
        """Wake the hub's thread, because the state has changed or a client can get events again. Safe from any thread.
        Takes no time if there are no watchers."""
        if self.is_needed:
            self._read_soon()

    def run_soon(self, task: Callable[[], None]) -> None:
        """Let the hub's thread run a task once it has processed all changes up to now. Safe from any thread."""
        self._tasks.append(task)
        self._wake.set()

    # ---- only within tasks of `run_soon` -----------------------------------------------------------------------------

    def add(self, watcher: KeyWatcher) -> None:
        if watcher.next_revision > self.revision:
            self._live.add(watcher)
        else:
            self._behind[watcher] = None

    def remove(self, watcher: KeyWatcher) -> None:
        if watcher in self._behind:
            del self._behind[watcher]
        else:
            self._live.remove(watcher)

    def is_current(self, watcher: KeyWatcher) -> bool:
        """Whether to tell the client that it has all changes up to `revision`. False also if the watch begins at a
        later revision: after a reconnection, the client would resume right after `revision`, which is too early."""
        return watcher not in self._behind and watcher.next_revision <= self.revision + 1

    # ---- the hub's thread --------------------------------------------------------------------------------------------

    def _run(self) -> None:
        while not self._stopping:
            self._wake.wait(None if not self._live else self._progress_s / 10)
            self.run_round()
            if self._served >= _MANY_WATCHERS:
                time.sleep(min(self._served * _REST_S, _LONGEST_REST_S))

    def _read_soon(self) -> None:
        self._has_to_read = True
        self._wake.set()

    @property
    def has_work(self) -> bool:
        return self._wake.is_set()

    def run_round(self) -> None:
        """Send the next changes to all watchers, and run the waiting tasks."""
        self._wake.clear()
        self._served = 0
        count = len(self._tasks)
        has_to_read = count > 0
        # Clear the flag only if it is set. Otherwise a notification from another thread could be lost.
        if self._has_to_read:
            self._has_to_read = False
            has_to_read = True
        if not self._send_changes(has_to_read) or not self._is_recorded:
            time.sleep(_PAUSE_S)
            self._read_soon()
            return
        for _ in range(count):
            try:
                self._tasks.popleft()()
            except Exception:  # one client's request must not end all watches
                log.exception("a watch request has failed because of a bug in raftkv")
        if count:
            self._read_soon()  # a task may have added the first watcher: before that, `follow` copied nothing
        self._catch_up()
        self._send_progress()

    def _send_changes(self, has_to_read: bool) -> bool:
        """Send the new changes to the live watchers: all until now if `has_to_read`, otherwise those that `follow` has
        copied. Returns False if a read has failed."""
        may_take = True
        while has_to_read or self._taken:
            found = self._take() if may_take else None
            # With `has_to_read`, use the copies from `follow` only once, and then read the history: while clients
            # write, there might always be new copies.
            may_take = not has_to_read
            if found is None:
                found = self._read(lambda machine: read_changes(machine, self.revision + 1))
                if found is None:
                    return False
                # The history may have dropped the changes after `revision` since the first `_take`. In that case
                # `follow` has copied them before they were dropped, so look for copies again.
                copied = self._take() if found.compacted > self.revision + 1 else None
                has_to_read = copied is not None
                found = copied or found
            self._is_recorded = found.is_recorded
            if not self._live or self.revision < 0:
                self.revision = found.current
            elif found.compacted > self.revision + 1:
                self._fall_behind(found.current)
                self.revision = found.current
            else:
                self._deliver(found, self._live)
                self.revision = found.revision
                has_to_read = has_to_read or found.revision < found.current
            if not has_to_read:
                return True
        return True

    def _take(self) -> Changes | None:
        """Return what `follow` has copied; None if that is not everything since `revision`."""
        pieces: list[Columns] = []
        revision = self.revision
        found = None
        while self._taken:
            with suppress(IndexError):  # `follow` may clear it meanwhile
                since, found = self._taken.popleft()
                if since > revision or found.compacted > since + 1:
                    revision = -1
                elif found.revision > revision:
                    pieces += found.pieces
                    revision = found.revision
        if found is None or revision < 0:
            return None
        # The copies are complete even if the history was compacted since, so the watchers are not behind.
        return found._replace(pieces=pieces, revision=revision, compacted=self.revision)

    def _fall_behind(self, current: int) -> None:
        """Treat the live watchers as behind, because the history no longer has all changes since the last round. A
        watcher of a future revision stays live if that revision has not been reached."""
        for watcher in list(self._live):
            watcher.next_revision = max(watcher.next_revision, self.revision + 1)
            if watcher.next_revision <= current:
                self._live.remove(watcher)
                self._behind[watcher] = None

    def _deliver(self, found: Changes, watchers: WatcherIndex) -> set[KeyWatcher]:
        """Send changes to the watchers that have not received them. Returns those whose clients do not read: they
        get these changes later, from the history."""
        waiting: set[KeyWatcher] = set()
        sinks: dict[Sink, None] = {}  # in order, so that a simulation can be replayed
        now = time.monotonic()
        for group, changes in watchers.divide(found.pieces):
            first = mod_revision_of(changes[0].record)
            self._served += len(group) - 1
            shared: dict[tuple[int, int], list[bytes]] = {}
            for watcher in group:
                begin = 0 if watcher.next_revision <= first else _position_in(changes, watcher.next_revision)
                if begin == len(changes):
                    continue
                if watcher.sink.is_full:
                    waiting.add(watcher)
                    watcher.next_revision = mod_revision_of(changes[begin].record)
                    if watchers is self._live:
                        self._live.remove(watcher)
                        self._behind[watcher] = None
                    continue
                responses = shared.get((begin, watcher.form))
                if responses is None:
                    responses = shared[begin, watcher.form] = self._encoder.encode(watcher, changes[begin:])
                for response in responses:
                    watcher.sink.send(response + watcher.encoded_id)
                sinks[watcher.sink] = None
                self.sent_events += len(changes) - begin
                watcher.next_revision = found.revision + 1
                watcher.notified_at = now
        for sink in sinks:
            sink.flush()
        self._encoder.forget()
        return waiting

    def _catch_up(self) -> None:
        """Read a part of the history once, and send it to all watchers that need it next and whose clients read."""
        ready = [watcher for watcher in self._behind if not watcher.sink.is_full]
        if not ready:
            return
        first = self._choose_start(ready)
        found = self._read(lambda machine: read_changes(machine, first))
        if found is None:
            self._read_soon()
            return
        index = WatcherIndex()
        for watcher in ready:
            if watcher.next_revision < found.compacted:
                del self._behind[watcher]
                watcher.sink.compacted(watcher, found.compacted)
            elif first <= watcher.next_revision <= found.revision:
                index.add(watcher)
        waiting = self._deliver(found, index)
        for watcher in index:
            if watcher not in waiting:  # `sink.is_full` can't tell, since the client may have read meanwhile
                watcher.next_revision = max(watcher.next_revision, found.revision + 1)
                del self._behind[watcher]
                self.add(watcher)
        self._read_soon()

    def _choose_start(self, ready: list[KeyWatcher]) -> int:
        """Return the revision at which the next read of the history begins. Three watchers take turns:

        * the one furthest behind, whose reads all others share as it reaches them, which bounds the total work;
        * the one least behind, which usually needs only one read, as when a client waits for a lock;
        * the one that has waited longest, so that a stream of new watchers starves none in between.
        """
        starts = [watcher.next_revision for watcher in ready]
        choices = [min(starts), max(starts), starts[0]]
        self._turn = (self._turn + 1) % len(choices)
        return choices[self._turn]

    def _send_progress(self) -> None:
        """Send a progress notification to the watchers that want it and have received no event for long."""
        now = time.monotonic()
        if now < self._next_progress:
            return
        self._next_progress = now + self._progress_s / 10
        for watcher in self._live:
            if watcher.notifies and now - watcher.notified_at >= self._progress_s and not watcher.sink.is_full:
                if self.is_current(watcher):
                    watcher.sink.send(self._encoder.encode_progress(self.revision) + watcher.encoded_id)
                    watcher.sink.flush()
                watcher.notified_at = now
