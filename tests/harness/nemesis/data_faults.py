"""Faults that make a minority of the members lose or repeat data: wipe, rollback, clone, and damaged files.

Each member is started again with its usual command, and has to be repaired by the cluster. A fault ends when its
members run, so the next kill or partition may meet the repair. But it begins only when all members have their votes:
otherwise a majority could be without one, and the cluster would rightly wait for an operator.
"""

import os
import random
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftkv import Error
from raftkv.core.storage.data_directory import read_identity
from raftkv.core.storage.directory_lock import LOCK
from raftkv.core.storage.interface import REPAIR
from tests.harness.nemesis.fault_context import Fault, FaultContext, Script
from tests.support.processes import Cluster, Node, free_port, unexpected_in

HEAL_SECONDS: Final = 60.0
REFUSALS: Final = ("only a leader can repair this member", REPAIR)
"""The reasons to end that damaged files explain."""
_SIGNS_OF_DAMAGE: Final = (*REFUSALS, "damaged-")

# ---- healing ---------------------------------------------------------------------------------------------------------


def index_with_all_votes(cluster: Cluster) -> int:
    """The leader's last index, if it counts each node as a voter with its present directory; otherwise 0."""
    leader = cluster.find_leader()
    status = leader.status() if leader else None
    if status is None:
        return 0
    incarnations = {member.id: member.disk for member in status.members if not (member.is_learner or member.is_wiped)}
    identities = {node.id: read_identity(node.data_dir) for node in cluster.nodes}
    present = {member: identity and identity.incarnation for member, identity in identities.items()}
    return status.last_log_index if incarnations == present else 0


def until_healed(cluster: Cluster) -> Script:
    """Wait until all members have their votes, and know it. Returns whether they do in time."""
    deadline, wanted = time.monotonic() + HEAL_SECONDS, 0
    while time.monotonic() < deadline:
        wanted = wanted or index_with_all_votes(cluster)
        if wanted and all((status := node.status()) and status.commit_index >= wanted for node in cluster.nodes):
            if index_with_all_votes(cluster):  # the leader may only now have noticed a rollback
                return True
            wanted = 0
        yield 0.05
    return False


def wait_healed(cluster: Cluster) -> bool:
    script = until_healed(cluster)
    try:
        while True:
            time.sleep(next(script))
    except StopIteration as end:
        return bool(end.value)


def _victims(context: FaultContext) -> Script:
    """Returns a minority, often with the leader; nobody if the cluster does not heal."""
    context.start(context.nodes)
    if not (yield from until_healed(context.cluster)):
        return []
    context.without_vote.clear()
    first = context.rng.choice([context.target(), *context.some(1)])
    others = [node for node in context.nodes if node is not first]
    return [first, *context.rng.sample(others, context.rng.randrange(len(others) // 2))]


def _is_ready(node: Node) -> bool:
    return node.is_running and "ready on" in node.output


def _start_until_ready(context: FaultContext, nodes: Sequence[Node]) -> Script:
    """As a service manager does: a damaged node ends if it finds no leader."""
    deadline = time.monotonic() + HEAL_SECONDS
    while time.monotonic() < deadline and not all(map(_is_ready, nodes)):
        context.start(nodes)
        yield 0.1


def _harm(context: FaultContext, script: Callable[[list[Node]], Script]) -> Script:
    """Let `script` stop a minority and harm its data, and start it again."""
    victims = yield from _victims(context)
    if not victims:
        return False
    for node in victims:
        for folder in node.data_dir.glob("damaged-*"):  # as an operator would: a node makes only a few
            shutil.rmtree(folder)
    began = {node.id: len(node.whole_log) for node in victims}
    had_effect = yield from script(victims)
    context.without_vote.update(node.id for node in victims)
    yield from _start_until_ready(context, victims)
    for node in victims:
        end = len(node.whole_log) if _is_ready(node) else sys.maxsize  # a later start will find the damage
        context.harmed.append((node.id, range(began[node.id], end)))
    return had_effect


# ---- whole directories -----------------------------------------------------------------------------------------------


def empty(node: Node) -> None:
    """Delete the content only, since the directory may be a mount point."""
    for path in node.data_dir.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def _copy(context: FaultContext, node: Node) -> Path:
    """Copy the directory as a snapshot of its volume would: all files at the same moment."""
    copy = context.scratch / f"copy-of-{node.id}"
    shutil.rmtree(copy, ignore_errors=True)
    node.pause()
    shutil.copytree(node.data_dir, copy)
    node.resume()
    return copy


def wipe_data(context: FaultContext) -> Script:
    def wipe(victims: list[Node]) -> Script:
        context.cluster.kill(victims)
        for node in victims:
            empty(node)
        yield context.hold(0.0, 2.0)

    return _harm(context, wipe)


def roll_data_back(context: FaultContext) -> Script:
    """Only once the others have committed a write among themselves. Before that, the forgotten entries may have too few
    copies, and no protocol could keep them."""

    def roll_back(victims: list[Node]) -> Script:
        copies = [_copy(context, node) for node in victims]
        yield context.hold(0.5, 4.0)
        context.cluster.kill(victims)
        if not (yield from _until_written(context)):
            return False
        for node, copy in zip(victims, copies, strict=True):
            empty(node)
            shutil.copytree(copy, node.data_dir, dirs_exist_ok=True)
        return True

    return _harm(context, roll_back)


def _until_written(context: FaultContext) -> Script:
    deadline = time.monotonic() + HEAL_SECONDS
    with context.cluster.client(timeout=context.timeout) as client:
        while time.monotonic() < deadline:
            write = client.set_async("before a rollback", "")
            while not write.done():
                yield 0.02
            with suppress(Error):
                write.result()
                return True
    return False


def clone_data(context: FaultContext) -> Script:
    """Copies run beside their members, at another port. The leader is killed meanwhile, so that they can stand."""
    victims, clones = (yield from _victims(context)), []
    try:
        for node in victims:
            clone = Node(context.cluster, node.id, node.address, name=f"clone-{node.id}")
            clone.joins, clone.data_dir = node.joins, _copy(context, node)
            clones.append(clone)
            clone.start("--listen", f"{node.address.rpartition(':')[0]}:{free_port()}", wait=False)
        while any(clone.is_running and "ready on" not in clone.output for clone in clones):
            yield 0.05
        leader = context.target()
        leader.kill()
        yield context.hold()
        context.start([leader])
        yield context.hold(0.5, 2.0)
        return any(clone.is_running for clone in clones)
    finally:
        for clone in clones:
            clone.kill()


# ---- single files ----------------------------------------------------------------------------------------------------


def _any_file(node: Node, rng: random.Random) -> Path:
    return rng.choice(sorted(path for path in node.data_dir.iterdir() if path.is_file() and path.name != LOCK))


def _any_offset(data: bytes, rng: random.Random) -> int:
    """Most of a log's file is padding, and its last batch is the hardest case: so both are chosen on purpose."""
    used = len(data.rstrip(b"\0"))
    return rng.choice([rng.randint(0, used), max(0, used - rng.randint(1, 100)), rng.randint(0, len(data))])


def _flip(path: Path, rng: random.Random) -> None:
    with path.open("r+b") as file:
        data = file.read()
        if data:
            offset = min(_any_offset(data, rng), len(data) - 1)
            os.pwrite(file.fileno(), bytes([data[offset] ^ 1 << rng.randrange(8)]), offset)


def _truncate(path: Path, rng: random.Random) -> None:
    os.truncate(path, _any_offset(path.read_bytes(), rng))


def _damage_a_file(context: FaultContext, change: Callable[[Path, random.Random], None]) -> Script:
    def damage(victims: list[Node]) -> Script:
        context.cluster.kill(victims)
        for node in victims:
            change(_any_file(node, context.rng), context.rng)
        yield context.hold(0.0, 2.0)

    return _harm(context, damage)


def flip_a_bit_of_data(context: FaultContext) -> Script:
    return _damage_a_file(context, _flip)


def truncate_a_data_file(context: FaultContext) -> Script:
    return _damage_a_file(context, _truncate)


def delete_a_data_file(context: FaultContext) -> Script:
    return _damage_a_file(context, lambda path, _: path.unlink())


DATA_FAULTS: Final[list[Fault]] = [
    wipe_data,
    roll_data_back,
    clone_data,
    flip_a_bit_of_data,
    truncate_a_data_file,
    delete_a_data_file,
]

# ---- at the end ------------------------------------------------------------------------------------------------------


def examine(context: FaultContext) -> Iterator[tuple[str, Sequence[str], str]]:
    """For `FinalChecks`."""
    cluster = context.cluster
    repairs = sum(node.whole_log.count("the leader repairs this member") for node in cluster.nodes)
    detail = f"data were harmed {len(context.harmed)} times, and moved aside {repairs} times"
    yield "every member has its vote", [] if wait_healed(cluster) else [f"not within {HEAL_SECONDS:g} s"], detail
    yield "no node found damage that no fault explains", list(_unexplained_damage(context)), ""
    logs = {path.name: path.read_text(errors="replace") for path in cluster.directory.glob("clone-*.log")}
    wrong = [name for name, log in logs.items() if "leads term" in log or unexpected_in(log)]
    yield "no clone was elected or met a bug", wrong, ""


def _unexplained_damage(context: FaultContext) -> Iterator[str]:
    """A repair would otherwise hide that a mere kill was taken for damage."""
    for node in context.nodes:
        offset, harmed = 0, [span for member, span in context.harmed if member == node.id]
        for line in node.whole_log.splitlines(keepends=True):
            if any(sign in line for sign in _SIGNS_OF_DAMAGE) and not any(offset in span for span in harmed):
                yield f"{node}: {line.strip()}"
            offset += len(line)
