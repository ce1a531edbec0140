"""Gives real nodes a small disk, makes them believe that they have little memory, and fills them.

No real control group is used. In a mount namespace of its own, a node finds files that state its limit, and a thread
watches its peak memory.
"""

import contextlib
import itertools
import os
import shutil
import subprocess
import threading
from collections import deque
from pathlib import Path

import pytest

from raftkv import NotApplied
from raftkv.tools.doctor.diagnosis import diagnose

MIB = 1 << 20
PAGE = os.urandom(100_000)
ALL = (1, 2, 3)
SMALL_MEMORY = dict.fromkeys(ALL, 256)
SMALL_DISK = dict.fromkeys(ALL, 1024)
_CONTAINER = (
    "mount -t tmpfs none /sys/fs/cgroup && mkdir /sys/fs/cgroup/memory && "
    # `small_disk` stands for a real disk, so the node must not see that it is a tmpfs.
    "mount --bind /dev/null /proc/$$/mountinfo && "
    'echo {} | tee /sys/fs/cgroup/memory.max >/sys/fs/cgroup/memory/memory.limit_in_bytes && exec "$@"'
)


@contextlib.contextmanager
def small_disk(directory, megabytes):
    """A small file system in memory. Skips the test where it can't be mounted."""
    directory.mkdir(mode=0o700, parents=True)
    mount = ["mount", "-t", "tmpfs", "-o", f"mode=700,size={megabytes}m", "raftkv-test", str(directory)]
    done = subprocess.run(mount, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"needs to mount a file system: {done.stderr.strip()}")
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", str(directory)], check=True)


def enlarge_disk(directory, megabytes):
    subprocess.run(["mount", "-o", f"remount,size={megabytes}m", str(directory)], check=True)


def in_container(megabytes):
    """The words before a command that shall see this limit. Skips the test where that is not possible."""
    words = ["unshare", "-rm", "sh", "-c", _CONTAINER.format(megabytes * MIB), "sh"]
    if not shutil.which("unshare") or subprocess.run([*words, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs a mount namespace")
    return words


def memory_of(node, kind="RssAnon"):
    """A figure of /proc/PID/status, in MiB; 0 if the node does not run."""
    with contextlib.suppress(OSError, AttributeError, IndexError):
        return int(Path(f"/proc/{node.process.pid}/status").read_text().partition(f"{kind}:")[2].split()[0]) >> 10
    return 0


class SmallMachines:
    """The machines of a cluster's nodes. `memory` and `disk` are in MiB, by node; a node without one has no limit."""

    def __init__(self, cluster, memory=None, disk=None):
        self.memory = dict(memory or {})
        self.disk = dict(disk or {})
        self.peak_memory = {node.id: 0 for node in cluster.nodes}
        self.peak_disk = dict.fromkeys(self.disk, 0)
        self._cluster = cluster
        self._stack = contextlib.ExitStack()
        self._ended = threading.Event()

    def __enter__(self):
        cluster = self._cluster
        cluster.launcher = lambda node: in_container(self.memory[node.id]) if node.id in self.memory else ()
        with contextlib.ExitStack() as stack:
            for id, megabytes in self.disk.items():
                stack.enter_context(small_disk(cluster[id].data_dir, megabytes))
            stack.callback(cluster.kill)
            watcher = threading.Thread(target=self._watch)
            watcher.start()
            stack.callback(watcher.join)
            stack.callback(self._ended.set)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def _watch(self):
        while not self._ended.wait(0.02):
            self._measure()

    def _measure(self):
        for id in self.peak_memory:
            self.peak_memory[id] = max(self.peak_memory[id], memory_of(self._cluster[id], "VmHWM"))
        for id in self.peak_disk:
            self.peak_disk[id] = max(self.peak_disk[id], shutil.disk_usage(self._cluster[id].data_dir).used // MIB)

    def check(self):
        """All nodes run, and none has ever exceeded its memory."""
        self._measure()
        print(f"peak memory {self.peak_memory} MiB, peak disk {self.peak_disk} MiB")
        assert [node.id for node in self._cluster.nodes if not node.is_running] == []
        assert {id: peak for id, peak in self.peak_memory.items() if peak >= self.memory.get(id, peak + 1)} == {}


def pipelined(futures, window):
    """Wait for the futures, with so many in flight. Returns the number that succeed, and the first refusal, after
    which no more are taken."""
    pending, done, refusal = deque(), 0, None
    futures = iter(futures)
    while True:
        if refusal is None:
            pending.extend(itertools.islice(futures, window - len(pending)))
        if not pending:
            return done, refusal
        if isinstance(error := pending.popleft().exception(), NotApplied):
            refusal = refusal or error
        else:
            assert error is None
            done += 1


def write_pages(client, count, keys, prefix="pages/"):
    """All values have the same size, so that a rewrite passes even if the store's limit has fallen to its size."""
    return pipelined((client.set_async(f"{prefix}{n % keys}", PAGE + b"%05d" % n) for n in range(count)), 100)


def limit_of(cluster):
    return cluster.leader().status(30).quota_bytes


def findings(client, name, production=False):
    return [each for each in diagnose(client, production).findings if each.name == name]
