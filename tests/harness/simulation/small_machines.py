"""Simulates members that are short of memory and disk space.

The simulated data is tiny, so no budget is computed. Instead, the effects of a small machine happen at random: the
leader changes the limits, the intake delays writes while the state is frozen, members save or merge without an
applied entry, and followers install a snapshot by a restart.
"""

import math
import random
from dataclasses import replace
from typing import TYPE_CHECKING

from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import Housekeeping, Write
from raftkv.core.state.term_settings import encode_settings
from raftkv.server.waiting import BlockingCaller

if TYPE_CHECKING:
    from tests.harness.simulation.member import Member
    from tests.harness.simulation.plan import Plan

_BYTES_PER_KEY = 170
_THROTTLED_BYTES_PER_STEP = 2000


class SmallMachine:
    """The machine of one process."""

    def __init__(self, member: Member, plan: Plan, rng: random.Random) -> None:
        assert member.replica is not None
        self._member = member
        self._plan = plan
        self._rng = rng
        self._headroom = member.replica.snapshots.headroom
        intake = member.replica.intake
        intake.headroom = self
        intake.retry_s = 0.05 * plan.step
        intake.least_bytes_per_s = _THROTTLED_BYTES_PER_STEP / plan.step
        member.later(plan.step, self._tick)

    @property
    def is_frozen(self) -> bool:
        return self._headroom.is_frozen

    @property
    def awaits_save(self) -> bool:
        return self._headroom.awaits_save

    def allowance(self) -> float:
        return self._rng.choice([-1, -1, 100]) if self.is_frozen or self.awaits_save else math.inf

    def admit(self, size: int) -> None:
        self._headroom.admit(size)

    def must_restart(self) -> bool:
        return self._rng.random() < 0.6

    def _tick(self) -> None:
        member, plan, rng = self._member, self._plan, self._rng
        assert member.replica is not None
        if not member.has_faults:
            return
        member.bring(Housekeeping())
        machine = member.replica.machine
        if member.replica.raft.is_serving:
            changes, size = machine.history_limits
            settings = replace(plan.settings, max_history_changes=changes, max_history_bytes=size)
            if changes:
                settings = replace(settings, max_history_bytes=rng.choice([500, 4096, 1 << 20]))
            elif not (plan.has_etcd_clients or plan.programs):  # their checks expect space for their keys
                settings = replace(settings, max_state_bytes=rng.choice([1, 2, 3, 100]) * _BYTES_PER_KEY)
            member.count("small machines", "changes of the limits")
            member.bring(Write(Proposal(EntryKind.SETTINGS, encode_settings(settings)), BlockingCaller()))
        member.later(plan.step, self._tick)
