"""Gives the founding members the directories that the earlier release left: their logs name no incarnations, so no vote
is bound, and their segments are not padded. A majority has all entries; the others have fewer, or have never run."""

from collections.abc import Mapping
from dataclasses import replace

from raftkv.core.raft.types import Entry, EntryKind, HardState
from raftkv.server.peers.bootstrap.types import Place
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.member import Member
from tests.harness.simulation.plan import Plan
from tests.harness.simulation.starting import address_of
from tests.harness.simulation.watched import WatchedStorage
from tests.harness.simulation.world import World


def write_earlier_logs(world: World, members: Mapping[int, Member], checks: Checks, plan: Plan) -> None:
    rng = world.random("earlier release")
    log = [Entry(1, 1, EntryKind.NO_OP, plan.configs[1].term_settings)]
    log += [Entry(index, 1, EntryKind.NO_OP, b"") for index in range(2, rng.randrange(3, 8))]
    checks.committed += log
    founders = {member: address_of(member) for member in plan.founding_members}
    order = rng.sample(plan.founding_members, plan.founders)
    for rank, id in enumerate(order):
        length = len(log) if 2 * rank < plan.founders else rng.randrange(len(log) + 1)
        if length:
            place = Place(founders[id], plan.settings.cluster_id if length > 1 else b"", founders=founders)
            storage = WatchedStorage(members[id], place, 0, replace(plan, fill_bytes=0))
            for entry in log[:length]:
                storage.persist(HardState(1, order[0]) if entry.index == 1 else None, [entry], entry.index - 1)
            storage.close()
    world.count("repairs", "upgraded clusters")
