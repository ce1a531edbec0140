"""Random operations on the same few keys and leases, whether a client would combine them or not."""

from random import Random

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import Operation, Result, Status, encode_arguments, encode_operations
from raftkv.common.protocol.requests import ENDS_WITH_KEYS, RequestKind, put_operation, request_operation
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.deadlines.clock import ClockEntry
from raftkv.core.state.etcd.leases import encode_renewals
from raftkv.core.state.record import create_revision_of, lease_of
from raftkv.core.state.term_settings import encode_version
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.long_tests import LONG, slow_test
from tests.support.machines import digest_of
from tests.support.workers import Workplace

KEYS = [b"a", b"b", b"q/1", b"q/tick", b"q/.jobs/j", b"q/.taken/j"]


def draw_operation(rng, machine):
    key, ttl = rng.choice(KEYS + sorted(machine.all_keys())), rng.randrange(4)
    leases = [0, 1, 2, *sorted(machine.leases), *machine.leases.deadlines]
    lease, record = rng.choice(leases), machine.find(key)
    held = (lease_of(record), create_revision_of(record) + 1) if record else (0, 0)
    puts = [
        {"key": each, "value": b"1", **rng.choice([{"lease": rng.choice(leases)}, {"ignore_lease": True}])}
        for each in (key, rng.choice(KEYS))
    ]
    steps = [*({"request_put": put} for put in puts), {"request_delete_range": {"key": key, "range_end": b"\0"}}]
    grant = rpc.LeaseGrantRequest(ID=lease or 3, TTL=ttl)
    requests = [
        put_operation(rpc.PutRequest(**puts[0])),
        request_operation(RequestKind.TXN, rpc.TxnRequest(success=rng.sample(steps, 2))),
        request_operation(RequestKind.LEASE_GRANT, grant, rng.choice([b"", ENDS_WITH_KEYS])),
        request_operation(RequestKind.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease)),
    ]
    others = [
        *(ops.Set(key, b"9"), ops.SetWithTtl(key, b"9", ttl), ops.Expire(key, ttl), ops.Delete(key)),
        *(ops.IncrementWithTtl(key, b"1", ttl), ops.CountInWindow(key, b"1", ttl, machine.time_ms)),
        *(ops.Lock(b"q", b"", lease, ttl // 2, 1), ops.Mark(b"q", b"", *held, ttl, b"tick")),
        *(ops.LockShared(b"q", b" 1", lease, ttl // 2, 1), ops.UnlockShared(b"q", *held)),
        *(ops.PutJobWithOptions(b"q", b"", ttl // 3, rng.randrange(2), ttl, b"j"), ops.TakeJob(b"q", lease, ttl // 2)),
        *(ops.AckJob(b"q", *held, b"j"), ops.ReturnJob(b"q", *held, ttl, id=b"j")),
    ]
    return rng.choice(requests) if rng.random() < 0.3 else Operation(*encode_arguments(rng.choice(others)))


def draw_entry(rng, machine):
    if rng.random() < 0.8:
        operations = [draw_operation(rng, machine) for _ in range(rng.randrange(1, 4))]
        return EntryKind.BATCH, encode_operations(operations, 0, 0)
    bounds = sorted(machine.clock.skipped_ms + rng.choice([0, 0, -2000, 2000]) for _ in range(2))
    return rng.choice(
        [
            (EntryKind.NO_OP, b""),
            (EntryKind.SETTINGS, encode_version(9)),
            (EntryKind.SETTINGS, ClockEntry(bounds).encode()),
            (EntryKind.RENEWALS, encode_renewals([*machine.leases.deadlines][:1])),
        ]
    )


@slow_test
@pytest.mark.parametrize("seed", range(20 if LONG else 2))
def test_member_that_loads_snapshots_agrees_and_every_key_keeps_its_lease_or_deadline(seed):
    rng, machine = Random(seed), Workplace(8, max_state_bytes=seed % 2 * 1500, max_history_changes=5)
    for step in range(400):
        other, entry = machine.restored(), (*draw_entry(rng, machine), 150 * step)
        results = machine.enter(*entry)
        assert Result(Status.FAILED, errors.MALFORMED.number) not in results
        assert (other.enter(*entry), digest_of(other), other.clock) == (results, digest_of(machine), machine.clock)
        leases = machine.leases
        attached = [(key, id) for id in (*leases, *leases.deadlines) for key in leases.keys_of(id)]
        assert sorted(attached) == sorted(
            (key, id) for key in machine.all_keys() if (id := lease_of(machine.find(key)))
        )
