"""Nodes that behave as on a virtual machine, whatever machine runs the tests."""

import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.processes import Cluster, Node

_PROGRAM = """
import mmap, struct, sys, time
with open(f"paused-{{sys.argv[1]}}", "rb") as file:
    paused = mmap.mmap(file.fileno(), 8, access=mmap.ACCESS_READ)
def stopped(clock):
    def read(*which):
        is_wall = clock.__name__ == "time" or which == (0,)  # CLOCK_REALTIME
        return clock(*which) - (0 if is_wall and {wall_clock_runs} else struct.unpack("d", paused)[0])
    return read
for name in {{"clock_gettime", "monotonic", "time"}} & {{*vars(time)}}:
    setattr(time, name, stopped(getattr(time, name)))

from raftkv.common.system import machine
machine.is_physical = lambda: False
if {has_own_machine}:
    machine.machine_id = sys.argv[1].encode

from raftkv.tools.daemon.main import main
sys.exit(main())
"""


def virtualize(cluster: Cluster, has_own_machines: bool = False, wall_clock_runs: bool = False) -> None:
    """Call this before the nodes start. With `has_own_machines`, each node reports a machine of its own. With
    `wall_clock_runs`, a pause is like a checkpoint that CRIU restores."""
    cluster.program = ["-c", _PROGRAM.format(has_own_machine=has_own_machines, wall_clock_runs=wall_clock_runs)]
    for node in cluster.nodes:
        (cluster.directory / f"paused-{node.id}").write_bytes(bytes(8))


@contextmanager
def paused_by_hypervisor(cluster: Cluster, node: Node) -> Iterator[None]:
    """Pause the node, so that its clocks skip the time of the block. This works once for each node."""
    node.pause()
    began = time.monotonic()
    yield
    with (cluster.directory / f"paused-{node.id}").open("r+b") as file:
        file.write(struct.pack("d", time.monotonic() - began))
    node.resume()
