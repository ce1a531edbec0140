"""Makes a sample of the present data formats: `python -m tests.modules.core.storage.make_sample
tests/modules/core/storage/samples/NAME`.

To be run before a release that has changed a format. Three nodes write, save snapshots and make a backup. A client's
session is still open when they stop.
"""

import json
import os
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import threading
from base64 import b64encode
from pathlib import Path

import raftkv
from raftkv.client.coordination.queues.started import StartedJob, mark_started
from raftkv.client.internal import run_on_store
from raftkv.client.store import RemoteStore
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.etcd_calls import Calls

CONFIG = """\
[DEFAULT]
SNAPSHOT_LOG_ENTRIES = 80
SEGMENT_BYTES = 65536
SNAPSHOT_LOG_BYTES = 65536
KEPT_LOG_BYTES = 1024
"""


def main(target):
    target.mkdir()
    (target / "config.ini").write_text(CONFIG)
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    with tempfile.TemporaryDirectory() as name:
        data = Path(name)
        nodes = [start(number, addresses, data, target / "config.ini") for number in (1, 2, 3)]
        with raftkv.Client(addresses, timeout=30) as client:
            client.get("large")  # waits for a leader
            while "unreachable" in {node.role for node in client.status()}:
                pass  # until all members run
            write_by_etcd(addresses[0])
            write(client, data / "backup.raftkv")
            write_together(addresses)
            keys = client.keys()
            state = {key: client.get(key) for key in keys}
            while len({node.applied_index for node in client.status()}) > 1:
                pass  # until all members have all writes
            for node in nodes:
                node.send_signal(signal.SIGTERM)
                assert node.wait(30) == 0
        with tarfile.open(target / "data.tar.xz", "w:xz") as archive:
            for path in sorted(data.iterdir()):
                archive.add(path, path.name)
    encoded = {b64encode(key).decode(): b64encode(value).decode() for key, value in state.items()}
    (target / "expected.json").write_text(json.dumps({"addresses": addresses, "state": encoded}, indent=0) + "\n")


def write_by_etcd(address):
    """Each kind of request that the log can hold."""
    with Calls(address) as calls:
        calls.Lease.LeaseGrant(ID=7, TTL=10**9)
        calls.Lease.LeaseGrant(ID=8, TTL=10**9)
        for n in range(20):
            calls.KV.Put(key=b"etcd/%d" % n, value=b"v", lease=7 + n % 2)
        calls.KV.Put(key=b"etcd/1", value=b"w", prev_kv=True)
        calls.KV.DeleteRange(key=b"etcd/2", range_end=b"etcd/3")
        calls.KV.Txn(success=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"etcd/txn", value=b"v"))])
        calls.Lease.LeaseRevoke(ID=8)
        calls.KV.Compact(revision=3)
        for action in (rpc.AlarmRequest.ACTIVATE, rpc.AlarmRequest.DEACTIVATE):
            calls.Maintenance.Alarm(action=action, memberID=1, alarm=2)
        calls.Auth.RoleAdd(name="role")
        calls.Auth.RoleGrantPermission(name="role", perm={"permType": 2, "key": b"a", "range_end": b"b"})
        calls.Auth.UserAdd(name="user", password="password")
        calls.Auth.UserGrantRole(user="user", role="role")


def write(client, backup):
    client.set(bytes(range(256)), bytes(range(256)))
    for n in range(40):  # enough for several segments
        client.set("large", bytes([n]) * 5000)
    for n in range(60):
        client.set(f"key/{n:02}", f"value {n}")
    for n in range(0, 60, 3):
        client.delete(f"key/{n:02}")
    client.incr("counter", 7)
    client.set_quota("key/", 50_000, evict=True)
    client.put("expiring", "with a lease of its own", ttl=10**9)
    coordinate(client, "before")
    client.backup(backup)
    coordinate(client, "after")
    client.set_if_absent("key/00", "again")
    client.compare_and_set("key/01", "value 1", "changed")
    client.delete("large")
    client.put("expiring", "with another", ttl=10**9)
    client.incr("counter", -2)


def coordinate(client, name):
    """Each operation of times to live, locks and queues, in few entries."""
    client.set(f"{name}/ttl", "v", ttl=10**9)
    client.set_if_absent(f"{name}/absent", "v", ttl=10**9)
    client.incr(f"{name}/limit", ttl=10**9)
    client.incr_existing(f"{name}/limit")
    client.incr_window(f"{name}/window", 10**9)
    client.expire(f"{name}/ttl", 10**8)
    with client.lock(f"{name}/lock"), client.semaphore(f"{name}/semaphore", 2):
        pass
    client.run_once(f"{name}/once", lambda: None)
    queue = client.queue(f"{name}/queue")
    for id, delay in (("done", 0), ("returned", 0), ("delayed", 10**9)):
        queue.put(id, delay, id=id)
    queue.take().ack()
    queue.take().release()
    client.queue(f"{name}/urgent").put("job", priority=5, expires=10**9)
    client.queue_group([f"{name}/empty", f"{name}/urgent"]).take().release()
    ordered = client.queue(f"{name}/ordered")
    client.transaction(then=[ordered.putting(id, id=id, ordering_key="anna") for id in ("failed", "z", "y")])
    ordered.put("x", id="x", ordering_key="anna")
    ordered.take().fail("a reason")
    ordered.pause()
    serve_tenant(client, name)


def serve_tenant(client, name):
    """Guarded writes, limits, a take by prefix, a kept result, and started jobs: one is abandoned, and one held."""
    with client.lock(f"{name}/lock"):
        client.set(f"{name}/guarded", "v")
    tenant = client.queue(f"{name}/hooks/anna")
    tenant.set_limits(running=2, per_second=0.001)
    client.transaction(then=[tenant.putting(id, id=id) for id in ("kept", "limited")])
    stop = threading.Event()
    client.queue_group(prefix=f"{name}/hooks/", keep=10**9).work(lambda job: stop.set() or 200, stop=stop)
    queue = client.queue(f"{name}/started", ttl=10**6)
    for id in b"abandoned", b"held":
        queue.put("task", id=id.decode())
        job = queue.take()
        lease = client.entry(job.compare().key).lease
        assert run_on_store(client, mark_started, StartedJob(job.queue, id, lease, job.token, None))
        if id == b"abandoned":
            run_on_store(client, RemoteStore.revoke, lease)


def write_together(addresses):
    """Writes that reach the leader during one sync share an entry."""
    clients = [raftkv.Client(addresses) for _ in range(6)]
    for _ in range(3):
        for write in [client.incr_async("together") for client in clients]:
            write.result()
    for client in clients:
        client.close()


def start(number, addresses, data, config):
    program = Path(raftkv.__file__).parents[1] / "raft_node.py"
    options = ["--data-dir", data / f"n{number}", "--config", config]
    environment = {**os.environ, "RAFTKV_NAME": f"member-{number}"}
    return subprocess.Popen([sys.executable, program, str(number), *addresses, *options], env=environment)


def free_ports(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


if __name__ == "__main__":
    main(Path(sys.argv[1]))
