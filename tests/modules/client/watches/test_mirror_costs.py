"""A mirror applies changes in place, and other threads still see whole transactions."""

import asyncio
import sys
import time

from raftkv.client.watches.feed import Event
from raftkv.client.watches.mirror import _Copy
from tests.support.costs import peak_bytes

RENAME = [Event("delete", b"0", None, 2), Event("put", b"new", b"v", 2), Event("delete", b"1", None, 2)]


class Begun(_Copy):
    def __init__(self, count):
        super().__init__(None, None)
        self._apply([Event("put", b"%d" % n, b"v", 1) for n in range(count)])

    def _current(self):
        return self._items


def test_deletion_does_not_copy_the_other_keys():
    mirror = Begun(20_000)
    assert peak_bytes(lambda: mirror._apply(RENAME)) < 20_000
    assert len(mirror) == 19_999


def test_reader_sees_all_or_nothing_of_a_transaction_at_every_step():
    mirror = Begun(3)
    seen = set()

    def read(*_):
        seen.add((*sorted(mirror.items()), len(mirror), "0" in mirror, mirror.get("1", "none"), mirror.get("new")))
        return read

    previous = sys.gettrace()
    sys.settrace(read)
    try:
        mirror._apply(RENAME)
    finally:
        sys.settrace(previous)
    before = ((b"0", b"v"), (b"1", b"v"), (b"2", b"v"), 3, True, b"v", None)
    assert seen == {before, ((b"2", b"v"), (b"new", b"v"), 2, False, "none", b"v")}


async def test_on_change_takes_as_long_for_each_key_of_a_large_backlog():
    async def seconds_per_key(count):
        """Finding the first key of a dict runs no lines, so this has to measure the time."""
        done = asyncio.Event()
        mirror = _Copy(None, lambda key, value: key == b"%d" % (count - 1) and done.set())
        mirror._apply([Event("put", b"%d" % n, b"v", 1) for n in range(count)])
        began = time.thread_time()
        calls = asyncio.create_task(mirror._call_back(mirror._on_change))
        await done.wait()
        seconds = time.thread_time() - began
        calls.cancel()
        return seconds / count

    assert min([await seconds_per_key(100_000) for _ in range(2)]) <= 4 * await seconds_per_key(5000)
