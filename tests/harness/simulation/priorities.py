"""Gives the members priorities, and checks that the leadership settles on the highest one that can lead."""

import random
from collections.abc import Collection
from dataclasses import replace
from math import inf

from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import Write
from raftkv.server.waiting import BlockingCaller
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.plan import Plan
from tests.harness.simulation.world import Violation

_HOLD_STEPS = 30
_SETTLED_STEPS = 70
"""For how long a leader has to stay: twice as long as any member waits before its first attempt to hand over."""
_GIVE_UP_STEPS = 1500
"""A half connected member of high priority disturbs each possible leader until that one has backed off."""
_STEPS_BETWEEN_WRITES = 5
"""Only new syncs show that a disk is no longer slow."""


def with_priorities(plan: Plan, seed: int) -> Plan:
    """Half of the seeds get priorities."""
    if seed % 4 not in (1, 2):
        return plan
    rng = random.Random(f"{seed}/priorities")
    configs = {
        id: replace(config, priority=rng.randint(-1, 2), transfer_hold=_HOLD_STEPS * plan.step)
        for id, config in plan.configs.items()
    }
    return replace(plan, configs=configs)


def _has_resigned_after_stall(member: Member) -> bool:
    return member.replica is not None and member.clock.read() < member.replica.raft.stall_resignation.until


def check_settling(context: FaultContext, core: Collection[int]) -> None:
    """`core`: the intact members that reach each other. Raises Violation."""
    world, term, since = context.world, 0, 0
    leaders: list[int] = []
    for steps in range(0, _GIVE_UP_STEPS, _STEPS_BETWEEN_WRITES):
        world.run(world.now + _STEPS_BETWEEN_WRITES * context.step)
        leader = context.leader()
        if leader is None or leader.is_paused:
            continue
        leader.bring(Write(Proposal(EntryKind.TEXT, b"DEL at-%.6f" % world.now), BlockingCaller()))
        if leader.status().term != term:
            term, since = leader.status().term, steps
            leaders.append(leader.id)
        cut = [set(ends) for ends, link in context.network.links.items() if link.is_cut]
        # A voter that the leader's entries do not reach cannot take over from it.
        cut += [set(ends) for ends, link in context.network.links.items() if ends[0] == leader.name and link.mtu < inf]
        voters = [context.members[id] for id in leader.status().configuration.voters if id in core]
        reached = [voter for voter in voters if {voter.name, leader.name} not in cut]
        reached = [voter for voter in reached if not _has_resigned_after_stall(voter)]
        if steps - since >= _SETTLED_STEPS and all(each.config.priority <= leader.config.priority for each in reached):
            world.count("liveness", "priorities settled")
            return
    priorities = {id: member.config.priority for id, member in context.members.items()}
    raise Violation(f"the priorities {priorities} do not settle in the core {sorted(core)}: {leaders} have led")
