"""The simulated network between members and clients.

There is a link for each *direction* of each pair of endpoints. Packets can be dropped, delayed, duplicated and
reordered. A link can be cut, or clogged: then packets pile up, and arrive when it is unclogged. It can also lose only
large packets, or end at a firewall. Old messages between members are kept, so that they can be replayed much later.

The sender may learn that a packet was lost, as from a failed call, or not, as when only the reply is lost. Clients'
calls are lost or late, but never duplicated or replayed, since the transport prevents that.
"""

import math
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from raftkv.core.raft.messages import AppendEntries, Request
from raftkv.core.raft.types import payload_bytes
from tests.harness.simulation.calls import Question, Reply, describe
from tests.harness.simulation.plan import Fault, Plan
from tests.harness.simulation.snapshot_streams import ToFollower
from tests.harness.simulation.world import World

type Packet = Any
"""A message between members, a client's call or its response. The network does not look into it."""

_REPLAYED = 24
"""How many consecutive old packets are considered for a replay."""


class Firewall(StrEnum):
    """What a member's firewall blocks. The replies to the member's own requests always pass."""

    STATEFUL = "clients and new connections"
    STATELESS = "clients and all requests"


@dataclass(slots=True)
class Link:
    source: str
    target: str
    between_members: bool
    is_cut: bool = False
    is_clogged: bool = False
    drop: float = 0.0
    duplicate: float = 0.0
    slow: float = 0.0
    """The longest additional delay, seconds."""
    in_order: bool = True
    last_arrival: float = 0.0
    busy_until: float = 0.0
    """When a thin link has carried the entries that were sent so far."""
    carries_entries_until: float = 0.0
    """The same, without the empty requests that wait behind the entries."""
    mtu: float = math.inf
    """Packets with more bytes of entries, or of a snapshot, are lost."""
    held: list[Packet] = field(default_factory=list)
    past: list[Packet] = field(default_factory=list)
    """All packets that were ever sent, if it is a link between members."""


def _data_bytes(packet: Packet) -> int:
    if isinstance(packet, AppendEntries):
        return payload_bytes(packet.entries)
    return len(packet.request.data) if isinstance(packet, ToFollower) else 0


class Network:
    def __init__(self, world: World, plan: Plan, members: Collection[str], clients: Collection[str]) -> None:
        self._world = world
        self._plan = plan
        self._rng = world.random("network")
        self.members = list(members)
        self.endpoints = [*members, *clients]
        self.receive: dict[str, Callable[[str, Packet], bool]] = {}
        """By endpoint: takes (source, packet); returns False if the endpoint is down."""
        self.lost: dict[str, Callable[[str, Packet], None]] = {}
        """By endpoint: is told of a packet of its own that was lost."""
        self.firewalls: dict[str, Firewall] = {}
        """By member."""
        self.links = {
            (source, target): Link(source, target, source in members and target in members)
            for source in self.endpoints
            for target in self.endpoints
            if source != target and (source in members or target in members)
        }
        for link in self.links.values():
            self._draw_quality(link)

    def _draw_quality(self, link: Link) -> None:
        """Draw how bad this link is while faults happen."""
        rng, plan = self._rng, self._plan
        if plan.has(Fault.DROP):
            link.drop = rng.choice([0.0, 0.02, 0.1, 0.4])
        if plan.has(Fault.DUPLICATE) and link.between_members:
            link.duplicate = rng.choice([0.0, 0.1, 0.5])
        # A server processes the calls of a client in any order, even if the connection keeps it.
        link.in_order = link.between_members and not plan.has(Fault.REORDER)
        if plan.has(Fault.SLOW):
            link.slow = plan.step * rng.choice([0.0, 0.1, 1.0, 3.0])

    # ---- sending -----------------------------------------------------------------------------------------------------

    def send(self, source: str, target: str, packet: Packet, delay: float = 0.0) -> None:
        """Send a packet; it leaves `delay` seconds from now."""
        link, rng = self.links[source, target], self._rng
        if link.between_members:
            link.past.append(packet)
        if isinstance(packet, Question | Reply) and (link.is_cut or link.is_clogged) and rng.random() < 0.5:
            self._deliver(link, packet, delay)  # they have a connection of their own, which may work while others fail
        elif link.is_cut:
            self._lose(link, packet, "cut")
        elif target in self.firewalls and self._is_blocked(link, packet):
            self._lose(link, packet, "firewall")
        elif link.mtu < math.inf and _data_bytes(packet) > link.mtu:
            self._lose(link, packet, "too large")
        elif link.is_clogged:
            link.held.append(packet)
        elif link.drop and rng.random() < link.drop:
            self._world.count("faults", Fault.DROP)
            self._lose(link, packet, "dropped")
        else:
            self._deliver(link, packet, delay)
            if link.duplicate and rng.random() < link.duplicate:
                self._world.count("faults", Fault.DUPLICATE)
                self._deliver(link, packet, delay)

    def _is_blocked(self, link: Link, packet: Packet) -> bool:
        is_request = isinstance(getattr(packet, "request", packet), Request) or isinstance(
            packet, ToFollower | Question
        )
        return not link.between_members or (is_request and self.firewalls[link.target] is Firewall.STATELESS)

    def _deliver(self, link: Link, packet: Packet, delay: float) -> None:
        dice = self._rng.random
        arrival = self._world.now + delay + self._plan.network_delay * dice()
        lasting = self._plan.lasting if link.between_members else None
        if lasting:
            arrival += lasting.delay
        if link.slow and dice() < 0.3:
            self._world.count("faults", Fault.SLOW)
            arrival += link.slow * dice() * dice()
        if link.in_order:
            arrival = max(arrival, link.last_arrival)
        elif link.between_members and arrival < link.last_arrival:
            self._world.count("faults", Fault.REORDER)
        link.last_arrival = max(arrival, link.last_arrival)
        if lasting and isinstance(packet, AppendEntries) and (packet.entries or packet.is_notice):
            # As in a node, heartbeats have a connection of their own.
            link.busy_until = arrival = max(arrival, link.busy_until) + lasting.byte_time * payload_bytes(
                packet.entries
            )
            if packet.entries:
                link.carries_entries_until = arrival
        self._world.at(arrival, self._arrive, link, packet)

    def _arrive(self, link: Link, packet: Packet) -> None:
        if not self.receive[link.target](link.source, packet):
            self._lose(link, packet, "nobody is there")

    def _lose(self, link: Link, packet: Packet, why: str) -> None:
        world = self._world
        if world.is_traced:
            world.tell(f"{link.source}>{link.target}", f"({why}) {describe(packet)}")
        if self._rng.random() < 0.5:
            world.after(self._plan.step * self._rng.random(), self.lost[link.source], link.target, packet)

    def connects(self, caller: str, target: str) -> bool:
        """Whether a call on a new connection, and its response, would get through now."""
        return target not in self.firewalls and self.carries(caller, target)

    def carries(self, caller: str, target: str) -> bool:
        """The same for an established connection."""
        if self.firewalls.get(target) is Firewall.STATELESS:
            return False
        links = self.links.get((caller, target)), self.links.get((target, caller))
        return all(link is not None and not link.is_cut and not link.is_clogged for link in links)

    # ---- faults ------------------------------------------------------------------------------------------------------

    def cut(self, source: str, target: str) -> None:
        """Lose all packets in this direction."""
        if (source, target) in self.links:
            self.links[source, target].is_cut = True

    def heal_link(self, source: str, target: str) -> None:
        """Undo `cut`."""
        if (source, target) in self.links:
            self.links[source, target].is_cut = False

    def set_mtu(self, sources: Collection[str], targets: Collection[str], mtu: float) -> None:
        """Let the links from these members to those lose larger packets; inf: none."""
        for (source, target), link in self.links.items():
            if source in sources and target in targets:
                link.mtu = mtu

    def set_firewalls(self, members: Collection[str], firewall: Firewall | None) -> None:
        for member in members:
            if firewall is None:
                self.firewalls.pop(member, None)
            else:
                self.firewalls[member] = firewall

    def clog(self, link: Link) -> None:
        """Hold all packets in this direction back."""
        link.is_clogged = True

    def unclog(self, link: Link) -> None:
        """Let the packets that were held back arrive."""
        link.is_clogged = False
        held, link.held = link.held, []
        for packet in held:
            self._deliver(link, packet, 0.0)

    def heal(self) -> None:
        """Undo all cuts."""
        for link in self.links.values():
            link.is_cut = False

    def replay(self, link: Link) -> int:
        """Deliver some old packets of the link again, recent ones or from any time. Returns how many."""
        rng, end = self._rng, len(link.past)
        if end > _REPLAYED and rng.random() < 0.5:
            end = rng.randrange(_REPLAYED, end)
        piece = link.past[max(0, end - _REPLAYED) : end]
        return self.replay_all(link, [packet for packet in piece if rng.random() < 0.3])

    def replay_all(self, link: Link, packets: Sequence[Packet]) -> int:
        """Deliver these old packets of the link again. Returns how many they are."""
        for packet in packets:
            self._deliver(link, packet, 0.0)
        return len(packets)

    def calm(self) -> None:
        """End all faults for good."""
        self.heal()
        self.firewalls.clear()
        for link in self.links.values():
            link.drop = link.duplicate = link.slow = 0.0
            link.mtu = math.inf
            link.in_order = link.between_members
            self.unclog(link)
