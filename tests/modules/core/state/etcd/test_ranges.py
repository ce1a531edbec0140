"""Ranges that are read later, and without the replica's lock."""

import random
from dataclasses import replace

import pytest

from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.etcd.ranges import copy_ranges, read_range, takes_long
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.long_tests import slow_variants
from tests.support.request_machine import SETTINGS, Machine


def draw_key(random):
    return b"%03d" % random.randrange(200)


def draw_request(random, machine):
    start, end = sorted((draw_key(random), draw_key(random)))
    return rpc.RangeRequest(
        key=start,
        range_end=random.choice((b"", b"\0", end)),
        limit=random.choice((0, 0, 1, 30)),
        revision=random.choice((0, 0, random.randrange(1, machine.revision + 3))),
        sort_target=random.choice((rpc.RangeRequest.KEY, rpc.RangeRequest.MOD)),
        sort_order=random.choice((rpc.RangeRequest.NONE, rpc.RangeRequest.DESCEND)),
        count_only=random.random() < 0.1,
        min_mod_revision=random.choice((0, 0, machine.revision // 2)),
    )


def read(store, request):
    try:
        return read_range(store, request)
    except RpcError as failed:
        return failed.kind


@slow_variants
@pytest.mark.parametrize("seed", range(10))
def test_copy_gives_the_same_responses_after_further_writes(seed):
    draw = random.Random(seed)
    machine = Machine()
    for n in range(400):
        machine.write(draw_key(draw), b"%d" % n)
        if n % 40 == 39:
            requests = [draw_request(draw, machine) for _ in range(10)]
            expected = [read(machine, request) for request in requests]
            copies = [copy_ranges(machine, request) for request in requests]
            machine.write(draw_key(draw), b"later")
            assert [read(*pair) for pair in zip(copies, requests, strict=True)] == expected, f"seed {seed}"


def test_copy_of_several_ranges_serves_them_all():
    machine = Machine()
    for n in range(100):
        machine.write(b"%03d" % n)
    requests = [
        rpc.RangeRequest(key=b"020", range_end=b"030"),
        rpc.RangeRequest(key=b"050"),
        rpc.RangeRequest(key=b"1"),
    ]
    expected = [read(machine, request) for request in requests]
    copy = copy_ranges(machine, *requests)
    machine.write(b"025")
    assert [read(copy, request) for request in requests] == expected


def test_only_reads_of_many_keys_take_long():
    machine = Machine()
    for n in range(1100):
        machine.write(b"%04d" % n)
    everything = {"key": b"\0", "range_end": b"\0"}
    assert takes_long(machine, rpc.RangeRequest(**everything))
    assert takes_long(machine, rpc.RangeRequest(**everything, limit=1, sort_target=rpc.RangeRequest.MOD))
    assert not takes_long(machine, rpc.RangeRequest(**everything, limit=10))
    assert not takes_long(machine, rpc.RangeRequest(**everything, count_only=True))
    part = rpc.RangeRequest(key=b"0000", range_end=b"0900")
    assert not takes_long(machine, part)
    assert takes_long(machine, part, part)
    assert not takes_long(machine, rpc.RangeRequest(key=b"0000"))


@pytest.mark.parametrize("limit", [2**63 - 1, -(2**63)])
def test_limit_may_be_any_number(limit):
    machine = Machine()
    machine.write(b"k")
    found = read_range(machine, rpc.RangeRequest(key=b"a", range_end=b"z", limit=limit))
    assert ([kv.key for kv in found.kvs], found.more) == ([b"k"], False)


@pytest.mark.parametrize("options", [{"limit": 10}, {"limit": 10, "revision": 2}, {"count_only": True, "revision": 2}])
def test_copy_for_a_page_has_few_records_and_gives_the_same_response(options):
    machine = Machine()
    for number in range(2000):
        machine.put(b"%04d" % number, b"old", 0, 1)
    machine.revision = 1
    for number in range(30):
        machine.write(b"0000/%d" % number, b"new")
    machine.write(b"0003", b"changed")
    machine.write(b"1500", b"changed")
    request = rpc.RangeRequest(key=b"0", range_end=b"9", **options)
    copy = copy_ranges(machine, request)
    assert copy.key_count < 50
    assert read_range(copy, request) == read_range(machine, request)


def test_copy_of_several_pages_has_only_their_records():
    machine = Machine()
    for number in range(4000):
        machine.put(b"%04d" % number, b"old", 0, 1)
    machine.revision = 1
    for number in range(20):
        machine.write(b"3995/%d" % number)
    everything = {"key": b"\0", "range_end": b"\0"}
    requests = [
        rpc.RangeRequest(**everything, limit=2),
        rpc.RangeRequest(**everything, limit=6, sort_order="DESCEND", revision=2),
        rpc.RangeRequest(**everything, count_only=True),
        rpc.RangeRequest(key=b"2000", count_only=True),
    ]
    copy = copy_ranges(machine, *requests)
    responses = [read_range(copy, request) for request in requests]
    assert [[int(kv.key) for kv in each.kvs] for each in responses] == [[0, 1], [*range(3999, 3993, -1)], [], []]
    assert [each.count for each in responses] == [4020, 4000, 4020, 1]
    assert copy.key_count < 50


@pytest.mark.parametrize("is_indexed", [False, True])
def test_copy_for_an_old_page_grows_only_with_the_changes_of_its_own_keys(is_indexed):
    draw, machine = random.Random(1), Machine(replace(SETTINGS, max_history_changes=10**6, max_history_bytes=1 << 30))
    old = [b"%05d" % number for number in range(10_000)]
    for key in old:
        machine.put(key, b"old", 0, 1)
    for number in range(9000):
        key = draw.choice(old[:300]) + draw.choice([b"", b"/%d" % number]) if number % 20 == 0 else b"x%d" % number
        if record := machine.find(key):
            machine.delete(key, record, 2)
        else:
            machine.put(key, b"new", 0, 2)
    machine.revision = 2
    for _ in range(5 if is_indexed else 0):
        machine.history.index_a_chunk()
    for at in range(10, 400, 13):
        forwards = rpc.RangeRequest(key=old[at], range_end=b"\0", limit=5, revision=2)
        backwards = rpc.RangeRequest(key=b"0", range_end=old[at], limit=5, revision=2, sort_order="DESCEND")
        for request, keys in (forwards, old[at : at + 5]), (backwards, old[at - 1 : at - 6 : -1]):
            copy = copy_ranges(machine, request)
            assert [(kv.key, kv.value) for kv in read_range(copy, request).kvs] == [(key, b"old") for key in keys]
            assert copy.find(old[1500]) is None or not is_indexed
        assert copy_ranges(machine, forwards).key_count == 9005, "a transaction's limit must not depend on the index"
