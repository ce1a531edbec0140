"""Real nodes whose disks are slow or hang: each sync waits, while the rest of the process keeps running.

cluster.program = node_with_hanging_disk()
cluster.start()
with hung_disk(cluster[1]):
    ...
"""

import math
from contextlib import contextmanager

from tests.support.processes import ROOT

_SOURCE = """
import os, runpy, sys, time

def delay_s(flag):
    try:
        return float(os.readlink(flag))
    except FileNotFoundError:
        return 0.0

def hanging(sync, flag=os.path.abspath(f"disk-hangs-{{os.getpid()}}")):
    def wait_and_sync(descriptor):
        if not {only!r} or {only!r} in os.readlink(f"/proc/self/fd/{{descriptor}}"):
            time.sleep({sync_s})
        began = time.monotonic()
        while time.monotonic() < began + delay_s(flag):
            time.sleep(0.02)
        sync(descriptor)
    return wait_and_sync

os.fsync = hanging(os.fsync)
os.fdatasync = hanging(os.fdatasync)
sys.path[0] = os.path.dirname({script!r})
{prelude}
runpy.run_path({script!r}, run_name="__main__")
"""


def node_with_hanging_disk(script=ROOT / "raft_node.py", sync_s=0.003, only="", prelude=""):
    """Return Python's arguments for a node that `hung_disk` can stop. `script` may be that of an earlier release.

    Each sync takes at least `sync_s`. The default is the time of a network disk, so that a leader applies and responds
    before it syncs. With `only`, this applies just to the files with that text in their paths, which needs Linux.
    The code in `prelude` runs before the node starts, and may import raftkv."""
    return ["-c", _SOURCE.format(script=str(script), sync_s=sync_s, only=only, prelude=prelude)]


def hung_disk(node):
    """Block all syncs of a running node until the `with` block ends."""
    return slow_disk(node, math.inf)


@contextmanager
def slow_disk(node, seconds):
    """Delay each sync of a running node by this time, but at most until the `with` block ends."""
    flag = node._cluster.directory / f"disk-hangs-{node.process.pid}"
    flag.symlink_to(str(seconds))  # a link appears together with its content
    try:
        yield
    finally:
        flag.unlink()
