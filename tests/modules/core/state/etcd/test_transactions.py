"""Transactions of etcd's API: comparisons, order, revisions."""

import random
from types import SimpleNamespace

import pytest

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import Code, Operation, Status, encode_operations
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.core.raft.types import EntryKind
from raftkv.core.state.etcd import responses
from raftkv.core.state.etcd.ranges import select_range
from raftkv.core.state.hooks import Hooks
from raftkv.core.state.term_settings import TermSettings
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.harness.etcd.generator import Generator
from tests.support.long_tests import LONG, slow_variants
from tests.support.machines import digest_of, record_of
from tests.support.request_machine import Machine


@pytest.fixture
def machine():
    machine = Machine()
    machine.write(b"a", b"1")
    machine.write(b"b", b"2")
    return machine


def put(key, value, **fields):
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, **fields))


def has_value(key, value, range_end=b""):
    return rpc.Compare(key=key, range_end=range_end, target=rpc.Compare.VALUE, value=value)


def transact(machine, compare=(), success=(), failure=()):
    request = rpc.TxnRequest(compare=compare, success=success, failure=failure)
    [result] = machine.run(request_operation(RequestKind.TXN, request))
    assert result.status is (Status.DONE if result.response.succeeded else Status.NOT_DONE)
    return result.response


def test_comparison_of_a_range_concerns_all_its_keys(machine):
    assert not transact(machine, [has_value(b"a", b"1", range_end=b"c")]).succeeded
    machine.write(b"b", b"1")
    assert transact(machine, [has_value(b"a", b"1", range_end=b"c")]).succeeded


@pytest.mark.parametrize("leases", [(0, 0, 0), (0, 5, 0), (5, 5, 5), (5, 6, 5)])
@pytest.mark.parametrize("result", ["EQUAL", "NOT_EQUAL", "LESS", "GREATER"])
@pytest.mark.parametrize("given", [0, 5])
def test_leases_of_a_range_compare_like_those_of_its_keys(machine, leases, result, given):
    machine.grant(5, 10)
    machine.grant(6, 10)
    keys = b"x1", b"x2", b"x3"
    transact(machine, success=[put(key, b"", lease=lease) for key, lease in zip(keys, leases, strict=True)])

    def holds(key, range_end=b""):
        compare = rpc.Compare(key=key, range_end=range_end, target="LEASE", result=result, lease=given)
        return transact(machine, [compare]).succeeded

    assert holds(b"x", b"y") == all(map(holds, keys))


def test_all_comparisons_have_to_hold(machine):
    assert transact(machine, [has_value(b"a", b"1"), has_value(b"b", b"2")]).succeeded
    assert not transact(machine, [has_value(b"a", b"1"), has_value(b"b", b"1")]).succeeded


def test_comparisons_do_not_see_what_the_transaction_writes(machine):
    inner = rpc.TxnRequest(compare=[has_value(b"a", b"1")], success=[put(b"b", b"yes")], failure=[put(b"b", b"no")])
    response = transact(machine, success=[put(b"a", b"new"), rpc.RequestOp(request_txn=inner)])
    assert response.responses[1].response_txn.succeeded
    assert machine.get(b"b") == b"yes"


def test_read_sees_the_writes_before_it(machine):
    read = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a"))
    before, _, after = transact(machine, success=[read, put(b"a", b"new"), read]).responses
    assert [each.response_range.kvs[0].value for each in (before, after)] == [b"1", b"new"]


def test_transaction_takes_one_revision_and_none_if_it_writes_nothing(machine):
    transact(machine, success=[put(b"a", b"x"), put(b"b", b"x"), put(b"c", b"x")])
    assert {record_of(machine, key).mod_revision for key in (b"a", b"b", b"c")} == {machine.revision} == {3}
    nothing = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"none"))
    transact(machine, success=[nothing])
    machine.run(request_operation(RequestKind.DELETE_RANGE, nothing.request_delete_range))
    assert machine.revision == 3


@pytest.mark.parametrize("is_transaction", [False, True])
def test_id_of_a_lease_counts_towards_the_limit_of_the_state(is_transaction):
    def put_with_lease(limit):
        machine = Machine(TermSettings(bytes(16), 100, 10**6, 1000, limit, 100, 1 << 20))
        machine.run(request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=10)))
        if is_transaction:
            request = rpc.TxnRequest(success=[put(b"k", b"value", lease=7)])
            [result] = machine.run(request_operation(RequestKind.TXN, request))
        else:
            result = machine.write(b"k", b"value", lease=7)
        return result.status, machine.state_bytes

    _, size = put_with_lease(0)
    assert put_with_lease(size) == (Status.DONE, size)
    assert put_with_lease(size - 1) == (Status.FAILED, 0)


@pytest.mark.parametrize("seed", range(100 if LONG else 3))
@slow_variants
def test_reads_are_left_out_if_nobody_waits_for_them_and_change_nothing_else(seed, monkeypatch):
    """Members for which this differs must still agree. A log may have requests that the leader would refuse now."""
    generator, machines, statuses, reads = Generator(random.Random(seed)), [Machine(), Machine()], set(), [0, 0]

    def count_and_read(store, request):
        reads[machines.index(store)] += 1
        return select_range(store, request)

    monkeypatch.setattr(responses, "select_range", count_and_read)
    for machine, needs_responses in zip(machines, (True, False), strict=True):
        machine.needs_responses = needs_responses
    for _ in range(300):
        request = generator.txn()
        for op in request.success:
            if op.HasField("request_range") and generator.chance(0.3):
                op.request_range.sort_target = 9
                op.request_range.count_only = generator.chance(0.5)
        (expected,), (result,) = (machine.run(request_operation(RequestKind.TXN, request)) for machine in machines)
        assert result == expected, request
        assert result.response is None
        assert digest_of(machines[0]) == digest_of(machines[1]), request
        generator.observe(machines[0].revision + 1)
        statuses.add((result.status, result.value if result.status is Status.FAILED else 0))
    assert reads[0] > reads[1] == 0
    assert {(Status.DONE, 0), (Status.FAILED, errors.MALFORMED.number)} <= statuses


def test_member_that_has_forwarded_a_transaction_gets_its_response():
    results = []
    observer = SimpleNamespace(session=0, applied=lambda session, applied: results.extend(applied))
    machine = Machine(hooks=Hooks(session_observer=lambda: observer))
    machine.write(b"a", b"1")
    [opened] = machine.run(Operation(Code.OPEN_SESSION))
    observer.session = opened.value
    machine.needs_responses = False  # this member is not the leader
    read = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a"))
    operation = request_operation(RequestKind.TXN, rpc.TxnRequest(success=[read]))._replace(sequence=1)
    machine.enter(EntryKind.BATCH, encode_operations([operation], opened.value, 1))
    [(_, result)] = results
    assert result.response.responses[0].response_range.kvs[0].value == b"1"
