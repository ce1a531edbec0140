"""Checks that no voluntary change of leader stalls the clients while a member still applies its log.

The member with the highest priority misses a busy period. It returns, receives the log at once, and applies it slowly.
Then the leader gets a reason to go. Each write has to succeed soon, and in the end the preferred member has to lead,
although the load goes on. The cluster has no other fault, so nothing else can explain a stall.
"""

from collections.abc import Callable
from dataclasses import replace

from raftkv.core.raft.configuration import Remove
from raftkv.core.raft.types import Config, EntryKind, Proposal
from raftkv.core.replica.inputs import SeemsStopped, TransferRequest, Write
from raftkv.server.waiting import BlockingCaller
from tests.harness.simulation.member import Member
from tests.harness.simulation.plan import Plan, draw
from tests.harness.simulation.sickness import write_through_leader
from tests.harness.simulation.simulation import Simulation
from tests.harness.simulation.world import Violation

_SLOW = 3
"""The member that applies slowly."""
_ENTRIES, _ENTRY_BYTES = 200, 500
_BACKLOG_STEPS = 30
_LONGEST_WRITE_STEPS = 10
"""Allows for an election with a split vote."""
_MOST_WRITES = 150
"""After so many, the preferred member has to lead."""


def _stop(leader: Member, followers: list[Member]) -> None:
    leader.bring(TransferRequest(0, lambda outcome: None))


def _slow_down(leader: Member, followers: list[Member]) -> None:
    leader.disk.least_sync_time = 0.9 * leader.config.election_timeout


def _crash(leader: Member, followers: list[Member]) -> None:
    leader.switch_off(power_lost=False)
    for follower in followers:
        follower.bring(SeemsStopped(leader.id))


OCCASIONS: dict[str, Callable[[Member, list[Member]], None]] = {
    "a higher priority": lambda leader, _: None,
    "a named transfer": lambda leader, _: leader.hand_over(_SLOW),
    "a transfer to any member": lambda leader, _: leader.hand_over(0),
    "the leader's stop": _stop,
    "the leader's removal": lambda leader, _: leader.change_configuration(Remove(leader.id), lambda outcome: None),
    "a slow leader": _slow_down,
    "the leader's crash": _crash,
}


def occasion_of(seed: int) -> str:
    return list(OCCASIONS)[seed % len(OCCASIONS)]


class BacklogSimulation(Simulation):
    @staticmethod
    def plan_of(seed: int) -> Plan:
        plan, members = draw(seed, has_users=False), range(1, 4 if seed % 4 else 6)
        config = Config(
            plan.step,
            plan.step / 3,
            0.8 * plan.step,
            append_timeout=plan.step / 2,
            max_apply_bytes=_ENTRY_BYTES,
            transfer_hold=0.0,
        )
        return replace(
            plan,
            configs={id: replace(config, priority=int(id == _SLOW)) for id in members},
            clock_rates=dict.fromkeys(members, 1.0),
            founders=len(members),
            drift_violated=False,
            faults=frozenset(),
            segment_bytes=1 << 20,
            cache_bytes=1 << 20,
            snapshots=None,
            clients=(),
            programs=(),
            has_etcd_clients=False,
            has_long_work=False,
            lasting=None,
            is_upgraded=False,
            apply_times={_SLOW: _BACKLOG_STEPS * plan.step / (_ENTRIES * _ENTRY_BYTES)},
        )

    def _run(self) -> None:
        slow, occasion = self.members[_SLOW], occasion_of(self.plan.seed)
        leader = self._return_after_busy_period(slow)
        self.world.tell("faults", f"{slow.name} has a backlog during {occasion}")
        OCCASIONS[occasion](leader, [member for member in self.members.values() if member is not leader])
        for _ in range(_MOST_WRITES):
            has_settled = self._context.leader() is slow
            began = self.world.now
            steps = (write_through_leader(self._context) - began) / self.plan.step
            if steps > _LONGEST_WRITE_STEPS:
                raise Violation(f"a backlog during {occasion} stalls a write for {steps:.0f} election timeouts")
            if has_settled:
                self.world.count("liveness", f"no stall by a backlog during {occasion}")
                return
            self.world.run(self.world.now + self.plan.step)
        raise Violation(f"the preferred member does not lead after its backlog: {self._describe()}")

    def _return_after_busy_period(self, slow: Member) -> Member:
        """Returns the leader."""
        self._start_founders(but=0)
        write_through_leader(self._context)
        slow.switch_off(power_lost=False)
        write_through_leader(self._context)
        leader = self._context.leader()
        assert leader is not None
        for number in range(_ENTRIES):
            command = (b"SET busy %d" % number).ljust(_ENTRY_BYTES, b".")
            leader.bring(Write(Proposal(EntryKind.TEXT, command), BlockingCaller()))
        write_through_leader(self._context)
        for member in self.members.values():
            if member not in (leader, slow):  # so the slow member looks best by all but its backlog
                member.disk.least_sync_time = 0.2 * self.plan.step
        slow.switch_on()
        self.world.run(self.world.now + 4 * self.plan.step)
        if not slow.status().applied_index < _ENTRIES / 2 < _ENTRIES < slow.status().commit_index:
            raise Violation(f"{slow.name} has no backlog after its return: {self._describe()}")
        return leader
