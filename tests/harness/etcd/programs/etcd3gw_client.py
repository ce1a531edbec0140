"""The examples in the documentation of etcd3gw, which speaks JSON: `etcd3gw_client.py ADDRESS...`."""

import sys
from concurrent.futures import ThreadPoolExecutor, wait

import etcd3gw
from etcd3gw.utils import _encode


def connect(address):
    host, port = address.split(":")
    return etcd3gw.client(host=host, port=int(port), timeout=20)


client, other = connect(sys.argv[1]), connect(sys.argv[2])

# Keys
assert client.put("gw/foo", "bar")
assert other.get("gw/foo") == [b"bar"]
[(value, metadata)] = client.get("gw/foo", metadata=True)
assert (value, metadata["key"], metadata["version"]) == (b"bar", b"gw/foo", "1")
assert client.create("gw/new", "1")
assert not client.create("gw/new", "2")
assert client.replace("gw/new", "1", "2")
assert not client.replace("gw/new", "1", "3")
assert [value for value, _ in client.get_prefix("gw/", sort_order="descend", sort_target="key")] == [b"2", b"bar"]
assert client.delete("gw/foo")
assert not client.delete("gw/foo")
assert client.delete_prefix("gw/")
transaction = {
    "compare": [{"key": _encode("gw/t"), "result": "EQUAL", "target": "VERSION", "version": 0}],
    "success": [{"request_put": {"key": _encode("gw/t"), "value": _encode("success")}}],
    "failure": [{"request_range": {"key": _encode("gw/t")}}],
}
assert client.transaction(transaction)["succeeded"]
assert not client.transaction(transaction).get("succeeded")

# Watches
events, cancel = other.watch_prefix("gw/watched/")
for number in range(3):
    client.put(f"gw/watched/{number}", str(number))
assert [next(events)["kv"]["value"] for _ in range(3)] == [b"0", b"1", b"2"]
cancel()
with ThreadPoolExecutor() as threads:
    once = threads.submit(other.watch_once, "gw/once", timeout=20)
    while not wait([once], 0.05).done:  # nothing tells when the watch has begun
        client.put("gw/once", "1")
assert once.result()["kv"]["value"] == b"1"

# Leases and locks
lease = client.lease(ttl=60)
client.put("gw/leased", "1", lease=lease)
assert 0 < lease.ttl() <= 60
assert lease.refresh() == 60
assert lease.keys() == [b"gw/leased"]
assert lease.revoke()
assert other.get("gw/leased") == []
with client.lock("gw-lock", ttl=60) as lock:
    assert lock.is_acquired()
    assert not other.lock("gw-lock").acquire()
assert not lock.is_acquired()

# The cluster
assert client.status()["version"].startswith("3.")
assert len(client.members()) == len(sys.argv) - 1
