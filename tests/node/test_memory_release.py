"""When a node releases memory after its state has shrunk."""

import itertools
import sys

import pytest

from raftkv.node.memory_release import MemoryRelease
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
