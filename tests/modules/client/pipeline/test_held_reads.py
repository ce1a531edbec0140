"""The index of unfinished writes, against a model that compares each read with each write."""

import random
from collections import deque

import pytest

from raftkv.client.pipeline.calls import CANCELLED, GET, KEYS, PENDING, PendingCall
from raftkv.client.pipeline.footprints import written_by
from raftkv.client.pipeline.held_reads import HeldReads
from raftkv.common.protocol.operations import OPERATIONS, Code
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.wire.etcd.rpc_pb2 import DeleteRangeRequest
from tests.support.long_tests import quick_test

pytestmark = quick_test

NAMES = [b"a", b"ab", b"a/b", b"a/b/c", b"a0", b"b"]
ALL_KEYS = {name + ending for name in NAMES for ending in (b"", b"/job")}


def new_call(code, key, value=b""):
    return PendingCall(code, key, value, b"", 0.0)


def random_call(rng):
    """Return a call, and the keys that it touches."""
    name = rng.choice(NAMES)
    deletion = request_operation(RequestKind.DELETE_RANGE, DeleteRangeRequest(key=name, range_end=b"\0"))
    call, touches = rng.choice(
        [
            (new_call(Code.SET, name), name.__eq__),
            (new_call(Code.PUT_JOB, name), lambda key: key.startswith(name + b"/")),
            (new_call(*deletion[:3]), name.__le__),
            (new_call(Code.TAKE_JOB, name), lambda key: False),
            (new_call(GET, name), name.__eq__),
            (new_call(KEYS, name), lambda key: key.startswith(name)),
        ]
    )
    return call, {*filter(touches, ALL_KEYS)}


@pytest.mark.parametrize("seed", range(20))
def test_read_is_held_exactly_while_an_earlier_write_may_affect_it(seed):
    rng = random.Random(seed)
    held = HeldReads()
    writes = {}
    reads = {}

    def is_affected(read):
        return any(write.order < read.order and keys & reads[read] for write, keys in writes.items())

    for order in range(1, 200):
        call, keys = random_call(rng)
        call.order = order
        if call.code >= 0:
            writes[call] = keys
            held.add_write(call)
        else:
            reads[call] = keys
            assert held.hold(call) == is_affected(call)
        while writes and rng.random() < 0.4:
            ended = rng.choice([next(iter(writes)), rng.choice([*writes])])
            ended.outcome = CANCELLED
            del writes[ended]
        held.release(queues := (deque(), deque()))
        assert not any(map(is_affected, queues[1]))
        oldest = min((write.order for write in writes if write.outcome is PENDING), default=order)
        assert all(read.order > oldest for read in held.reads)


@pytest.mark.parametrize("code", OPERATIONS.keys() - {Code.REQUEST}, ids=lambda code: Code(code).name)
def test_no_operation_holds_up_the_reads_of_all_keys(code):
    assert (b"", None) not in written_by(new_call(code, b"name")).ranges, "add the operation to `written_by`"
