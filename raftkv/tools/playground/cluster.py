"""The playground's cluster in virtual time, and everything that a learner can do to it.

Nothing here reads a clock or uses a shared random generator. Times are whole milliseconds, and only `Random.random` is
used, whose sequence is the same in all versions of Python. So a seed and the actions with their times determine a run.
"""

import math
from collections import deque
from collections.abc import Collection, Iterable
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any, Final

from raftkv.core.raft.configuration import Add, Remove
from raftkv.core.raft.messages import AppendEntries, InstallSnapshot, InstallSnapshotReply, Message, RequestVoteReply
from raftkv.core.raft.types import EntryKind, Proposal
from raftkv.core.replica.inputs import (
    ConfigurationChange,
    Input,
    Query,
    Refused,
    SnapshotRequest,
    Unknown,
    Unreachable,
    Write,
)
from raftkv.core.state.text_commands import is_word
from raftkv.core.storage.interface import Identity
from raftkv.core.storage.memory import MemoryStorage
from raftkv.server.web.observed import ObservedEvent
from raftkv.tools.playground.actions import ActionError
from raftkv.tools.playground.edited_code import node_class
from raftkv.tools.playground.network import Flight, Network
from raftkv.tools.playground.node import ElectionSettings, PlayNode
from raftkv.tools.playground.requests import PlaygroundRequest
from raftkv.tools.playground.safety import SafetyChecks

MAX_SIZE: Final = 9
MAX_WAITING: Final = 20
NEVER_MS: Final = 1 << 60
_MAX_BYTES: Final = 1000
"""The largest size of a key or a value. It is small because the page fetches the latest requests ten times a second."""
_MAX_REQUESTS: Final = 30
_MAX_EVENTS: Final = 500
_MAX_FLIGHTS: Final = 200
"""With this many messages in flight, the learner cannot start another election. The page lists every message."""
_MAX_BUFFERED: Final = 8
"""The most messages that wait for a paused node. Later ones are lost."""
_CLUSTER_ID: Final = b"raftkvplayground"


class Playground:
    """A cluster of real replicas in virtual time. A method whose action is not possible raises ActionError."""

    def __init__(self, size: int, seed: int, off: frozenset[str] = frozenset()) -> None:
        """`off` names the rules that are switched off (switches.py)."""
        self.now_ms = 0
        self.nodes: dict[int, PlayNode] = {}
        self._rng = Random(seed)
        self.network = Network(self._rng)
        self.elections = ElectionSettings()
        self.events: deque[ObservedEvent] = deque(maxlen=_MAX_EVENTS)
        self.requests: deque[PlaygroundRequest] = deque(maxlen=_MAX_REQUESTS)
        self.safety = SafetyChecks(lambda text: self._note(0, "violation", text=text))
        self._waiting: list[PlaygroundRequest] = []
        self._request_count = self._disk_count = 0
        self._node_class = node_class(off)
        founders = dict.fromkeys(range(1, size + 1), "")
        for id in founders:
            self._start_empty(Identity(id, founders, b""))

    def __getitem__(self, node: int) -> PlayNode:
        if node not in self.nodes:
            raise ActionError(f"there is no node {node}")
        return self.nodes[node]

    @property
    def now(self) -> float:
        return self.now_ms / 1000

    def leader(self) -> int:
        """Return the id of the leader that serves clients, or 0.

        If several serve, the one with the latest term is chosen.
        """
        serving = [node for node in self.nodes.values() if node.leads and node.raft.is_serving]
        return max(serving, key=lambda node: node.raft.current_term).id if serving else 0

    def member(self, node: int) -> dict[str, Any]:
        """Describe a node for the page.

        Its membership comes from the most up-to-date log (5.4.1), which is the leader's if there is one. The node's own
        log may lack the entry that has added or removed it.
        """
        informed = max(self.nodes.values(), key=lambda other: other.raft.log.last)
        return {
            **self[node].describe(self.now),
            "membership": informed.replica.status().membership_of(node),
            "cut_from": self.network.cut_from(node),
        }

    def _note(self, node: int, kind: str, peer: int = 0, /, **details: Any) -> None:
        number = self.events[-1]["number"] + 1 if self.events else 1
        term = self[node].raft.current_term if node else 0
        self.events.append(
            ObservedEvent(number=number, time=self.now, member=node, kind=kind, term=term, peer=peer, details=details)
        )

    def _note_of_algorithm(self, node: PlayNode, kind: str, peer: int, details: dict[str, Any]) -> None:
        # Drop a premature "serving" event. With the rule of 5.4.2 switched off, the algorithm reports it for any first
        # commit, even of an entry of an earlier term.
        if kind != "serving" or node.raft.is_serving:
            self._note(node.id, kind, peer, **details)

    def _note_second_vote(self, vote: RequestVoteReply) -> None:
        """Record a second vote in one term, which a node grants if the rule of one vote is switched off.

        The algorithm reports only the vote that it stores.
        """
        raft = self[vote.sender].raft
        if vote.term == raft.current_term and vote.recipient != raft.voted_for:
            self._note(vote.sender, "vote", vote.recipient)

    # ---- time --------------------------------------------------------------------------------------------------------

    def next_event_ms(self) -> int:
        """When the next message arrives, or the next timer runs out; NEVER_MS if nothing will happen."""
        flights = self.network.flights
        return min(*map(self._due_ms, self.nodes.values()), flights[0].arrives_ms if flights else NEVER_MS)

    def _due_ms(self, node: PlayNode) -> int:
        deadline = node.deadline()
        return NEVER_MS if deadline == math.inf else max(math.ceil(deadline * 1000), self.now_ms + 1)

    def advance(self, until_ms: int = NEVER_MS) -> bool:
        """Go to the next event, but not beyond `until_ms`. Returns whether there was one."""
        next_ms = self.next_event_ms()
        if next_ms > until_ms:
            self.now_ms = until_ms
            return False
        due = [node for node in self.nodes.values() if self._due_ms(node) == next_ms]
        self.now_ms = next_ms
        flights = self.network.flights
        if flights and flights[0].arrives_ms == next_ms:
            self._deliver(flights.pop(0))
        for node in due:
            self._run(node)
        return True

    def _deliver(self, flight: Flight) -> None:
        message = flight.message
        node = self[flight.message.recipient]
        if not flight.is_lost and node.state != "stopped" and len(node.inbox) < _MAX_BUFFERED:
            self._run(node, node.input_for(message, flight.snapshot))
        elif isinstance(message, AppendEntries | InstallSnapshot):
            self._run(self[message.sender], Unreachable(node.id))
        # Report the lost reply to the leader as a failed call, since only that makes it send the snapshot again.
        elif isinstance(message, InstallSnapshotReply):
            self._run(node, Unreachable(message.sender))

    def _run(self, node: PlayNode, *inputs: Input) -> None:
        node.inbox += inputs
        if node.state != "up":
            return
        try:
            node.run(self.now)
        # A real node stops too. With a rule switched off, any of the node's own checks may fail.
        except Exception as error:
            node.error = str(error) or type(error).__name__
            self._stop(node)
            self._note(node.id, "stop", text=f"Node {node.id} stops itself: {node.error}")
        else:
            self.safety.check(node)

    # ---- nodes -------------------------------------------------------------------------------------------------------

    def _start_empty(self, identity: Identity) -> None:
        self._disk_count += 1
        disk = MemoryStorage(replace(identity, incarnation=self._disk_count.to_bytes(16, "big")))
        self._start(disk, text=f"Node {identity.member_id} starts with an empty disk")

    def _start(self, disk: MemoryStorage, **details: str) -> None:
        node = self._node_class(disk, self.elections, self._rng, self.now, self._send)
        self.nodes[node.id] = node
        node.raft.report_to(partial(self._note_of_algorithm, node))
        self._note(node.id, "start", index=disk.last_index(), **details)
        self._run(node)

    def _stop(self, node: PlayNode) -> None:
        node.state = "stopped"
        for request in self._waiting:
            if request.node == node.id and request.is_waiting():
                request.respond(Unknown("the node has crashed"))

    def _running(self, node: int) -> PlayNode:
        if self[node].state != "up":
            raise ActionError(f"node {node} does not run")
        return self[node]

    def kill(self, node: int) -> None:
        if self[node].state != "stopped":
            self._stop(self[node])
            self._note(node, "crash")

    def start(self, node: int) -> None:
        if self[node].state == "stopped":
            self._start(self[node].disk)

    def wipe(self, node: int) -> None:
        """Kill the node, and start it with an empty disk.

        Only one node at a time may be without its data, since `restore` can't fix a cluster whose majority has lost its
        data.
        """
        identity = self[node].disk.identity
        voters = self[self.leader() or node].raft.configuration.voters
        if len(voters) < 3:
            raise ActionError("only a cluster of three or more nodes survives the loss of a disk")
        if not self.leader() or not all(self[id].state == "up" and self[id].raft.has_vote for id in voters):
            raise ActionError("a disk is wiped only while a leader serves, and all nodes run and have their votes")
        self._stop(self[node])
        self._note(node, "wipe")
        self._start_empty(Identity(node, identity.members, b"", _CLUSTER_ID, joined=identity.joined))

    def pause(self, node: int) -> None:
        if self[node].state != "paused":
            self._running(node).state = "paused"
            self._note(node, "pause")

    def resume(self, node: int) -> None:
        if self[node].state == "paused":
            self[node].state = "up"
            self._note(node, "resume")
            self._run(self[node])

    def snapshot(self, node: int) -> None:
        """Let the node save its keys, and delete the entries that it has applied."""
        target = self._running(node)
        if not target.machine.applied_index:
            raise ActionError(f"node {node} has applied nothing yet")
        self._run(target, SnapshotRequest(target.machine.applied_index, lambda snapshot: None))
        self._run(target)

    # ---- the network -------------------------------------------------------------------------------------------------

    def _send(self, message: Message, snapshot: bytes) -> None:
        if isinstance(message, RequestVoteReply) and message.granted and not message.pre_vote:
            self._note_second_vote(message)
        self.network.send(message, snapshot, self.now_ms)

    def cut(self, nodes: Collection[int]) -> None:
        """Let these nodes reach only each other."""
        side = {self[node].id for node in nodes}
        if not side:
            raise ActionError("name the nodes to cut off")
        before = {node: self.network.cut_from(node) for node in self.nodes}
        self.network.cut(side, self.nodes.keys() - side)
        for node in self.nodes:
            if (peers := self.network.cut_from(node)) != before[node]:
                self._note(node, "cut", peers=peers)

    def heal(self) -> None:
        """Let all nodes reach each other, and get all entries."""
        for node in filter(self.network.cut_from, self.nodes):
            self._note(node, "heal")
        self.network.heal()

    def starve(self, nodes: Iterable[int]) -> None:
        """Let a leader send these nodes heartbeats and entries of earlier terms, but no entries of its own term."""
        self.network.starved = sorted({self[node].id for node in nodes})

    def drop(self, message: int) -> None:
        flight = next((flight for flight in self.network.flights if flight.number == message), None)
        if flight is None:
            raise ActionError("this message is not on its way")
        flight.is_lost = True

    # ---- elections ---------------------------------------------------------------------------------------------------

    def expire(self, node: int) -> None:
        """Let the election timer of this node run out now."""
        if len(self.network.flights) >= _MAX_FLIGHTS:
            raise ActionError("too many messages are on their way: let time run first")
        self._running(node).expire()
        self._run(self[node])

    def set_elections(self, *, timers: bool = True, ask_first: bool = True) -> None:
        """Set whether election timers run, and whether candidates ask for pre-votes first."""
        self.elections.has_timers = timers
        self.elections.asks_first = ask_first
        for node in self.nodes.values():
            self._run(node)

    def restore(self) -> None:
        """End all faults."""
        self.heal()
        self.set_elections()
        for node in self.nodes:
            self.start(node)
            self.resume(node)

    # ---- clients -----------------------------------------------------------------------------------------------------

    def write(self, node: int, key: str, value: str) -> PlaygroundRequest:
        _check_texts(key, value)
        if not value:
            raise ActionError("the value is empty")
        request = self._request(node, "write", key, value)
        self._note(node, "write", key=key, value=value)
        self._run(self[node], Write(Proposal(EntryKind.TEXT, f"SET {key} {value}".encode()), request))
        return request

    def read(self, node: int, key: str) -> PlaygroundRequest:
        _check_texts(key, "")
        request = self._request(node, "read", key)
        self.safety.begin_read(request)
        self._run(self[node], Query(lambda machine: machine.get(key.encode()), request, [key.encode()]))
        return request

    def add(self) -> PlaygroundRequest:
        """Ask the leader to add a member, and start the new node with an empty disk."""
        leader = self._serving()
        id = len(self.nodes) + 1
        if id > MAX_SIZE:
            raise ActionError(f"the playground has at most {MAX_SIZE} nodes")
        request = self._request(leader.id, "add", f"node {id}")
        self._run(leader, ConfigurationChange(Add(id, f"node-{id}"), request))
        if joined := leader.raft.configuration.joined.get(id):
            self._start_empty(Identity(id, {}, b"", _CLUSTER_ID, joined=joined))
        return request

    def remove(self, node: int) -> PlaygroundRequest:
        leader = self._serving()
        request = self._request(leader.id, "remove", f"node {self[node].id}")
        self._run(leader, ConfigurationChange(Remove(node), request))
        return request

    def _serving(self) -> PlayNode:
        if not self.leader():
            raise ActionError("only a leader can change the members, and none serves")
        return self[self.leader()]

    def _request(self, node: int, kind: str, key: str, value: str | None = None) -> PlaygroundRequest:
        target = self[node]
        self._waiting = [request for request in self._waiting if request.is_waiting()]
        if len(self._waiting) >= MAX_WAITING:
            raise ActionError(f"{MAX_WAITING} requests wait for a response: resume paused nodes or heal the network")
        self._request_count += 1
        request = PlaygroundRequest(
            self._request_count, node, kind, key, value, lambda done: self.safety.check_response(done, target)
        )
        self.requests.appendleft(request)
        self._waiting.append(request)
        if target.state == "stopped":
            request.respond(Refused("the node does not run, and has done nothing", try_again=True))
        return request


def _check_texts(key: str, value: str) -> None:
    if not is_word(key):
        raise ActionError("a key is one word, without spaces")
    try:
        size = max(len(key.encode()), len(value.encode()))
    except UnicodeEncodeError:
        raise ActionError("the key or the value is not valid Unicode") from None
    if size > _MAX_BYTES:
        raise ActionError(f"keys and values have at most {_MAX_BYTES} bytes here")
