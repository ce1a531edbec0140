"""The checks for clients of etcd's API notice wrong events and leases that end too early."""

import random

from tests.harness.nemesis.etcd_clients import PREFIX, Lease, Watcher, Write, compare_events, ended_early


def watcher(events, first=1):
    found = Watcher("w", None, random.Random(1), PREFIX)
    found.first = first
    found.events = events
    found.told_at = [float(revision) for revision, *_ in events]
    return found


EVENTS = [(1, b"a", b"1"), (2, b"a", b"2"), (2, b"b", b"2"), (4, b"a", None)]
WRITES = [Write(2, {b"a": b"2", b"b": b"2"})]


def test_watchers_that_got_the_same_events_are_accepted():
    assert compare_events([watcher(EVENTS), watcher(EVENTS[1:], first=2)], WRITES) == []


def test_each_kind_of_wrong_event_is_noticed():
    twice = [*EVENTS[:2], *EVENTS[1:]]
    turned = [EVENTS[1], EVENTS[0], *EVENTS[2:]]
    other = [(1, b"a", b"x"), *EVENTS[1:]]
    for wrong, word in ((EVENTS[1:], "not told"), (EVENTS[:1], "not told"), (twice, "twice"), (turned, "order")):
        assert word in " ".join(compare_events([watcher(EVENTS), watcher(wrong)], WRITES))
    assert "told b'x'" in " ".join(compare_events([watcher(EVENTS), watcher(other)], WRITES))


def test_acknowledged_write_that_reached_no_watcher_is_noticed():
    assert compare_events([watcher(EVENTS)], [*WRITES, Write(3, {b"c": b"3"})])


def test_lease_that_ended_early_is_noticed():
    told = watcher([(10, b"early", None), (10, b"late", None)])
    assert ended_early([Lease(1, b"late", 5.0), Lease(2, b"other", 9.0)], told) == []
    assert len(ended_early([Lease(3, b"early", 8.0)], told)) == 1
