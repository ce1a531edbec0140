"""The examples in the documentation of python-etcd3: `python_etcd3.py ADDRESS...`."""

import io
import sys
import threading

import etcd3

host, port = sys.argv[1].split(":")
other_host, other_port = sys.argv[2].split(":")
etcd = etcd3.client(host=host, port=int(port), timeout=20)
other = etcd3.client(host=other_host, port=int(other_port), timeout=20)

# Keys
etcd.put("p3/keys/bar", "doot")
value, metadata = other.get("p3/keys/bar")
assert (value, metadata.key, metadata.version) == (b"doot", b"p3/keys/bar", 1)
assert etcd.get("p3/keys/missing") == (None, None)
assert etcd.put_if_not_exists("p3/keys/new", "1")
assert not etcd.put_if_not_exists("p3/keys/new", "2")
assert etcd.replace("p3/keys/new", "1", "2")
assert [value for value, _ in etcd.get_prefix("p3/keys/", sort_order="descend")] == [b"2", b"doot"]
assert [value for value, _ in etcd.get_range("p3/keys/bar", "p3/keys/baz")] == [b"doot"]
assert etcd.delete("p3/keys/bar")
assert not etcd.delete("p3/keys/bar")
assert etcd.delete_prefix("p3/keys/").deleted == 1

# Transactions
etcd.put("p3/testing", "doot")
succeeded, _ = etcd.transaction(
    compare=[
        etcd.transactions.value("p3/testing") == "doot",
        etcd.transactions.version("p3/testing") > 0,
    ],
    success=[etcd.transactions.put("p3/testing", "success")],
    failure=[etcd.transactions.put("p3/testing", "failure")],
)
assert succeeded
assert etcd.get("p3/testing")[0] == b"success"

# Watches
events, cancel = other.watch_prefix("p3/watch/")
for number in range(3):
    etcd.put(f"p3/watch/{number}", str(number))
assert [next(events).value for _ in range(3)] == [b"0", b"1", b"2"]
cancel()
assert list(events) == []
called = threading.Event()
watch_id = etcd.add_watch_callback("p3/called", lambda response: called.set())
other.put("p3/called", "1")
assert called.wait(20)
etcd.cancel_watch(watch_id)
revision = metadata.mod_revision
assert etcd.watch_once("p3/testing", timeout=20, start_revision=revision).value == b"doot"
try:
    etcd.watch_once("p3/silent", timeout=0.2)
except etcd3.exceptions.WatchTimedOut:
    pass
else:
    raise AssertionError("an event that nobody has caused")

# Leases
lease = other.lease(60)
etcd.put("p3/leased", "1", lease)
assert [response.TTL for response in lease.refresh()] == [60]
assert lease.granted_ttl == 60
assert 0 < lease.remaining_ttl <= 60
assert lease.keys == [b"p3/leased"]
lease.revoke()
assert etcd.get("p3/leased") == (None, None)

# Locks. Waiting for one is left out: that part of the client does not work with today's tenacity, whatever the server.
with etcd.lock("p3-machine", ttl=20) as lock:
    assert lock.is_acquired()
    assert not other.lock("p3-machine").is_acquired()
assert not lock.is_acquired()

# The cluster
members = list(etcd.members)
assert sorted(url for member in members for url in member.client_urls) == sorted(f"http://{a}" for a in sys.argv[1:])
status = etcd.status()
assert status.leader.id in {member.id for member in members}
assert status.db_size > 0
assert list(etcd.list_alarms()) == []
assert etcd.hash()
etcd.defragment()
etcd.compact(etcd.get("p3/testing")[1].mod_revision)
try:
    next(etcd.watch("p3/testing", start_revision=1)[0])
except etcd3.exceptions.RevisionCompactedError as error:
    assert error.compacted_revision > 1  # noqa: PT017
else:
    raise AssertionError("a watch of what has been compacted")
file = io.BytesIO()
etcd.snapshot(file)
assert file.getbuffer().nbytes % 512 == 32
other.close()
etcd.close()
