"""A transaction may not compare the same keys again and again."""

import pytest

from raftkv.protocol.operations import Code, Operation, encode_operations
from raftkv.protocol.requests import RequestKind, request_operation
from raftkv.rpc import StatusCode
from raftkv.server import comparisons
from raftkv.server.comparisons import find_overlaps, refusal_if_costly
from raftkv.server.oversized import find_oversized
from raftkv.state import key_index
from raftkv.wire.etcd import rpc_pb2 as rpc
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
    assert (refusal_if_costly(machine, find_overlaps(request)) is not None) == is_refused
    for is_forwarded, code in (False, StatusCode.INVALID_ARGUMENT), (True, StatusCode.RESOURCE_EXHAUSTED):
        assert [error.code for error in find_oversized(machine, batch, (), is_forwarded).values()] == [
            code
        ] * is_refused


def test_deleted_keys_do_not_count(machine):
    machine.run(*[Operation(Code.DELETE, b"app/%03d" % n) for n in range(1000)])
    assert refusal_if_costly(machine, find_overlaps(rpc.TxnRequest(compare=[APP] * 10))) is None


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
