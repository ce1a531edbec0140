"""Real nodes whose disks can hang: each sync blocks, while the rest of the process keeps running.

cluster.program = node_with_hanging_disk()
cluster.start()
with hung_disk(cluster[1]):
    ...
"""

from contextlib import contextmanager

from tests.support.processes import ROOT

_SOURCE = """
import os, runpy, sys, time

def hanging(sync, flag=os.path.abspath(f"disk-hangs-{{os.getpid()}}")):
    def wait_and_sync(descriptor):
        time.sleep({sync_s})
        while os.path.exists(flag):
            time.sleep(0.02)
        sync(descriptor)
    return wait_and_sync

os.fsync = hanging(os.fsync)
os.fdatasync = hanging(os.fdatasync)
sys.path[0] = os.path.dirname({script!r})
runpy.run_path({script!r}, run_name="__main__")
"""


def node_with_hanging_disk(script=ROOT / "raft_node.py", sync_s=0.003):
    """Return Python's arguments for a node that `hung_disk` can stop. `script` may be that of an earlier release.

    Each sync takes at least `sync_s`. The default is the time of a network disk."""
    return ["-c", _SOURCE.format(script=str(script), sync_s=sync_s)]


@contextmanager
def hung_disk(node):
    """Block all syncs of a running node until the `with` block ends."""
    flag = node._cluster.directory / f"disk-hangs-{node.process.pid}"
    flag.touch()
    try:
        yield
    finally:
        flag.unlink()
