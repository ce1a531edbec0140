"""A batch of DELETEs, which has a loop of its own in the store, has the outcome of their effects."""

import random

import pytest

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.lock_keys import key_of
from raftkv.common.protocol.operations import Operation, encode_arguments
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.deadlines.clock import ClockEntry
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.machines import digest_of
from tests.support.workers import Workplace

KEYS = [*(b"cache/%d" % n for n in range(8)), b"a", b"b", b"x/tick", key_of(b"lock", 1), key_of(b"lock", 2)]


def encoded(arguments):
    return Operation(*encode_arguments(arguments))


def random_write(draw, key):
    leased = put_operation(rpc.PutRequest(key=key, lease=draw.choice([1, 2])))
    return draw.choice([leased, encoded(ops.SetWithTtl(key, b"value", draw.randrange(3)))])


def soft_state(machine):
    [quota] = machine.quotas.all
    ordered = [*machine.index.keys(b"", None)]
    return quota.keys, quota.kept_bytes, machine.tickets.count, machine.tickets.of(b"lock"), ordered, len(machine)


@pytest.mark.parametrize("version", [9, 12])
@pytest.mark.parametrize("seed", range(2))
def test_batch_of_deletes_has_the_outcome_of_their_effects(seed, version):
    draw = random.Random(seed)
    looped, single = Workplace(version), Workplace(version)
    grants = [request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=id, TTL=600)) for id in (1, 2)]
    for each in looped, single:
        each.run(*grants, encoded(ops.SetQuota(b"cache/", 1024, True)))
    for step in range(40):
        keys = KEYS if step % 4 else [*KEYS, b"q/.jobs/a", b"q/.taken/a"]
        writes = [random_write(draw, key) for key in draw.choices(keys, k=12)]
        for each in looped, single:
            each.run(*writes)
            each.enter(EntryKind.SETTINGS, ClockEntry(None).encode(), 300 * step)
        deletes = [encoded(ops.Delete(key)) for key in draw.choices(keys, k=8)]
        without_effect = encoded(ops.CompareAndSet(b"none", b"", expected=b"1"))
        assert looped.run(*deletes) == single.run(*deletes, without_effect)[:-1]
        assert digest_of(looped) == digest_of(single)
        assert soft_state(looped) == soft_state(single)
