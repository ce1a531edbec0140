"""A copy of a member's directory that runs at another address, and the call back by which voters refuse it.

The copy gets no requests, since the others send them to the member's own address. But it can ask for votes.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from raftkv.core.raft.messages import Message, RequestVote
from raftkv.core.raft.types import Configuration
from raftkv.core.replica.replica import Replica
from raftkv.core.replica.saving import load_snapshot
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.machine import StateMachine
from raftkv.core.storage import Storage
from raftkv.server.peers.transport import copy_check
from tests.harness.simulation.calls import describe, describe_entry
from tests.harness.simulation.network import Network, Packet
from tests.harness.simulation.starting import address_of
from tests.harness.simulation.world import Violation, World
from tests.support.snapshots import NoSaver

if TYPE_CHECKING:
    from tests.harness.simulation.member import Member

CLONE: Final = "copy"
"""The copy's name in the network."""


@dataclass(frozen=True, slots=True)
class Claim:
    """A request for a vote, with the process that claims to be at the candidate's address."""

    request: RequestVote
    process: bytes

    def __str__(self) -> str:
        return f"{describe(self.request)}, from {self.process.decode()}"


class CallBack:
    """Runs the real check of a voter, with the simulated network."""

    def __init__(self, world: World, network: Network, members: Mapping[int, Member]) -> None:
        self._world = world
        self._network = network
        self._members = members
        self._checks: dict[bytes, copy_check.CopyCheck] = {}
        """By the voter's process."""

    def admits(self, voter: Member, claim: Claim) -> bool:
        def identify(address: str, timeout: float, done: Callable[[bytes], None]) -> None:
            original = next(member for member in self._members.values() if address_of(member.id) == address)
            responses = original.is_up and not original.is_paused and self._network.connects(voter.name, original.name)
            done(original.process if responses else b"")

        check = self._checks.setdefault(voter.process, copy_check.CopyCheck(identify, 1.0, voter.clock.read))
        refusals: list[str] = []
        sender = claim.request.sender
        check.check(copy_check.Claim(sender, address_of(sender), claim.process), refusals.append)
        if refusals != [""]:
            is_copy = claim.process == CLONE.encode()
            voter.count("repairs", "copies refused" if is_copy else "candidates refused that did not respond to a call")
        return refusals == [""]


class Clone:
    """Has the directory as the member has it now. It must never be elected."""

    def __init__(self, world: World, network: Network, original: Member) -> None:
        self._world = world
        self._network = network
        self._original = original
        self._disk = original.disk.fork()
        self._disk.capacity_bytes = None
        self._replica: Replica | None = None

    def start(self) -> None:
        original, machine = self._original, StateMachine()
        storage = Storage(original.disk.directory, member_id=original.id, members=None, disk=self._disk, fill_bytes=100)
        load_snapshot(storage, machine)
        for entry in storage.replay():
            machine.apply(entry)
        self._replica = Replica(
            Configuration(frozenset(storage.identity.members)),
            original.id,
            original.config,
            storage,
            machine,
            self._world.random(CLONE),
            self._world.now,
            self._send,
            lambda note: self._world.tell(CLONE, note),
            SnapshotPolicy(),
            NoSaver(),
        )
        self._network.receive[CLONE] = self._receive
        self._tick()

    def stop(self) -> None:
        self._replica = None

    def _tick(self) -> None:
        if self._replica is not None:
            self._run([])
            self._world.at(self._replica.deadline(), self._tick)

    def _receive(self, source: str, packet: Packet) -> bool:
        if self._replica is not None:
            self._run([packet])
        return self._replica is not None

    def _run(self, inputs: list[Message]) -> None:
        assert self._replica is not None
        while self._replica.run_round(inputs, self._world.now):
            inputs = []

    def _send(self, message: Message) -> None:
        assert self._replica is not None
        if not isinstance(message, RequestVote):
            log = self._replica.raft.log
            lost = [entry for entry in self._original.checks.committed if not log.holds(entry.position)]
            loss = f" without the committed entry {describe_entry(lost[-1])}" if lost else ""
            raise Violation(f"a copy of {self._original.name} leads term {message.term}{loss}")
        self._network.send(CLONE, f"n{message.recipient}", Claim(message, CLONE.encode()))
