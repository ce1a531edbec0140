"""Equal states have equal hashes, however they came about, and every difference that a read can show changes it."""

from dataclasses import replace

import pytest

from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.state.auth.auth import Auth, User
from raftkv.core.state.etcd.leases import LeaseRecord
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from raftkv.core.state.state_hash import HASH_VERSION, hash_state
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.core.state.random_logs import random_log
from tests.support.long_tests import LONG, slow_variants
from tests.support.request_machine import Machine
from tests.support.snapshots import BytesSource, encoded, machine_after
from tests.support.steps import finish


def hash_of(machine, **changes):
    try:
        return finish(hash_state(replace(machine.freeze(), **changes)))
    finally:
        machine.thaw()


def with_keys(*pairs):
    machine = Machine()
    machine.run(request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=60)))
    for key, value in pairs:
        machine.write(key, value, lease=7)
    return machine


def test_hash_changes_only_with_its_version():
    """Otherwise a member would be stopped during a rolling upgrade."""
    auth = Auth(users={"root": User(b"secret", frozenset({"root"}))})
    found = hash_of(with_keys((b"a", b"1"), (b"b", b"2")), auth=auth, alarms=frozenset({(1, 1), (0, 2)}))
    assert (HASH_VERSION, found.hex()) == (1, "adf85284546648e4")


@pytest.mark.parametrize("seed", range(10 if LONG else 3))
@slow_variants
def test_member_that_has_loaded_a_snapshot_has_the_hash_of_one_that_has_applied_the_log(seed):
    applied, loaded = StateMachine(), StateMachine()
    for entry in random_log(seed, 200):
        applied.apply(entry)
        loaded.apply(entry)
        if entry.index % 20 == 0:
            loaded.restore(decode(BytesSource(encoded(loaded)[1]))[1])
        assert hash_of(loaded) == hash_of(applied), f"seed {seed}, entry {entry.index}"


def test_order_of_keys_and_leases_in_memory_does_not_matter():
    machine = machine_after([1] * 3000)
    before = hash_of(machine, leases={1: LeaseRecord(5), 2: LeaseRecord(6)})
    state = machine.freeze()
    reordered = type(state.records)(reversed([*state.records.items()]))
    machine.thaw()
    assert hash_of(machine, records=reordered, leases={2: LeaseRecord(6), 1: LeaseRecord(5)}) == before


@pytest.mark.parametrize(
    "pairs",
    [
        [(b"a", b"1"), (b"b", b"3")],
        [(b"a", b"1"), (b"c", b"2")],
        [(b"b", b"1"), (b"a", b"2")],
        [(b"b", b"2"), (b"a", b"1")],
    ],
)
def test_other_keys_values_or_revisions_change_the_hash(pairs):
    assert hash_of(with_keys(*pairs)) != hash_of(with_keys((b"a", b"1"), (b"b", b"2")))


@pytest.mark.parametrize(
    "change",
    [
        {"revision": 9},
        {"leases": {7: LeaseRecord(61)}},
        {"leases": {8: LeaseRecord(60)}},
        {"alarms": frozenset({(1, 1)})},
        {"auth": Auth(users={"eve": User()})},
    ],
)
def test_other_parts_of_the_state_change_the_hash(change):
    machine = with_keys((b"a", b"1"))
    assert hash_of(machine, **change) != hash_of(machine)


@pytest.mark.parametrize(("keys", "value_bytes", "steps"), [(5000, 1, 5), (16, 600_000, 16)])
def test_steps_are_limited_in_keys_and_in_bytes(keys, value_bytes, steps):
    assert len([*hash_state(machine_after([1] * keys, value_bytes).freeze())]) >= steps


def test_each_of_several_large_values_counts():
    machines = [machine_after(terms, 600_000) for terms in ([1, 1, 1], [1, 1, 2], [1, 2, 2], [2, 2, 2])]
    assert len({hash_of(machine) for machine in machines}) == 4
