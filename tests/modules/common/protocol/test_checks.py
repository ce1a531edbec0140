"""The check of a transaction's puts against its deletions."""

from hypothesis import given
from hypothesis import strategies as st

from raftkv.common.protocol import errors
from raftkv.common.protocol.checks import check_transaction
from raftkv.common.rpc.errors import RpcError
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.costs import lines_run

KEYS = st.sampled_from([b"a", b"a\0", b"b", b"c", b"d", b"e", b"f"])


def put(key):
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key))


def delete(key, end=b""):
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, range_end=end))


@given(st.lists(st.tuples(KEYS, KEYS | st.sampled_from([b"", b"\0"])), max_size=6), KEYS, st.booleans())
def test_put_is_refused_only_within_a_deleted_range(ranges, key, is_nested):
    deletions = [delete(start, end) for start, end in ranges]
    if is_nested:
        deletions = [rpc.RequestOp(request_txn=rpc.TxnRequest(failure=[each])) for each in deletions]
    refusal = None
    try:
        check_transaction(rpc.TxnRequest(success=[put(key), *deletions]))
    except RpcError as error:
        refusal = error.kind
    is_deleted = any(start <= key < end if end else start == key for start, end in ranges)
    assert refusal is (errors.DUPLICATE_KEY if is_deleted else None)


def test_cost_grows_with_the_number_of_operations():
    def cost(count):
        operations = [op for n in range(count) for op in (put(b"new/%d" % n), delete(b"old/%d" % n))]
        return lines_run(lambda: check_transaction(rpc.TxnRequest(success=operations), 2 * count))

    assert cost(500) <= 11 * cost(50)
