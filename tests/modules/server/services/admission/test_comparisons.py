"""A transaction may not compare the same keys again and again."""

import pytest

from raftkv.common.protocol.operations import Code, Operation, encode_operations
from raftkv.common.protocol.requests import RequestKind, request_operation
from raftkv.common.rpc import StatusCode
from raftkv.core.state import key_index
from raftkv.server.services.admission import comparisons
from raftkv.server.services.admission.comparisons import refusal_if_costly
from raftkv.server.services.admission.oversized import find_oversized
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.compiled import plain_only
from tests.support.costs import lines_run, peak_bytes
from tests.support.request_machine import Machine

APP = rpc.Compare(key=b"app/", range_end=b"app0")


@pytest.fixture(params=["sorted", "unsorted", "sampled"])
def machine(request, monkeypatch):
    """A store with 1,000 keys under app/, in which a transaction may make 1,500 further visits."""
    monkeypatch.setattr(comparisons, "MAX_FURTHER_VISITS", 1500)
    machine = Machine()
    machine.run(*[Operation(Code.SET, b"app/%03d" % n) for n in range(1000)])
    if request.param == "sorted":
        machine.index.merge(1000)
    elif request.param == "sampled":
        monkeypatch.setattr(key_index, "_SAMPLED_KEYS", 100)
    return machine


def nested(**fields):
    return rpc.RequestOp(request_txn=rpc.TxnRequest(**fields))


@pytest.mark.parametrize(
    ("fields", "is_refused"),
    [
        ({"compare": [APP] * 3}, False),
        ({"compare": [APP] * 4}, True),
        ({"compare": [rpc.Compare(key=b"\0", range_end=b"\0")] * 4}, True),
        ({"compare": [rpc.Compare(key=b"app/00%d" % n, range_end=b"b") for n in range(4)]}, True),
        ({"compare": [APP], "failure": [nested(compare=[APP], success=[nested(compare=[APP])] * 2)]}, True),
        ({"compare": [rpc.Compare(key=b"app/00", range_end=b"app/01")] * 128}, False),
        ({"compare": [rpc.Compare(key=b"other/", range_end=b"other0")] * 128}, False),
        ({"compare": [rpc.Compare(key=b"app0", range_end=b"app/")] * 128}, False),
        ({"compare": [rpc.Compare(key=b"app/%d" % n, range_end=b"app/%d~" % n) for n in range(10)] * 2}, False),
    ],
)
def test_only_repeated_visits_of_many_keys_are_refused(machine, fields, is_refused):
    request = rpc.TxnRequest(**fields)
    batch = encode_operations([request_operation(RequestKind.TXN, request)], 0, 0)
    assert (refusal_if_costly(machine, request) is not None) == is_refused
    for is_forwarded, code in (False, StatusCode.INVALID_ARGUMENT), (True, StatusCode.RESOURCE_EXHAUSTED):
        assert [error.code for error in find_oversized(machine, batch, (), is_forwarded).values()] == [
            code
        ] * is_refused


def transaction(*compare, **fields):
    return request_operation(RequestKind.TXN, rpc.TxnRequest(compare=compare, **fields))


def refused_in(machine, operations, is_forwarded=False):
    return sorted(find_oversized(machine, encode_operations(operations, 0, 0), (), is_forwarded))


def test_transactions_of_a_batch_share_the_limit_unless_they_are_of_several_clients(machine):
    few = rpc.Compare(key=b"app/00", range_end=b"app/01")
    operations = [*[transaction(APP)] * 5, transaction(few), transaction(rpc.Compare(key=b"app/000"))]
    assert refused_in(machine, operations) == [3, 4]
    assert refused_in(machine, operations, is_forwarded=True) == []


def test_transactions_of_kubernetes_and_of_etcds_locks_take_nothing_of_the_limit(machine, monkeypatch):
    monkeypatch.setattr(comparisons, "MAX_FURTHER_VISITS", 0)
    key = b"app/\x82\x04"  # it looks like the tag of a range's end
    put, get = {"request_put": {"key": key}}, {"request_range": {"key": key}}
    owner = {"request_range": {"key": b"app/", "range_end": b"app0", "sort_target": "CREATE", "limit": 1}}
    update = transaction(rpc.Compare(key=key, target=rpc.Compare.MOD), success=[put], failure=[get])
    lock = transaction(rpc.Compare(key=key, target=rpc.Compare.CREATE), success=[put, owner], failure=[get, owner])
    assert refused_in(machine, [update, lock] * 100 + [transaction(APP)]) == []


def test_refused_transaction_takes_nothing_of_the_limit(machine):
    assert refused_in(machine, [transaction(*[APP] * 4), transaction(*[APP] * 3)]) == [0]


def test_batch_may_compare_any_number_of_separate_ranges(machine, monkeypatch):
    monkeypatch.setattr(comparisons, "MAX_FURTHER_VISITS", 0)
    ranges = [rpc.Compare(key=b"app/%d" % n, range_end=b"app/%d~" % n) for n in range(10)]
    assert refused_in(machine, [*map(transaction, ranges * 2)]) == []


@pytest.mark.parametrize(
    "write",
    [
        lambda key: Operation(Code.SET, key),
        lambda key: request_operation(RequestKind.PUT, rpc.PutRequest(key=key)),
        lambda key: transaction(failure=[nested(success=[{"request_put": {"key": key}}])]),
    ],
)
def test_keys_that_the_batch_creates_count(machine, write):
    writes = [write(b"new/%d" % n) for n in range(200)]
    costly = transaction(*[rpc.Compare(key=b"new/", range_end=b"new0")] * 10)
    assert refused_in(machine, [*writes, costly]) == [200]
    assert refused_in(machine, [costly, *writes]) == []


def test_unsorted_keys_are_sampled_once_for_a_batch(machine):
    def cost(count):
        empty = rpc.Compare(key=b"other/", range_end=b"other0")
        return lines_run(lambda: refused_in(machine, [transaction(*[empty] * 3)] * count))

    assert cost(50) - cost(1) <= 49 * 200


def test_deleted_keys_do_not_count(machine):
    machine.run(*[Operation(Code.DELETE, b"app/%03d" % n) for n in range(1000)])
    assert refusal_if_costly(machine, rpc.TxnRequest(compare=[APP] * 10)) is None


@plain_only
def test_many_ranges_do_not_each_search_the_unsorted_keys():
    def cost(ranges):
        machine = Machine()
        machine.run(*[Operation(Code.SET, b"app/%d" % n) for n in range(2100)])
        deletions = [{"request_delete_range": {"key": b"app/%d" % n, "range_end": b"app/%d\0" % n}} for n in ranges]
        operation = request_operation(RequestKind.TXN, rpc.TxnRequest(success=deletions))
        lines = lines_run(lambda: machine.run(operation))
        assert machine.index.count(b"", None) == len(machine) == 2100 - len(ranges)
        return lines

    assert cost(range(400)) <= 2 * cost(range(40))


def test_comparison_does_not_copy_a_large_value():
    machine = Machine()
    machine.write(b"k", bytes(1 << 19))
    compare = rpc.Compare(key=b"k", target=rpc.Compare.VALUE, result=rpc.Compare.GREATER, value=bytes(2))
    results = []
    operation = request_operation(RequestKind.TXN, rpc.TxnRequest(compare=[compare]))
    assert peak_bytes(lambda: results.extend(machine.run(operation))) < 1 << 17
    assert results[0].response.succeeded
