"""Opens a member's directory as raftkv/server/node/startup.py does.

A member whose directory is empty or damaged first asks the others for its place. The real code does that
(raftkv/server/peers/bootstrap/), with a stand-in for the client that gets their responses at once.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import replace
from types import SimpleNamespace
from typing import TYPE_CHECKING

from raftkv.client.errors import NotApplied
from raftkv.core.storage.data_directory import DataDirectory
from raftkv.core.storage.interface import Damaged, Identity, StorageError
from raftkv.core.storage.metadata import decode_identity
from raftkv.server.peers.bootstrap.drivers import joining
from raftkv.server.peers.bootstrap.start import decide_repair, decide_start
from raftkv.server.peers.bootstrap.types import CannotJoin, CommandLine, Place
from raftkv.server.peers.membership import Membership, digest_of, members_to_wire
from raftkv.wire import raft_pb2 as wire
from tests.harness.simulation.network import Network
from tests.harness.simulation.plan import Plan
from tests.harness.simulation.watched import WatchedStorage
from tests.harness.simulation.world import World, replaced

if TYPE_CHECKING:
    from tests.harness.simulation.member import Member


def address_of(member: int) -> str:
    return f"n{member}:1"


class Starter:
    def __init__(self, member: Member, world: World, network: Network, plan: Plan) -> None:
        self.members: Mapping[int, Member] = {}
        self._member = member
        self._world = world
        self._network = network
        self._plan = plan
        self._rng = world.random(f"{member.name}/starts")
        self._address = address_of(member.id)

    @property
    def _founders(self) -> dict[int, str] | None:
        return None if self._member.joins else {member: address_of(member) for member in self._plan.founding_members}

    def _known(self) -> Identity | None:
        try:
            return decode_identity(self._member.disk.data_files()["identity"], "identity")
        except KeyError, StorageError:
            return None

    def locate(self) -> Place | None:
        """The member's place; None if it finds none, and ends."""
        member, founders, known = self._member, self._founders, self._known()
        if known is not None or member.disk.is_damaged:
            return Place(self._address, founders=founders if known is None or known.members else None)
        if founders is None and not member.is_harmed:
            # Scenarios start a new member while they keep it from the leader.
            configuration = member.checks.configuration
            is_added = member.id in configuration.members
            return Place(self._address, joined=configuration.joined.get(member.id, 0)) if is_added else None
        try:
            with self._asking():
                command = CommandLine(member.id, founders, self._others())
                place = decide_start(None, True, command, joining.RemotePeers())
        except CannotJoin as error:
            self._world.tell(member.name, f"does not start: {error}")
            return None
        if member.is_harmed and founders is not None:
            member.count("repairs", f"empty founders that found {'their cluster' if place.cluster_id else 'no peer'}")
        return place

    def open(self, place: Place) -> WatchedStorage | None:
        """Open the directory, and clear it first if it is damaged. None: it is not repaired, so the member ends."""
        member, known = self._member, self._known()
        number = member.checks.next_disk(member.id) if member.is_harmed else member.disk_number
        try:
            return WatchedStorage(member, place, number, self._plan)
        except Damaged as damage:
            if not member.is_harmed:
                raise
            self._world.tell(member.name, f"finds damage: {damage}")
        directory = DataDirectory(member.disk.directory, member.disk)
        incarnations = directory.incarnations()
        try:
            with self._asking():
                command = CommandLine(member.id, None, self._others())
                found = decide_repair(known, incarnations, self._address, command, joining.RemotePeers())
        except CannotJoin as error:
            self._world.tell(member.name, f"does not start: {error}")
            return None
        try:
            directory.clear()
        except StorageError as error:
            if "damaged again" not in str(error):
                raise
            member.disk.move_quarantine_away()  # as the message tells the operator to
            return None
        member.count("repairs", "damaged directories cleared")
        return WatchedStorage(member, replace(found, founders=place.founders), number, self._plan)

    def _others(self) -> list[str]:
        return [address_of(other) for other in self.members if other != self._member.id]

    def _asking(self) -> AbstractContextManager[None]:
        me = self._member
        is_lucky = self._rng.random() < 0.7
        reached = [
            other
            for other in self.members.values()
            if is_lucky and other.replica is not None and self._network.connects(me.name, other.name)
            if not other.is_paused
        ]
        return replaced([(joining, "Cluster", lambda addresses, *_: _Peers(addresses, reached))])


class _Peers:
    """Stands for `raftkv.client.discovery.cluster.Cluster`."""

    search = SimpleNamespace(members=())
    timeout = 0.0

    def __init__(self, addresses: Iterable[str], reached: list[Member]) -> None:
        self._addresses = list(addresses)
        self._reached = reached

    def statuses(self, deadline: float) -> Iterator[tuple[SimpleNamespace, wire.StatusReply]]:
        for member in self._reached:
            if (address := address_of(member.id)) in self._addresses:
                yield SimpleNamespace(address=address), _status_of(member)

    def leader(self, deadline: float) -> SimpleNamespace:
        """A leader that could serve a read."""
        for member in self._reached:
            status = member.status()
            if status.serving and status.commit_index >= len(member.checks.committed):
                return SimpleNamespace(address=address_of(member.id), status=_status_of(member))
        raise NotApplied("no leader")

    def call(self, *_: object) -> bytes:
        return wire.ServeClientReply(success=True).SerializeToString()

    def status_of(self, leader: SimpleNamespace, deadline: float) -> wire.StatusReply:
        return leader.status

    def pause(self, *_: object) -> bool:
        return False

    def close(self) -> None:
        pass


def _status_of(member: Member) -> wire.StatusReply:
    status, identity = member.status(), member.identity
    addresses = {other: address_of(other) for other in {member.id, *status.configuration.members}}
    return wire.StatusReply(
        role=status.role,
        cluster_id=identity.cluster_id,
        commit_index=status.commit_index,
        last_log_index=status.last_log_index,
        members_digest=digest_of(identity.members),
        members=members_to_wire(Membership(member.id, addresses), status.configuration, status.wiped),
    )
