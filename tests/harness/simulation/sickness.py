"""A condition that hits one member, or all alike, grows gradually and ends; and the checks of the cluster's speed.

Timeouts adapt to such a condition, so a cluster that only makes progress may be very slow. While one member is sick,
writes must be fast. While all are, the leader must stay. Afterwards, a quiet cluster must fail over as fast as before.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from statistics import median

from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import Applied, Outcome, Paused, Write
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.world import Violation

_GROWTH = (0.3, 0.6, 1.2, 2.4, 4.8)
"""The length of a sync or pause at each stage, in steps. The last is too long for the longest timeout, so a majority is
spared it."""
_WRITES_IN_STAGE = 4
_QUIET = 160
"""In how many steps the longest timeout has to return to twice the configured one. It needs up to 140 on its own
clock, which may be slow: the period of the last delay (48), and one for each halving (48, 24 and 20)."""
_GIVE_UP = 100
"""After how many steps a write fails."""


@dataclass(slots=True)
class _Writer:
    outcome: Outcome | None = None

    def is_waiting(self) -> bool:
        return True

    def respond(self, outcome: Outcome) -> None:
        self.outcome = outcome


class Sickness:
    def __init__(self, context: FaultContext, voters: Callable[[], list[Member]]) -> None:
        self._context, self._world, self._step = context, context.world, context.step
        self._voters = voters
        self._rng = context.world.random("sickness")
        self._pause = 0.0

    def grow_and_end(self) -> None:
        """Call this when the faults are over, and all members have caught up. Raises Violation."""
        self._write()
        leader, voters = self._context.leader(), self._voters()
        assert leader is not None
        follower = next((member for member in voters if member is not leader), leader)
        who, sick = self._rng.choice([("the leader", [leader])] * 3 + [("a follower", [follower]), ("all", voters)])
        what = self._rng.choice(["syncs", "syncs", "pauses"])
        self._world.count("faults", f"growing {what} of {who}")
        for steps in _GROWTH if len(sick) == 1 < len(voters) - 1 else _GROWTH[:-1]:
            self._world.tell("faults", f"{what} of {who} take {steps * self._step:g} s")
            self._impose(what, sick, steps * self._step)
            for _ in range(_WRITES_IN_STAGE):
                self._write()
        term = self._term()
        seconds = median(self._write() for _ in range(5))
        # Of two members, each majority has the sick one. After a hand-over, its syncs for a snapshot may outlast the
        # longest timeout, and the new leader has to be elected again.
        if self._term() > term + (2 if len(voters) == 2 else 1):
            raise Violation(f"the leadership flaps under growing {what} of {who}: terms {term} to {self._term()}")
        if len(sick) == 1 and len(voters) >= 3 and seconds > 1.5 * self._step:
            raise Violation(f"under growing {what} of {who}, a write takes {seconds:.3g} s")
        self._world.tell("faults", f"{what} of {who} are over")
        self._impose(what, sick, 0.0)
        self._world.run(max(self._world.now, *(member.busy_until for member in sick)))  # a round that has begun

    def check_failover(self) -> None:
        """Call this when the clients have finished. Raises Violation."""
        self._world.run(self._world.now + _QUIET * self._step)
        for member in self._voters():
            assert member.replica is not None
            if (timeout := member.replica.raft.election_timeout) > 2 * self._step:
                raise Violation(f"long after the delays, {member.name} still has an election timeout of {timeout:g} s")
        leader = self._context.leader()
        if leader is not None and len(self._voters()) >= 3:
            leader.pause()
            seconds = self._write(past=leader)
            leader.resume()
            # The votes may be split several times, and each time doubles the timeout.
            if seconds > leader.config.lease_duration + 30 * self._step:
                raise Violation(f"long after the delays, a failover takes {seconds:.3g} s")

    def _impose(self, what: str, sick: list[Member], seconds: float) -> None:
        if what == "syncs":
            for member in sick:
                member.disk.least_sync_time = seconds
            return
        has_begun, self._pause = self._pause > 0, seconds
        if not has_begun:
            for member in sick:
                self._world.after(self._step * self._rng.random(), self._pause_once, member)

    def _pause_once(self, member: Member) -> None:
        if self._pause:
            member.pause()
            self._world.after(self._pause, self._resume, member, self._pause)

    def _resume(self, member: Member, seconds: float) -> None:
        member.resume()
        member.bring(Paused(seconds))
        self._world.after(self._step * (0.5 + self._rng.random()), self._pause_once, member)

    def _term(self) -> int:
        return max(member.status().term for member in self._voters())

    def _write(self, past: Member | None = None) -> float:
        """Write through any leader but `past`. Returns the seconds until it has succeeded, and then waits a step."""
        began, done_at = self._world.now, write_through_leader(self._context, past)
        self._world.run(done_at + self._step * (0.5 + self._rng.random()))
        return done_at - began


def write_through_leader(context: FaultContext, past: Member | None = None) -> float:
    """Write through any leader but `past`. Returns the time at which the client has the response."""
    world, began = context.world, context.world.now
    writer, asked, done_at = _Writer(), None, math.inf
    while not isinstance(writer.outcome, Applied):
        leader = context.leader()
        if leader not in (None, past) and (leader is not asked or writer.outcome is not None):
            assert leader is not None
            writer, asked = _Writer(), leader
            leader.bring(Write(Proposal(EntryKind.TEXT, b"DEL at-%.6f" % world.now), writer))
        world.run(world.now + context.step / 10)
        # A member responds in the round, but its messages leave when the round's syncs have ended.
        done_at = max(world.now, asked.busy_until if asked else 0.0)
        if world.now > began + _GIVE_UP * context.step:
            raise Violation(f"no write within {_GIVE_UP} election timeouts, without a fault but slowness")
    return done_at
