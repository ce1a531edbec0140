"""What the virtual machine runs: python -m tests.harness.vm.loads NAME. It changes control groups, so never run it
elsewhere.

Each load starts nodes with the default limits, and fails if the kernel kills one, or an acknowledged write is missing.
"""

import base64
import itertools
import json
import os
import shutil
import socket
import subprocess
import sys
from collections import deque
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from raftkv import NotApplied
from tests.support.processes import Cluster, wait_until

MIB = 1 << 20
LIMIT = 256 * MIB
DISK = Path("/run/disk")
GROUP = Path("/sys/fs/cgroup/container")
PAGE = os.urandom(100_000)
PATIENCE_S = 600
SLOW_MACHINE = {"ELECTION_TIMEOUT": 20}
"""An emulated processor is twenty times slower than a real one. This keeps the members from electing all the time."""

acknowledged = {"first": b"value"}
"""What the store must have after the load, and a restart."""

_ENTER = f"echo $$ >{GROUP}/node/cgroup.procs"
_AS_IN_PROXMOX = (
    f"sed 's/^MemTotal.*/MemTotal: {LIMIT >> 10} kB/' /proc/meminfo >/run/meminfo && "
    "mount --bind /run/meminfo /proc/meminfo && umount /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup"
)
"""The limit is on a parent that the container's namespace hides, and only /proc/meminfo shows it."""


def start(cluster):
    for node in cluster.nodes:
        node.launch()
    for node in cluster.nodes:
        node.wait_ready(PATIENCE_S)


@contextmanager
def nodes(limit_file=None, size=1, directory=DISK, is_hidden=False):
    """Yield a cluster and its client. `limit_file` is the file of the nodes' control group that gets the limit."""
    with Cluster(directory, size, SLOW_MACHINE if size > 1 else {}) as cluster:
        if limit_file:
            (GROUP / "node").mkdir(parents=True)
            (GROUP / limit_file).write_text(str(LIMIT))
            hidden = ("unshare", "--cgroup", "--mount", "sh", "-c", f'{_AS_IN_PROXMOX} && exec "$@"', "sh")
            cluster.launcher = lambda _: ["sh", "-c", f'{_ENTER} && exec "$@"', "sh", *(hidden if is_hidden else ())]
        try:
            start(cluster)
            client = cluster.client(timeout=PATIENCE_S)
            client.set("first", acknowledged["first"])
            yield cluster, client
            assert all(node.is_running for node in cluster.nodes), "a node has ended"
            print("peak of each node, MiB:", *(peaks := [*map(peak_mib, cluster.nodes)]))
            if limit_file:  # above memory.high the kernel kills nothing, but lets the node crawl
                assert max(peaks) < LIMIT // MIB
            cluster.kill()
            start(cluster)
            assert [key for key, value in acknowledged.items() if client.get(key) != value] == []
        except BaseException:
            print(cluster.last_words())
            raise
        finally:
            if limit_file:
                print("events:", *(GROUP / "memory.events").read_text().split())
        assert "oom_kill 0" in Path("/proc/vmstat").read_text().splitlines(), "the kernel has killed a process"


def peak_mib(node):
    return int(Path(f"/proc/{node.process.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


def write(client, keys, value, window):
    """Write until the keys end, or the store refuses one. Returns the keys that were written, and the refusal."""
    pending, written, refusal = deque(), [], None
    for key in keys:
        pending.append((key, client.set_async(key, value)))
        if len(pending) >= window and (refusal := _finish(pending, written)):
            break
    while pending:
        refusal = _finish(pending, written) or refusal
    return written, refusal


def _finish(pending, written):
    key, future = pending.popleft()
    if isinstance(error := future.exception(), NotApplied) and "full" in str(error):
        return error
    future.result()
    written.append(key)
    return None


def fill_and_rewrite(client, rewrites=2):
    """Fill the store with large values, and overwrite them."""
    keys, refusal = write(client, (f"pages/{number}" for number in itertools.count()), PAGE, 20)
    print(f"{len(keys)} values of 100 kB, then: {refusal}")
    for version in range(rewrites):
        value = PAGE[1:] + b"%d" % version
        assert write(client, keys, value, 20)[1] is None
        acknowledged.update(dict.fromkeys(keys, value))
    return keys


def connect_many(stack, node, count):
    host, _, port = node.address.partition(":")
    return [stack.enter_context(socket.create_connection((host, int(port)), PATIENCE_S)) for _ in range(count)]


def http_request(path, **fields):
    body = json.dumps({name: base64.b64encode(value).decode() for name, value in fields.items()}).encode()
    return b"POST /v3/%b HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: %d\r\n\r\n%b" % (path, len(body), body)


def full_container():
    with nodes("memory.max") as (_, client):
        keys = fill_and_rewrite(client)
        assert client.backup(DISK / "backup.raftkv").keys > len(keys) > 500


def memory_high():
    with nodes("memory.high") as (_, client):
        fill_and_rewrite(client)


def limit_only_in_meminfo():
    with nodes("memory.max", is_hidden=True) as (_, client):
        fill_and_rewrite(client)


def whole_machine():
    with nodes() as (_, client):
        fill_and_rewrite(client)


def files_on_a_tmpfs():
    (directory := Path("/run/volume")).mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1g", "none", directory], check=True)
    with nodes("memory.max", directory=directory) as (_, client):
        fill_and_rewrite(client, rewrites=6)


def members_on_one_disk():
    with nodes(size=3) as (_, client):
        fill_and_rewrite(client, rewrites=6)
        print(shutil.disk_usage(DISK).free // MIB, "MiB are free")


def concurrent_large_puts():
    request = http_request(b"kv/put", key=b"report", value=os.urandom(1_000_000))
    with nodes("memory.max") as (cluster, client), ExitStack() as stack:
        unsent = dict.fromkeys(connect_many(stack, cluster[1], 100), memoryview(request))
        connections = [*unsent]

        def send_some():
            for connection, rest in [*unsent.items()]:
                connection.setblocking(False)
                try:
                    unsent[connection] = rest[connection.send(rest[: 1 << 18]) :]
                except BlockingIOError:  # the node slows this client down
                    pass
                except ConnectionError:  # or refuses it
                    unsent[connection] = b""
            return not any(unsent.values())

        wait_until(send_some, "all requests are sent", PATIENCE_S)
        statuses = []
        for connection in connections:
            connection.settimeout(PATIENCE_S)
            with suppress(ConnectionError):
                statuses.append(connection.recv(12)[9:])
        print(f"{statuses.count(b'200')} of 100 puts have succeeded")
        assert len(client.get("report")) == 1_000_000


def clients_that_stop_reading():
    with nodes("memory.max") as (cluster, client), ExitStack() as stack:
        write(client, (f"pages/{number}" for number in itertools.count()), PAGE, 20)
        client.delete_prefix("pages/1")
        client.set("report", os.urandom(1_000_000))
        for connection in connect_many(stack, cluster[1], 200):
            with suppress(ConnectionError):
                connection.sendall(http_request(b"kv/range", key=b"report") * 5)
                connection.recv(1, socket.MSG_PEEK)  # the response has begun
        stat = dict(line.split() for line in (GROUP / "memory.stat").read_text().splitlines())
        print(f"socket buffers: {int(stat['sock']) // MIB} MiB")
        client.set("small", "served")


def freed_small_keys():
    with nodes("memory.max") as (_, client):
        for size in 400, 300:
            keys = (f"{'sessions' if number % 10 else 'users'}/{size}/{number}" for number in itertools.count())
            write(client, keys, b"x" * size, 1000)
            client.delete_prefix("sessions/")
        fill_and_rewrite(client)


def mirror_of_a_large_store():
    with nodes("memory.max") as (_, client):
        count = client.status()[0].quota_bytes * 8 // 10 // len(PAGE)
        assert write(client, (f"pages/{number}" for number in range(count)), PAGE, 20)[1] is None
        with client.mirror("pages/") as mirror:
            assert len(mirror) == count


LOADS = {
    load.__name__: load
    for load in (
        *(full_container, memory_high, limit_only_in_meminfo, whole_machine, files_on_a_tmpfs, members_on_one_disk),
        *(concurrent_large_puts, clients_that_stop_reading, freed_small_keys, mirror_of_a_large_store),
    )
}

if __name__ == "__main__":
    if not DISK.is_mount():
        sys.exit("this runs only inside the virtual machine: RAFTKV_LONG_TESTS=1 scripts/test.sh tests/vm")
    LOADS[sys.argv[1]]()
