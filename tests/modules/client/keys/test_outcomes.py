"""Looking up what a transaction has read."""

from raftkv.client.keys.transactions import Get, Outcome
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.costs import lines_run


def outcome_of(*reads):
    request = rpc.TxnRequest(success=[get.operation() for get, _ in reads])
    responses = [{"response_range": {"kvs": [{"key": k, "value": v} for k, v in kvs.items()]}} for _, kvs in reads]
    return Outcome(request, rpc.TxnResponse(succeeded=True, responses=responses))


def test_first_read_that_has_found_the_key_counts():
    outcome = outcome_of((Get("a"), {}), (Get(prefix="a"), {b"a": b"1"}), (Get("a"), {b"a": b"2"}), (Get("b"), {}))
    assert [outcome.get(key) for key in ("a", "ab", "b")] == [b"1", None, None]


def test_lookup_does_not_visit_the_other_keys():
    def cost(count):
        keys = [b"k%d" % n for n in range(count)]
        outcome = outcome_of((Get(prefix="k"), dict.fromkeys(keys, b"v")))
        return lines_run(lambda: [(outcome.get(key), outcome.get(key + b"?")) for key in keys])

    assert cost(500) <= 11 * cost(50)
