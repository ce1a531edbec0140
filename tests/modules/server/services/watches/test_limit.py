"""The limits on the watches of all clients, and on their unread events."""

import pytest

from raftkv.server.services.watches.limit import WatchLimit
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.server.services.watches.test_hub import Client


def refusal(client, key=b"k", **fields):
    client.watch(key=key, **fields)
    return client.responses[-1].cancel_reason


def test_one_address_leaves_watches_to_others():
    limit = WatchLimit(3, 0.7, 1 << 20)
    one, other = Client(limit=limit), Client(limit=limit, host="10.0.0.2")
    assert [refusal(one), refusal(one)] == ["", ""]
    assert "MAX_SHARE_PER_ADDRESS" in refusal(one)
    assert refusal(other) == ""
    assert "MAX_WATCHES" in refusal(other)


def test_long_key_counts_as_several_watches():
    assert "MAX_WATCHES" in refusal(Client(limit=WatchLimit(3, 1, 1 << 20)), bytes(3072))


@pytest.mark.parametrize("end", ["cancelled", "compacted", "disconnected"])
def test_watch_counts_until_its_end(end):
    client = Client(max_changes=2, limit=(limit := WatchLimit(1, 1, 1 << 20)))
    for _ in range(20):
        client.write(b"v")
    assert refusal(client, start_revision=2 * (end == "compacted")) == ""
    if end == "cancelled":
        client.request(cancel_request=rpc.WatchCancelRequest())
    elif end == "disconnected":
        client._stream.over()
    client.work()
    assert (limit.used, client.account.watches) == (0, 0)


def test_events_beyond_the_budget_wait_in_the_history():
    limit = WatchLimit(10, 1, 1500)
    clients = gone, slow, fast = [Client(limit=limit) for _ in range(3)]
    for client in clients:
        client.watch(key=b"k")
        client.reads = client is fast
        for _ in range(5):
            client.write(bytes(1000))
            client.work()
    assert [len(client.events()) for client in clients] == [2, 1, 5]
    slow.read_all()
    slow.work()
    gone._stream.over()
    gone.work()
    assert (slow.events(), limit.unsent_bytes) == (fast.events(), 0)
    gone.read_all()
    assert limit.unsent_bytes == 0


def test_key_has_a_limit_unless_it_is_stored():
    stored = b"stored key"
    client = Client(limit=WatchLimit(10, 1, 1 << 20, 5, {stored: b"record"}.get))
    assert [refusal(client, b"12345"), refusal(client, stored)] == ["", ""]
    assert "the key has 6 bytes; at most 5" in refusal(client, b"123456")
    assert "the key has 6 bytes; at most 5" in refusal(client, b"1", range_end=b"123456")
    assert "the key has 10 bytes; at most 5" in refusal(client, stored, range_end=b"t")
