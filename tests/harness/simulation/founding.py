"""The life of founding members that lose a majority of their directories, and then all of them (founders.py).

Besides the checks of each round: a new cluster comes to life after crashes and partitions; two clusters both report the
other, and name the older one; members that are all empty form a cluster; and a removed member learns of its removal.
Half of the runs wait for all founders. There, no second cluster arises while a founder has data.
"""

from collections.abc import Callable
from typing import Final

from raftkv.core.raft.configuration import Remove
from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import ConfigurationChange, Write
from raftkv.server.peers.bootstrap.types import FoundingRule
from tests.harness.simulation.founders import LONGEST_DELAY, STEP, Founders
from tests.harness.simulation.world import Violation, World
from tests.support.raft_member import Response

FOUNDING_EVERY, FOUNDING_FROM = 4, 210
"""Seeds that are a multiple of the first after the second end with such a run."""
ROWS: Final = (
    *("majorities wiped", "empty members started alone", "empty members that wait for the data"),
    *("two clusters reported", "clusters formed by members that were all wiped", "removals learned from a peer"),
)
"""What is counted for the summary."""


def has_founding(seed: int) -> bool:
    return seed >= FOUNDING_FROM and (seed - FOUNDING_FROM) % FOUNDING_EVERY == 0


def simulate_founding(world: World) -> None:
    """Raises Violation."""
    rule = world.random("founding rule").choice([FoundingRule.ALL, FoundingRule.MAJORITY])
    founders = Founders(world, world.random("size").choice([3, 3, 5]), rule)
    with founders.logging_to_trace():
        _disturb(founders, wipes=False)
        _require_life(founders, "a new cluster")
        for _ in range(founders.rng.choice([1, 2])):
            before = len(founders.logs)
            _wipe_majority(founders)
            _disturb(founders, wipes := founders.rng.random() < 0.3)
            _check_reports(founders)
            if rule is FoundingRule.ALL and not wipes and len(founders.logs) > before:
                raise Violation("a second cluster is founded, though a founder has data")
            _wipe_all(founders)
            _require_life(founders, "a cluster of empty members")
            world.count("founding", "clusters formed by members that were all wiped")
        _remove_while_down(founders)


def _require_life(founders: Founders, what: str) -> None:
    _calm(founders)
    if not founders.comes_to_life():
        raise Violation(f"{what} does not come to life")


def _calm(founders: Founders) -> None:
    founders.cut.clear()
    founders.start(*founders.addresses)


def _some(founders: Founders, least: int = 1) -> list[int]:
    """Some members, but not all."""
    ids = list(founders.addresses)
    return founders.rng.sample(ids, founders.rng.randrange(least, len(ids)))


def _wipe_majority(founders: Founders) -> None:
    victims = _some(founders, least=len(founders.addresses) // 2 + 1)
    if founders.rng.random() < 0.5:
        founders.stop(*founders.addresses)
    founders.wipe(*victims)
    founders.world.count("founding", "majorities wiped")
    for id in victims:
        if founders.rng.random() < 0.5:
            founders.start_alone(id)
            founders.world.count("founding", "empty members started alone")
    if founders.rng.random() < 0.3:
        founders.isolate(*victims)
        founders.start(*victims)
        founders.run(6 * founders.rng.random())


def _disturb(founders: Founders, wipes: bool) -> None:
    rng, ids = founders.rng, list(founders.addresses)
    actions: list[Callable[[], object]] = [
        *[lambda: founders.start(*_some(founders))] * 3,
        lambda: founders.stop(rng.choice(ids)),
        lambda: founders.isolate(*_some(founders)),
        lambda: founders.cut.update((rng.choice(ids), rng.choice(ids)) for _ in ids),
        founders.cut.clear,
        lambda: _write(founders),
        lambda: _stop_next_leader(founders),
        *[lambda: founders.wipe(rng.choice(ids))] * wipes,
    ]
    for _ in range(rng.randrange(20)):
        rng.choice(actions)()
        founders.run(rng.choice([0.1, 1, 4]) * rng.random())


def _write(founders: Founders) -> None:
    if (leader := founders.leader()) is not None:
        leader.round(Write(Proposal(EntryKind.TEXT, b"SET k %d" % founders.world.events), Response()))


def _stop_next_leader(founders: Founders) -> None:
    """Stop a leader around its first commit, when only some members have entries or know the cluster's id."""
    for _ in range(40):
        founders.run(0.1)
        for process in list(founders.running.values()):
            if process.replica.raft.leader_id == process.id:
                founders.run(0.5 * founders.rng.random())
                founders.stop(process.id)
                return


def _check_reports(founders: Founders) -> None:
    _calm(founders)
    founders.run(20)
    clusters = [id for id in founders.logs if id in founders.clusters()]
    if len(clusters) == 1 and founders.leader() is None:
        founders.world.count("founding", "empty members that wait for the data")
    if len(clusters) != 2:
        return
    older = f"{clusters[0].hex()[:8]} is the older one"
    for process in founders.running.values():
        if process.directory.cluster and not process.cluster.errors and not process.replica.raft.leader_id:
            raise Violation(f"f{process.id} does not report that there are two clusters")
        for error in process.cluster.errors:
            if older not in error and (founders.leader() or "the older one is not known" not in error):
                raise Violation(f"f{process.id} does not say that {older}: {error}")
    if (leader := founders.leader()) is not None and not leader.cluster.errors:
        raise Violation(f"the leader f{leader.id} does not report that there are two clusters")
    founders.world.count("founding", "two clusters reported")


def _wipe_all(founders: Founders) -> None:
    """One after the other, while the others run. A member that is repaired meanwhile is wiped again."""
    pauses = 10
    while holders := [id for id, directory in sorted(founders.directories.items()) if directory.storage.last_index()]:
        founders.wipe(victim := founders.rng.choice(holders))
        founders.start(victim)
        if len(holders) == 1:
            founders.run(LONGEST_DELAY / STEP / 4)  # entries may wait in a member's queue
        elif (pauses := pauses - 1) > 0:
            founders.run(founders.rng.choice([0, 1, 5]) * founders.rng.random())


def _remove_while_down(founders: Founders) -> None:
    victim, *others = founders.rng.sample(list(founders.addresses), len(founders.addresses))
    founders.stop(victim)
    founders.removed.add(victim)
    for _ in range(50):
        founders.run(1)
        if (leader := founders.leader()) is not None:
            leader.round(ConfigurationChange(Remove(victim), Response()))
            if victim not in leader.replica.status().committed_configuration[1].members:
                break
    founders.run(10)
    founders.stop(*others[1:])
    founders.start(victim)
    founders.run(5)
    if not founders.running[victim].replica.status().is_removal_committed:
        raise Violation(f"f{victim} does not learn of its removal from f{others[0]}")
    founders.world.count("founding", "removals learned from a peer")
