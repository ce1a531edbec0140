"""Leases, their frozen copies, their renewals, and leases that end with their keys."""

import pytest

from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.requests import ENDS_WITH_KEYS, RequestKind, put_operation, request_operation
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.etcd.leases import LeaseRecord, Leases, encode_renewals
from raftkv.core.state.snapshot_format import decode, encode
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.request_machine import Machine


@pytest.fixture
def leases():
    return Leases({number: LeaseRecord(60, {b"k%d" % number}) for number in range(100)})


def test_frozen_copy_never_changes(leases):
    first = leases.frozen()
    leases.attach(1, b"new")
    second = leases.frozen()
    leases.detach(1, b"k1")
    leases[100] = LeaseRecord(60)
    leases.attach(100, b"another")
    del leases[2]
    assert [copy[1].keys for copy in (first, second, leases)] == [{b"k1"}, {b"k1", b"new"}, {b"new"}]
    assert [(len(copy), 2 in copy) for copy in (first, second, leases)] == [(100, True), (100, True), (100, False)]


def test_restored_leases_do_not_change_the_copy_that_they_come_from(leases):
    copy = leases.frozen()
    Leases(copy).attach(1, b"new")
    assert copy[1].keys == leases[1].keys == {b"k1"}


def test_freezing_copies_only_the_leases_that_change_afterwards(leases):
    copy = leases.frozen()
    leases.attach(1, b"new")
    leases.attach(1, b"newer")
    leases.detach(2, b"k2")
    assert [number for number in copy if copy[number] is not leases[number]] == [1, 2]
    assert copy[1].grant is leases[1].grant, "its deadline stays valid"


def test_renewal_changes_no_frozen_copy(leases):
    copy = leases.frozen()
    leases.renew(1, 500)
    leases.attach(1, b"new")
    assert (copy[1], leases[1]) == (LeaseRecord(60, {b"k1"}), LeaseRecord(60, {b"k1", b"new"}, 500))


OF_KEYS, OWN = 1, 2


def with_two_leases(has_renewals=True):
    machine = Machine()
    if has_renewals:
        machine.enter(EntryKind.RENEWALS, b"", 100)
    for id, mark in (OF_KEYS, ENDS_WITH_KEYS), (OWN, b""):
        machine.run(request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=id, TTL=60), mark))
    return machine


def transaction(*operations):
    return request_operation(RequestKind.TXN, rpc.TxnRequest(success=operations))


DETACHING = {
    "SET": Operation(Code.SET, b"k", b"v"),
    "DEL": Operation(Code.DELETE, b"k"),
    "CAS": Operation(Code.COMPARE_AND_SET, b"k", b"v", b"1"),
    "Put": put_operation(rpc.PutRequest(key=b"k")),
    "DeleteRange": request_operation(RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"a", range_end=b"z")),
    "Txn": transaction({"request_delete_range": {"key": b"k"}}),
}
KEEPING = {
    "INCR": Operation(Code.INCREMENT, b"k", b"1"),
    "ignore_lease": put_operation(rpc.PutRequest(key=b"k", ignore_lease=True)),
    "the same lease": put_operation(rpc.PutRequest(key=b"k", lease=OF_KEYS)),
    "moved": transaction({"request_delete_range": {"key": b"k"}}, {"request_put": {"key": b"l", "lease": OF_KEYS}}),
}


@pytest.mark.parametrize("operation", DETACHING.values(), ids=DETACHING)
@pytest.mark.parametrize(("lease", "left"), [(OF_KEYS, [OWN]), (OWN, [OF_KEYS, OWN])])
def test_only_a_lease_that_was_granted_for_its_keys_ends_with_the_last_one(operation, lease, left):
    machine = with_two_leases()
    machine.write(b"k", b"1", lease=lease)
    machine.run(operation)
    assert list(machine.leases) == left


@pytest.mark.parametrize("operation", KEEPING.values(), ids=KEEPING)
def test_lease_stays_while_it_has_a_key(operation):
    machine = with_two_leases()
    for key in b"k", b"other":
        machine.write(key, b"1", lease=OF_KEYS)
    machine.write(b"other")
    machine.run(operation)
    assert len(machine.leases[OF_KEYS].keys) == 1


def test_lease_outlives_its_keys_while_members_of_an_earlier_version_may_apply_the_grant():
    machine = with_two_leases(has_renewals=False)
    machine.enter(EntryKind.RENEWALS, b"")
    machine.write(b"k", lease=OF_KEYS)
    machine.write(b"k")
    assert OF_KEYS in machine.leases


def test_first_entry_of_renewals_renews_the_leases_that_it_does_not_name():
    """The log of an earlier version lacks their renewals, so they would end early."""
    machine = with_two_leases(has_renewals=False)
    machine.enter(EntryKind.RENEWALS, b"", 500)
    machine.enter(EntryKind.RENEWALS, b"", 900)
    assert [lease.renewed_ms for lease in machine.leases.values()] == [500, 500]


class File:
    name = "snapshot"

    def __init__(self, data):
        self.size, self.read = len(data), lambda offset, length: data[offset : offset + length]


def test_snapshot_has_the_renewals_and_the_leases_that_end_with_their_keys():
    machine = with_two_leases()
    machine.enter(EntryKind.RENEWALS, encode_renewals([OWN, 99]), 700)
    _, state = decode(File(b"".join(encode(machine.freeze(), b""))))
    assert state.has_renewals
    assert state.leases == {OF_KEYS: LeaseRecord(60, set(), 100, ends_with_keys=True), OWN: LeaseRecord(60, set(), 700)}


def test_restoring_leased_keys_sends_no_heartbeats():
    """A snapshot is installed between `ready` and `advance`, when the algorithm takes no input."""
    leader, follower, pauses = Machine(), Machine(), []
    leader.leases[7] = LeaseRecord(60)
    leader.put(b"k", b"v", 7, 1)
    follower.pause = lambda: pauses.append(True)
    follower.restore(leader.freeze())
    assert (len(follower), pauses) == (1, [])
