"""Reads of a few keys in the order of their creation."""

import random

import pytest

from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.state.etcd.ranges import copy_ranges, read_range, takes_long
from raftkv.core.state.key_index import sort_keys
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.long_tests import LONG, slow_variants
from tests.support.request_machine import Machine

LINE = {"key": b"line/", "range_end": b"line0", "sort_target": rpc.RangeRequest.CREATE}


def change(machine, draw):
    """Create, change and delete some keys, at one revision."""
    keys = draw.sample([b"%s/%d" % (draw.choice((b"line", b"other")), n) for n in range(200)], draw.choice((1, 1, 5)))
    put = [rpc.RequestOp(request_put=rpc.PutRequest(key=key)) for key in keys]
    delete = [rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key)) for key in keys]
    operations = put if draw.random() < 0.6 else delete
    machine.run(request_operation(RequestKind.TXN, rpc.TxnRequest(success=operations)))


def sort_all(machine):
    """Sort all keys at once, as after a start."""
    index = machine.index
    index.begin_copy()
    steps = sort_keys(machine.all_keys())
    while True:
        try:
            next(steps)
        except StopIteration as end:
            index.replace(end.value, len(index.changed))
            return


def draw_request(machine, draw):
    return rpc.RangeRequest(
        **LINE,
        sort_order=draw.choice(rpc.RangeRequest.SortOrder.values()),
        limit=draw.choice((1, 2, 7)),
        min_create_revision=draw.choice((0, 0, draw.randint(1, machine.revision + 1))),
        max_create_revision=draw.choice((0, 0, draw.randint(1, machine.revision + 2))),
        keys_only=draw.random() < 0.5,
        count_only=draw.random() < 0.1,
    )


@pytest.mark.parametrize("seed", range(10 if LONG else 3))
@slow_variants
def test_responses_are_those_of_a_search_among_all_keys(seed):
    draw, machine = random.Random(seed), Machine()
    for _ in range(400 if LONG else 100):
        for _ in range(draw.choice((1, 1, 30))):
            change(machine, draw)
        if draw.random() < 0.05:
            sort_all(machine)
        request = draw_request(machine, draw)
        assert read_range(machine, request) == read_range(copy_ranges(machine, request), request), f"seed {seed}"


def test_position_among_many_keys_is_found_quickly():
    machine, request = Machine(), rpc.RangeRequest(**LINE, sort_order=rpc.RangeRequest.DESCEND, limit=1)
    for number in range(3000):
        machine.write(b"line/%d" % number)
        if number == 500:
            read_range(machine, request)
    assert not takes_long(machine, request)
    assert read_range(machine, request).kvs[0].key == b"line/2999"
    assert takes_long(machine, rpc.RangeRequest(**LINE))
    sort_all(machine)
    assert not takes_long(machine, request), "the line is longer than one that would get a new order"
