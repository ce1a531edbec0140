"""When a node releases memory after its state has shrunk."""

import itertools
import sys

import pytest

from raftkv.server.node.sizing import memory_release
from raftkv.server.node.sizing.memory_release import MemoryRelease
from tests.support.memory_storage import MemoryStorage
from tests.support.state_driver import Driver, delete, set_

KEYS = [b"%d" % number for number in range(20)]
VALUE = bytes(1 << 20)


class Store:
    """A state machine without a history, and the releases that have been requested for it."""

    def __init__(self):
        self.driver = Driver()
        self.machine = self.driver.machine
        self.releases = []
        self._release = MemoryRelease(self.machine, MemoryStorage(), self.releases.append)
        self._seconds = itertools.count()

    def tick(self, count=1):
        for now in itertools.islice(self._seconds, count):
            self._release.tick(now, limit=0)

    def grow(self):
        for key in KEYS:
            self.driver.batch(set_(key, VALUE))
        self.tick()

    def shrink(self):
        for key in KEYS:
            self.driver.batch(delete(key))
        self.tick()

    def begin_snapshot(self):
        self.machine.freeze()

    def end_snapshot(self):
        self.machine.thaw()
        self.machine.merge(len(KEYS))

    def table_bytes(self):
        size = sum(map(sys.getsizeof, self.machine.freeze().records.parts))
        self.end_snapshot()
        return size


@pytest.mark.parametrize(
    "steps",
    [
        "grow shrink",
        "grow begin_snapshot shrink end_snapshot",
        "begin_snapshot grow end_snapshot shrink",
        "begin_snapshot grow shrink end_snapshot",
    ],
)
def test_memory_is_released_after_a_large_deletion_whenever_a_snapshot_is_saved(steps):
    store = Store()
    for step in steps.split():
        getattr(store, step)()
    store.tick(2)
    assert store.releases


def test_memory_is_not_released_while_a_snapshot_needs_the_deleted_values():
    store = Store()
    store.grow()
    store.begin_snapshot()
    store.shrink()
    store.tick(60)
    assert not store.releases


def test_release_shrinks_the_tables_of_the_deleted_keys():
    store = Store()
    keys = [b"small/%d" % number for number in range(30_000)]
    store.driver.batch(*(set_(key, b"") for key in keys))
    store.driver.batch(*map(delete, keys))
    store.grow()
    store.shrink()
    store.tick(2)
    before = store.table_bytes()
    store.releases[0](store.machine)
    assert store.table_bytes() < before / 2


class Process:
    """A process that may allocate 300 MiB, and whose state explains 150 MiB by default."""

    def __init__(self, monkeypatch):
        self.megabytes = self.after_release = 0
        self._release = MemoryRelease(Driver().machine, MemoryStorage(), print)
        self._ticks = itertools.count()
        monkeypatch.setattr(memory_release, "anonymous_memory", lambda: self.megabytes << 20)
        monkeypatch.setattr(memory_release, "_trim_heap", lambda: setattr(self, "megabytes", self.after_release))

    def overhead(self, megabytes, after_release, seconds=2.0, expected=150, second_state=0):
        self.megabytes = megabytes
        self.after_release = after_release
        for tick in itertools.islice(self._ticks, int(10 * seconds)):
            self._release.measure_overhead(tick / 10, 300 << 20, expected << 20, second_state << 20)
        return self._release.overhead >> 20


def test_only_memory_that_stays_near_the_limit_after_a_release_is_overhead(monkeypatch):
    process = Process(monkeypatch)
    assert process.overhead(190, 190) == 0
    assert process.overhead(250, 250, seconds=0.3) == 0
    assert process.overhead(250, 160) == 0
    assert process.overhead(250, 250, second_state=100) == 0
    assert process.overhead(250, 240) == 90


def test_overhead_ends_when_the_memory_falls_or_a_later_release_returns_it(monkeypatch):
    process = Process(monkeypatch)
    assert process.overhead(250, 250) == 100
    assert process.overhead(220, 220, seconds=0.1) == 70
    assert process.overhead(220, 150, seconds=60) == 0


def test_overhead_counts_at_once_during_a_deletion_that_takes_many_ticks(monkeypatch):
    process = Process(monkeypatch)
    overheads = [process.overhead(250, 250, seconds=0.1, expected=expected) for expected in range(250, 220, -6)]
    assert overheads == [0, 0, 12, 12, 24]
    assert process.overhead(290, 290, seconds=0.3, expected=226) == 24  # a large request is still not counted


def test_overhead_counts_at_once_after_a_deletion_and_outlasts_a_save(monkeypatch):
    process = Process(monkeypatch)
    assert process.overhead(250, 250, expected=250) == 0
    assert process.overhead(250, 250, seconds=0.1, second_state=20) == 80
    assert process.overhead(250, 250) == 100
    assert process.overhead(260, 260, seconds=60, second_state=50) == 100
