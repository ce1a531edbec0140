"""Faults of the network between the nodes."""

from typing import Final

from tests.harness.nemesis.fault_context import Fault, FaultContext, Script
from tests.harness.nemesis.network import CUT, WHOLE, Link, Pair, all_pairs, between


def _change(context: FaultContext, pairs: list[Pair], link: Link) -> Script:
    context.network.change(pairs, link)
    yield context.hold()
    context.network.change(pairs, WHOLE)
    yield 0.5


def part_the_leader_from_the_majority(context: FaultContext) -> Script:
    some, others = context.groups(context.target())
    return _change(context, between(some, others) + between(others, some), CUT)


def silence_the_leader(context: FaultContext) -> Script:
    """The leader hears all others, but none hears it."""
    some, others = context.groups(context.target())
    return _change(context, between(some, others), CUT)


def deafen_the_leader(context: FaultContext) -> Script:
    """All others hear the leader, but it hears none."""
    some, others = context.groups(context.target())
    return _change(context, between(others, some), CUT)


def cut_at_random(context: FaultContext) -> Script:
    """Cut a third of the links, each direction on its own: partial partitions of any shape."""
    pairs = [pair for pair in all_pairs(node.id for node in context.nodes) if context.rng.random() < 1 / 3]
    return _change(context, pairs, CUT)


def ring(context: FaultContext) -> Script:
    """Each node reaches only its neighbours."""
    ids = [node.id for node in context.some(len(context.nodes))]
    near = {frozenset((a, b)) for a, b in zip(ids, [*ids[1:], ids[0]], strict=True)}
    return _change(context, [pair for pair in all_pairs(ids) if frozenset(pair) not in near], CUT)


def delay(context: FaultContext) -> Script:
    slow = context.rng.uniform(0.01, 0.15)
    link = Link(delay=slow, jitter=slow)
    return _change(context, all_pairs(node.id for node in context.nodes), link)


def lose_packets(context: FaultContext) -> Script:
    link = Link(loss=context.rng.uniform(0.02, 0.2))
    return _change(context, all_pairs(node.id for node in context.nodes), link)


def reset_connections(context: FaultContext) -> Script:
    for _ in range(context.rng.randint(1, 5)):
        context.network.reset(all_pairs(node.id for node in context.nodes))
        yield context.hold(0.2, 1.0)


NETWORK_FAULTS: Final[tuple[Fault, ...]] = (
    part_the_leader_from_the_majority,
    silence_the_leader,
    deafen_the_leader,
    cut_at_random,
    ring,
    delay,
    reset_connections,
)
"""That each kind of network can have."""
