"""The faults that can happen to a cluster of real processes.

A fault is a generator: it does something harmful, yields how many seconds to wait, and undoes it. The nemesis runs one
fault of each *lane* at a time, so that a partition and a dead leader may coincide, while no two faults act on one
process. Each lane goes through its faults in random order, again and again.

A fault ends with its damage undone and its nodes started. It does not wait until they have caught up, so the next one
may come earlier.
"""

import contextlib
import os
import resource
import shutil
import signal
import socket
from typing import Final

from raftkv import Client, Error
from tests.harness.nemesis import sandbox
from tests.harness.nemesis.data_faults import DATA_FAULTS, empty, until_healed
from tests.harness.nemesis.fault_context import Fault, FaultContext, Script
from tests.harness.nemesis.network import between
from tests.harness.nemesis.network_faults import NETWORK_FAULTS, lose_packets
from tests.support import strace
from tests.support.processes import Node

DISK_BYTES: Final = 1 << 30
"""The size of a node's disk in a sandbox. It takes memory only for what is written."""
_LARGE_BYTES: Final = 1_000_000


# ---- processes -------------------------------------------------------------------------------------------------------


def _kill(context: FaultContext, victims: list[Node]) -> Script:
    context.cluster.kill(victims)
    yield context.hold(0.5, 4.0)
    context.start(victims)
    yield 0.5


def kill_the_leader(context: FaultContext) -> Script:
    return _kill(context, [context.target()])


def kill_a_minority(context: FaultContext) -> Script:
    return _kill(context, context.some((len(context.nodes) - 1) // 2))


def kill_a_majority(context: FaultContext) -> Script:
    return _kill(context, context.some(len(context.nodes) // 2 + 1))


def kill_all(context: FaultContext) -> Script:
    return _kill(context, context.nodes)


def _pause(context: FaultContext, victims: list[Node]) -> Script:
    """Longer than a lease, so that another node may lead and serve meanwhile."""
    stopped = [node for node in victims if node.is_running]
    for node in stopped:
        node.pause()
    yield context.hold(1.5, 4.0)
    for node in stopped:
        node.resume()
    yield 0.5
    return bool(stopped)


def pause_the_leader(context: FaultContext) -> Script:
    return _pause(context, [context.target()])


def pause_a_majority(context: FaultContext) -> Script:
    return _pause(context, context.some(len(context.nodes) // 2 + 1))


def restart_one_after_the_other(context: FaultContext) -> Script:
    """SIGTERM, as for an upgrade; the next one only when this one is ready again."""
    for node in context.some(len(context.nodes)):
        if node.is_running:
            node.terminate()
        yield from _until_stopped(node)
        context.start([node])
        yield from _until_ready(node)


def hand_leadership_over(context: FaultContext) -> Script:
    """Transfer leadership to any node, or to a certain one, which may be down or cut off; sometimes several times."""
    for _ in range(context.rng.randint(1, 4)):
        target = context.rng.choice([0, *(node.id for node in context.nodes)])
        call = context.cluster.caller(context.target().address).begin_transfer(target, timeout=3.0)
        while not call.done():
            yield 0.02
        yield context.hold(0.0, 1.0)


def change_the_membership(context: FaultContext) -> Script:
    """Remove a member, perhaps the leader, delete its data, and add it again under its old id."""
    context.start(context.nodes)
    if not (yield from until_healed(context.cluster)):  # the rest must have a quorum
        return False
    node = context.rng.choice([context.target(), *context.nodes])
    context.without_vote = {node.id}
    with context.cluster.client(timeout=context.timeout) as client:
        try:
            client.remove_member(node.id)
        except Error:
            is_removed = False  # perhaps it will be: so it keeps its disk
        else:
            is_removed = True
            yield context.hold(0.0, 1.0)
            node.kill()
            empty(node)
            node.joins = True
        while not _is_added(client, node):
            yield 0.2
        context.start([node])
        yield from _until_ready(node)
        while not node.is_running:  # it has found no leader
            context.start([node])
            yield from _until_ready(node)
        yield context.hold(0.5, 2.0)
    return is_removed


def _is_added(client: Client, node: Node) -> bool:
    """Add the member. Repeated if the outcome is unknown, which changes nothing if it was added."""
    try:
        client.add_member(node.id, node.address)
    except Error:
        return False
    return True


# ---- disks -----------------------------------------------------------------------------------------------------------


def mount_disk(node: Node) -> None:
    """Mount a file system in memory as the node's data directory. Only in a sandbox."""
    node.data_dir.mkdir(parents=True)
    sandbox.run("mount", "-t", "tmpfs", "-o", f"mode=700,size={DISK_BYTES}", f"disk-{node.id}", str(node.data_dir))


def _resize_disk(node: Node, size: int) -> None:
    sandbox.run("mount", "-o", f"remount,size={size}", str(node.data_dir))


def _leave_no_space(node: Node) -> None:
    """Make the disk as small as its content, or nearly, since the node may be writing."""
    for spare in (0, 1 << 16, 1 << 18, 1 << 20, 1 << 22):
        with contextlib.suppress(RuntimeError):
            _resize_disk(node, shutil.disk_usage(node.data_dir).used + spare)
            return
    raise RuntimeError(f"the disk of {node} can't be made smaller")


def fill_a_disk(context: FaultContext) -> Script:
    """Leave no space: the node must stop. Starting it while the disk is still full must do no harm."""
    node = context.target()
    if not context.own_disks:
        return (yield from _fail(context, node, strace.error("ENOSPC", strace.WRITES), strace.WRITES))
    _leave_no_space(node)
    yield from _until_stopped(node)
    has_stopped = not node.is_running
    context.start([node])
    yield context.hold(0.5, 2.0)
    _resize_disk(node, DISK_BYTES)
    yield from _stop_if_it_runs(node)
    context.start([node])
    yield 0.5
    return has_stopped


def fail_a_sync(context: FaultContext) -> Script:
    """EIO from fdatasync: the written data may be lost or not, so the node must stop, and not try again."""
    return (yield from _fail(context, context.target(), strace.error("EIO", strace.SYNCS), strace.SYNCS))


def _fail(context: FaultContext, node: Node, injection: str, calls: tuple[str, ...]) -> Script:
    if not node.is_running:
        return False
    with strace.Strace(node.pid, context.scratch / "trace", injection, trace=calls, options=_on_files_of(node)):
        yield from _until_stopped(node)
    has_stopped = not node.is_running
    yield from _stop_if_it_runs(node)
    context.start([node])
    yield 0.5
    return has_stopped


def _on_files_of(node: Node) -> list[str]:
    """Options for strace: only calls on the node's data files, not on sockets and pipes."""
    return [word for path in sorted(node.data_dir.iterdir()) for word in ("--trace-path", str(path))]


def _until_stopped(node: Node, seconds: float = 6.0) -> Script:
    while node.is_running and seconds > 0:
        yield 0.05
        seconds -= 0.05


def _until_ready(node: Node) -> Script:
    while node.is_running and "ready on" not in node.output:
        yield 0.05
    yield 0.2


def _stop_if_it_runs(node: Node) -> Script:
    """A node without anything to write has not met the failure, and is stopped here."""
    if node.is_running:
        node.kill()
    yield 0.1


def stall_the_disk_of_the_leader(context: FaultContext) -> Script:
    """A sync that takes seconds. Another node should take over."""
    node = context.target()
    if not node.is_running:
        return False
    with strace.Strace(node.pid, context.scratch / "trace", strace.delay(3.0)):
        yield context.hold(2.0, 5.0)
    yield 0.5
    return True


def slow_down_disks(context: FaultContext) -> Script:
    """Each sync takes some tenths of a second on a majority."""
    with contextlib.ExitStack() as stack:
        for node in context.some(len(context.nodes) // 2 + 1):
            if node.is_running:
                injection = strace.delay(context.rng.uniform(0.05, 0.3))
                stack.enter_context(strace.Strace(node.pid, context.scratch / f"trace-{node.id}", injection))
        yield context.hold()


# ---- file descriptors ------------------------------------------------------------------------------------------------


def exhaust_descriptors(context: FaultContext) -> Script:
    """Let the node open only a few more files, use them up with connections, and make it reconnect to the others."""
    node = context.target()
    if not node.is_running:
        return False
    limits = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
    in_use = len(os.listdir(f"/proc/{node.pid}/fd"))
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (in_use + context.rng.randrange(4), limits[1]))
    host, _, port = node.address.rpartition(":")
    with contextlib.ExitStack() as connections:
        for _ in range(30):
            connection = connections.enter_context(socket.socket())
            connection.setblocking(False)
            connection.connect_ex((host, int(port)))
        others = [other.id for other in context.nodes if other is not node]
        context.network.reset(between([node.id], others))
        yield context.hold()
    if node.is_running:
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, limits)
    context.start([node])
    yield 0.5
    return True


# ---- programs with locks ---------------------------------------------------------------------------------------------


def kill_programs(context: FaultContext) -> Script:
    victims = context.rng.sample(context.programs, context.rng.randint(1, len(context.programs)))
    for program in victims:
        program.send(signal.SIGKILL)
    yield context.hold(0.5, 4.0)
    for program in victims:
        program.start()


def pause_programs(context: FaultContext) -> Script:
    """Mostly longer than their leases last."""
    victims = context.rng.sample(context.programs, context.rng.randint(1, len(context.programs)))
    for program in victims:
        program.send(signal.SIGSTOP)
    yield context.hold(0.5, 6.0)
    for program in victims:
        program.send(signal.SIGCONT)


# ---- load ------------------------------------------------------------------------------------------------------------


def write_a_large_value(context: FaultContext) -> Script:
    """Few fit into a run, since the history keeps each of them in every snapshot."""
    context.large_bytes += _LARGE_BYTES
    with context.cluster.client(
        timeout=context.timeout + 3 * context.conditions.seconds_to_send(_LARGE_BYTES)
    ) as client:
        write = client.set_async("large", context.rng.randbytes(_LARGE_BYTES))
        yield context.hold(1.0, 2.0)
        while not write.done():
            yield 0.05
        write.exception()  # it may fail, and the end of the block must not raise that
    return True


# ---- which there are -------------------------------------------------------------------------------------------------

_PROCESS_FAULTS: Final[list[Fault]] = [
    kill_the_leader,
    kill_a_minority,
    kill_a_majority,
    kill_all,
    pause_the_leader,
    pause_a_majority,
    restart_one_after_the_other,
    hand_leadership_over,
    change_the_membership,
    exhaust_descriptors,
]
_STRACE_FAULTS: Final[list[Fault]] = [fail_a_sync, stall_the_disk_of_the_leader, slow_down_disks]
HINDERING: Final[list[Fault]] = [*_STRACE_FAULTS, fill_a_disk, exhaust_descriptors, lose_packets]
"""During these, members that run and are connected may still be unable to work. So progress is not checked."""


def lanes(own_disks: bool, loses_packets: bool) -> tuple[dict[str, list[Fault]], list[str]]:
    """By lane: the faults that are possible here; and one line for each impossible fault, with the reason."""
    processes, network = [*_PROCESS_FAULTS, *DATA_FAULTS], list(NETWORK_FAULTS)
    missing = []
    if reason := strace.why_not():
        missing.append(f"no failing or stalling syncs: {reason}")
    else:
        processes += _STRACE_FAULTS
    if own_disks or not strace.why_not():
        processes.append(fill_a_disk)
    else:
        missing.append("no full disk: it takes a sandbox, or strace")
    if loses_packets:
        network.append(lose_packets)
    else:
        missing.append("no lost packets: a proxy can't lose any")
    programs: list[Fault] = [kill_programs, pause_programs]
    return {"processes and disks": processes, "network": network, "programs": programs}, missing


def name_of(fault: Fault) -> str:
    return fault.__name__.replace("_", " ")
