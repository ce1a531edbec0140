"""A transaction with a reserve evicts no more than it can use."""

from uuid import uuid4

import grpc
import pytest

from raftkv import Absent, NotApplied, Put
from raftkv.core.state.record import DEADLINE_BYTES, KEY_OVERHEAD_BYTES
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.client.real_nodes import addresses, client, nodes  # noqa: F401
from tests.support.long_tests import merge_test

# ruff: noqa: F811
pytestmark = merge_test
QUOTA = 10_000


@pytest.fixture
def pages(client):
    client.set_quota(prefix := f"{uuid4().hex}/", QUOTA, evict=True)
    client.set(prefix + "old", "x")
    return prefix


@pytest.mark.parametrize("ttl", [None, 600])
def test_largest_value_stays_and_one_byte_more_is_refused(client, pages, ttl):
    size = QUOTA - len(key := pages + "new") - KEY_OVERHEAD_BYTES - DEADLINE_BYTES * bool(ttl)
    with pytest.raises(NotApplied, match="by this transaction alone") as refused:
        client.transaction(then=Put(key, bytes(size + 1), ttl=ttl), reserve=1)
    assert (refused.value.code, client.get(pages + "old")) == ("INVALID_ARGUMENT", b"x")
    client.transaction(then=Put(key, bytes(size), ttl=ttl), reserve=1)
    assert client.keys(pages) == [key.encode()]


def test_puts_add_up_only_within_a_branch(client, pages):
    one, other = (Put(pages + name, bytes(6000)) for name in "ab")
    assert client.transaction(Absent(pages), one, other, reserve=2)
    with pytest.raises(NotApplied, match="by this transaction alone"):
        client.transaction(Absent(pages), [], [one, other], reserve=2)


def test_spared_keys_still_use_the_reserve_and_a_refusal_names_them(client, pages):
    queue = client.queue(pages + "q", "text")
    with client.lease(600) as lease:
        client.transaction(then=[queue.putting("x" * QUOTA), Put(pages + "held", bytes(QUOTA), lease)], reserve=1)
        assert (queue.count(), client.exists(pages + "held")) == (1, True)
        with pytest.raises(
            NotApplied, match=r"eviction, which spares .* KiB \(jobs, locks and other keys with a lease"
        ):
            client.set(pages + "small", "x")


def test_each_member_refuses_a_nested_transaction_of_etcds_api(client, pages, addresses):
    put = rpc.RequestOp(request_put=rpc.PutRequest(key=pages.encode(), value=bytes(QUOTA)))
    request = rpc.TxnRequest(success=[rpc.RequestOp(request_txn=rpc.TxnRequest(success=[put]))], reserve=1)
    for address in addresses:
        with grpc.insecure_channel(address) as channel, pytest.raises(grpc.RpcError, match="this transaction alone"):
            channel.unary_unary("/etcdserverpb.KV/Txn")(request.SerializeToString(), timeout=30)
    assert client.exists(pages + "old")
