"""A rolling upgrade, as far as the version gate sees it (raftkv/common/protocol/versions.py).

All members run the same code, but report the previous version until their restart. As in a node, a process remembers
the version in each peer's last reply, and a leader records its own in the log once all have reported it.
"""

from collections import defaultdict
from collections.abc import Callable
from functools import partial

from raftkv.common.protocol import versions
from raftkv.core.raft.messages import AppendEntriesReply
from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import Write
from raftkv.core.state.term_settings import encode_version
from raftkv.server.waiting import BlockingCaller
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.network import Packet
from tests.harness.simulation.world import Violation

_NEW = versions.STATE_VERSION


class RollingUpgrade:
    def __init__(self, context: FaultContext) -> None:
        self._context = context
        self._old = set(context.plan.founding_members)
        self._reported: defaultdict[bytes, dict[int, int]] = defaultdict(dict)
        """Process -> peer -> version."""
        receive = context.network.receive
        for member in context.members.values():
            receive[member.name] = partial(self._receive, member, receive[member.name])

    def _receive(self, member: Member, deliver: Callable[[str, Packet], bool], source: str, packet: Packet) -> bool:
        if isinstance(packet, AppendEntriesReply):
            self._reported[member.process][packet.sender] = _NEW - (packet.sender in self._old)
        return deliver(source, packet)

    def run(self) -> None:
        """Restart each founder, and ask for it to lead. Other faults may keep the version from being recorded."""
        context = self._context
        for id in sorted(self._old):
            context.world.tell("operator", f"upgrades n{id}")
            context.members[id].crash(power_lost=False)
            self._old.remove(id)
            context.members[id].start()
            if leader := self._leader_after(1):
                leader.hand_over(id)
            leader = self._leader_after(2)
        if leader is not None:
            peers = leader.status().configuration.members - {leader.id}
            if all(self._reported[leader.process].get(peer) == _NEW for peer in peers):
                leader.bring(Write(Proposal(EntryKind.SETTINGS, encode_version(_NEW)), BlockingCaller()))
                self._leader_after(1)

    def _leader_after(self, steps: int) -> Member | None:
        context = self._context
        context.world.run(context.world.now + steps * context.step)
        return context.leader()

    def check(self, leader: Member) -> None:
        assert leader.replica is not None
        recorded, reported = leader.replica.machine.cluster_version, self._reported[leader.process]
        if recorded == _NEW:
            self._context.world.count("liveness", "served after an upgrade")
            if not versions.cluster_supports(_NEW, recorded, reported.values()):
                raise Violation(
                    f"{leader.name} refuses the operations of the recorded version; it has heard {reported}"
                )
