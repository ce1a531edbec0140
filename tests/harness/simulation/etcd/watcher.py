"""A client that watches a range at one member after the other."""

from collections.abc import Sequence
from typing import Any

from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import Event
from tests.harness.simulation.etcd.clients import ALL_KEYS, KEYS, Client, on_one_line
from tests.harness.simulation.etcd.committed import KeyRange
from tests.harness.simulation.etcd.connections import ClientCall
from tests.harness.simulation.etcd.model import shown
from tests.harness.simulation.world import Violation


class Watcher(Client):
    """Watches a range at one member after the other, and goes on where it was."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._start, self._end = self._rng.choice([(b"\0", b"\0"), ALL_KEYS, (KEYS[0], b""), (KEYS[1], KEYS[3])])
        self._range = KeyRange(self._start, self._end)
        self._next: int | None = None
        """The first revision, as the state counts, of which it has heard nothing; None: it begins with the present."""
        self._call: ClientCall | None = None
        self._with_previous = int(self.name[1:]) % 2 == 0

    @property
    def is_done(self) -> bool:
        """Whether it has been told everything."""
        committed = self._committed
        last = len(committed.states) - 1
        return self._next is not None and not committed.changes_in(self._next, last, self._range)

    def go_on(self) -> None:
        """Begin to watch at some member."""
        member = self._rng.choice(self._members())
        start = 0 if self._next is None else self._next + 1
        self.tell(f"watches {self._start!r} to {self._end!r} at {member} from revision {start - 1}")
        self._call = call = self._connections.connect(
            self, member, "/etcdserverpb.Watch/Watch", lambda data: self._take(call, data), lambda *_: self._move(call)
        )
        create = rpc.WatchCreateRequest(
            key=self._start, range_end=self._end, start_revision=start, prev_kv=self._with_previous
        )
        call.send(rpc.WatchRequest(create_request=create).SerializeToString())
        if self.is_finishing or self._rng.random() < 0.5:
            self.after(self._rng.choice([2, 10]), self._leave, call)
        if self._rng.random() < 0.5:
            self.after(1, self._ask_for_progress, call)
        if self._rng.random() < 0.3:
            self.after(1, self._stop_reading)

    def finish(self) -> None:
        super().finish()
        if self._call is not None:  # perhaps with a member that has been removed
            self._leave(self._call)

    def _leave(self, call: ClientCall) -> None:
        """Of its own accord."""
        if call is self._call and self.is_finishing and self.is_done:
            self.after(10, self._leave, call)  # the member may be removed before the last changes
        elif call is self._call:
            call.cancel()
            self._move(call)

    def _move(self, call: ClientCall) -> None:
        if call is self._call:
            self._call = None
            self.count("watches moved")
            self.after(self._rng.choice([0.1, 1]), self.go_on)

    def _stop_reading(self) -> None:
        if not self.is_finishing:
            self.is_paused = True
            self.after(5, self._read_again)

    def _read_again(self) -> None:
        self.is_paused = False

    def _ask_for_progress(self, call: ClientCall) -> None:
        if call is self._call:
            call.send(rpc.WatchRequest(progress_request=rpc.WatchProgressRequest()).SerializeToString())

    def _take(self, call: ClientCall, data: bytes) -> None:
        if call is not self._call:
            return
        response = rpc.WatchResponse.FromString(data)
        if self._world.is_traced:
            self.tell(f"is told {on_one_line(response)}")
        revision = response.header.revision - 1
        if response.created:
            self._next = revision + 1 if self._next is None else self._next
        elif response.canceled:
            self._take_end(call, response.compact_revision - 1)
        elif response.events:
            self._take_events([*response.events])
        else:
            self._expect_nothing_until(revision)

    def _take_end(self, call: ClientCall, compacted: int) -> None:
        assert self._next is not None
        if not self._next < compacted or compacted not in self._committed.compactions:
            raise Violation(
                f"{self.name}'s watch from {self._next} ends, since {compacted} is the oldest revision left"
            )
        self._next = compacted
        self.count("watches ended by a compaction")
        call.cancel()
        self._move(call)

    def _take_events(self, events: Sequence[Event]) -> None:
        assert self._next is not None
        last = events[-1].kv.mod_revision - 1
        expected = self._committed.changes_in(self._next, last, self._range)
        told = sorted((event.kv.mod_revision - 1, event.kv.key) for event in events)
        if [(event.kv.mod_revision - 1) for event in events] != [revision for revision, _ in told]:
            raise Violation(f"{self.name} is told events out of order: {told}")
        if told != [(revision, key) for revision, key, _ in expected]:
            due = [(revision, key) for revision, key, _ in expected]
            raise Violation(f"{self.name} has heard everything before revision {self._next}, is told {told}, not {due}")
        by_place = {(event.kv.mod_revision - 1, event.kv.key): event for event in events}
        for revision, key, record in expected:
            event = by_place[revision, key]
            is_right = event.type == Event.DELETE if record is None else event.kv == shown(key, record)
            if not is_right or (event.type == Event.DELETE) != (record is None):
                raise Violation(f"{self.name} is told {on_one_line(event)} of {key!r}, and it became {record}")
            self._check_previous(event, revision, key)
        self._next = last + 1
        self.count("events")

    def _check_previous(self, event: Event, revision: int, key: bytes) -> None:
        before = self._committed.states[revision - 1].get(key)
        if event.HasField("prev_kv"):
            is_right = self._with_previous and before is not None and event.prev_kv == shown(key, before)
        else:
            is_compacted = revision <= self._committed.history.compacted
            is_right = before is None or not self._with_previous or is_compacted
        if not is_right:
            raise Violation(f"{self.name} is told {on_one_line(event)}, and {key!r} was {before}")

    def _expect_nothing_until(self, revision: int) -> None:
        """A notice of progress: everything up to this revision has been told."""
        assert self._next is not None
        missed = self._committed.changes_in(self._next, revision, self._range)
        if missed:
            raise Violation(f"{self.name} is said to know everything up to {revision}, and was not told {missed}")
        self._next = max(self._next, revision + 1)
        self.count("notices of progress")
