"""The playground's cluster, and all that the reader of its web page can do to it."""

from __future__ import annotations

import json
import shutil
import threading
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from typing import Any, Final, TypedDict

from raftkv.client.access.access import PLAIN
from raftkv.client.administration import without_vote
from raftkv.playground.faults import Faults
from raftkv.playground.requests import MAX_WAITING, PlaygroundRequest, PlaygroundRequests
from raftkv.protocol.member_call import Done
from raftkv.rpc import StatusCode
from raftkv.rpc.errors import RpcError
from raftkv.state.text_commands import is_word
from raftkv.testing.cluster import RaftCluster
from raftkv.testing.member import Node
from raftkv.wire.raft_pb2 import StatusRequest

SETTINGS: Final = {
    "ELECTION_TIMEOUT": 4.0,
    "HEARTBEAT_INTERVAL": 1.0,
    "LEASE_DURATION": 3.0,
    "PATIENCE": 0,
    "PEER_BACKOFF": 0.2,
    "CALL_TIMEOUT": 60,
}
"""Elections and heartbeats are about ten times slower than usual, so that a person can follow them."""


_MAX_BYTES: Final = 1000
"""The largest size of a key or a value. It is small, because the page fetches the keys and values of the latest
requests four times a second."""
_STATUS_SECONDS: Final = 5.0
_EXAMPLES: Final = {"sky": "blue", "sun": "hot", "pi": "3.14", "tea": "mint", "pet": "fox"}


class ActionError(Exception):
    """The action can't be carried out. The text says why."""


class PlayNode(Node):
    """A node whose election timer the reader controls. The reader can also stop it from sending new entries to other
    nodes."""

    program = "raftkv.playground.node"
    faults = Faults()

    def _faults(self) -> str:
        return json.dumps(asdict(replace(self.faults, cut=tuple(self._unreachable))))

    def cuts(self, other: Node) -> bool:
        """Whether its connection to the other node is cut."""
        return other.port in self._unreachable

    def set_faults(self, **faults: Any) -> None:
        """Change some fields of `Faults`."""
        before, self.faults = self.faults, replace(self.faults, **faults)
        if self.faults != before:
            self._send_faults()


class PlayCluster(RaftCluster):
    _node_type = PlayNode
    nodes: list[PlayNode]  # type: ignore[assignment]


class Situation(TypedDict):
    """What the reader has done to the cluster. Stopped, paused and cut-off nodes are not in it, but in the `Moment`
    (view/moment.py) that the page gets with it."""

    has_timers: bool
    """False: election timers run out only when the reader says so."""
    asks_first: bool
    """Whether a candidate asks for pre-votes first."""
    starved: list[int]
    """The nodes that get no new entries."""
    requests: list[PlaygroundRequest]


class Playground:
    """A running cluster. Any thread may call the methods. A method raises ActionError if it can't do its work."""

    def __init__(self, size: int = 5, settings: dict[str, object] | None = None) -> None:
        self._cluster = PlayCluster(size, {**SETTINGS, **(settings or {})})
        self._lock = threading.RLock()
        self.requests = PlaygroundRequests()
        self.note: Callable[[int, str, dict[str, Any]], None] = lambda member, kind, details: None
        """Called when a node crashes, is paused or resumed, or is cut off or connected again, and for each write. The
        arguments are the member, the kind of event (EVENT_KINDS in view/moment.py) and details."""

    def __enter__(self) -> Playground:
        self._cluster.start()
        return self

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._cluster.close()

    @property
    def nodes(self) -> list[PlayNode]:
        return self._cluster.nodes

    def _node(self, id: int) -> PlayNode:
        if not 1 <= id <= len(self.nodes):
            raise ActionError(f"there is no node {id}")
        return self.nodes[id - 1]

    @contextmanager
    def _faults(self) -> Iterator[None]:
        """Hold the lock while the cluster is changed, and while `note` is called for each node that has changed."""
        with self._lock:
            before = {node.id: (node.is_running, node.is_paused, self.cut_from(node.id)) for node in self.nodes}
            try:
                yield
            except (RuntimeError, TimeoutError) as error:
                raise ActionError(str(error)) from error
            finally:
                for node in self.nodes:
                    self._note_changes(node, *before[node.id])

    def _note_changes(self, node: PlayNode, was_running: bool, was_paused: bool, was_cut_from: list[int]) -> None:
        """Call `note` for the changes that the node can't notice itself."""
        cut_from = self.cut_from(node.id)
        if was_running and not node.is_running:
            self.note(node.id, "crash", {})
        elif was_running and was_paused != node.is_paused:
            self.note(node.id, "pause" if node.is_paused else "resume", {})
        if cut_from != was_cut_from:
            self.note(node.id, "cut" if cut_from else "heal", {"peers": cut_from} if cut_from else {})

    # ---- processes ---------------------------------------------------------------------------------------------------

    def kill(self, node: int) -> None:
        with self._faults():
            self._node(node).kill()

    def start(self, node: int) -> None:
        with self._faults():
            self._node(node).start()

    def wipe(self, node: int) -> None:
        """Kill the node, and start it with an empty disk. Only one node at a time may be without its data, since
        `restore` can't fix a cluster whose majority has lost it."""
        with self._lock:
            target = self._node(node)
            if len(self.nodes) < 3:
                raise ActionError("only a cluster of three or more nodes survives the loss of a disk")
            replies = [reply for each in self.nodes if (reply := each.status(_STATUS_SECONDS))]
            if len(replies) < len(self.nodes) or not any(reply.serving for reply in replies) or without_vote(replies):
                raise ActionError("a disk is wiped only while a leader serves, and all nodes run and have their votes")
            self.kill(node)
            shutil.rmtree(target.data_dir)
            self.start(node)

    def pause(self, node: int) -> None:
        with self._faults():
            self._node(node).pause()

    def resume(self, node: int) -> None:
        with self._faults():
            self._node(node).resume()

    # ---- the network -------------------------------------------------------------------------------------------------

    def cut(self, nodes: Collection[int]) -> None:
        """Let these nodes reach only each other."""
        if not nodes:
            raise ActionError("name the nodes to cut off")
        with self._faults():
            self._cluster.cut_off(*map(self._node, nodes))

    def heal(self) -> None:
        """Let all nodes reach each other, and get all entries."""
        with self._faults():
            self._cluster.reconnect()
            self.starve([])

    def starve(self, nodes: Iterable[int]) -> None:
        """Let a leader send these nodes heartbeats and entries of earlier terms, but no entries of its own term."""
        with self._faults():
            self._set_faults(starved=tuple(sorted({self._node(node).id for node in nodes})))

    # ---- elections ---------------------------------------------------------------------------------------------------

    def expire(self, node: int) -> None:
        """Let the election timer of this node run out now."""
        with self._faults():
            target = self._node(node)
            if not target.is_awake:
                raise ActionError(f"node {node} does not run")
            target.set_faults(expiries=target.faults.expiries + 1)

    def set_elections(self, *, timers: bool = True, ask_first: bool = True) -> None:
        """Set whether election timers run, and whether candidates ask for pre-votes first."""
        with self._faults():
            self._set_faults(has_timer=timers, asks_first=ask_first)

    def _set_faults(self, **faults: Any) -> None:
        for node in self.nodes:
            node.set_faults(**faults)

    def restore(self) -> None:
        """End all faults, and wait until the cluster serves."""
        with self._faults():
            self.set_elections()
            self.starve([])
            self._cluster.restore()

    # ---- what can be seen --------------------------------------------------------------------------------------------

    def ask(self, member: int, address: str, request: StatusRequest, done: Done) -> Callable[[], object]:
        """Implements `raftkv.view.observer.Ask`."""
        if not self.nodes[member - 1].is_awake:
            done(b"", RpcError(StatusCode.UNAVAILABLE, "the node does not run"))
            return lambda: None
        return PLAIN.call(address, "Status", request.SerializeToString(), done).cancel

    def cut_from(self, member: int) -> list[int]:
        """The members that this one can't reach."""
        node = self.nodes[member - 1]
        return [other.id for other in self.nodes if node.cuts(other)]

    def situation(self) -> Situation:
        faults = self.nodes[0].faults  # all nodes have the same, apart from `expiries`
        return Situation(
            has_timers=faults.has_timer,
            asks_first=faults.asks_first,
            starved=[*faults.starved],
            requests=self.requests.list(),
        )

    # ---- clients -----------------------------------------------------------------------------------------------------

    def write_examples(self) -> None:
        """Have the logs end with data: a new cluster has only entries of its own."""
        leader = self._cluster.leader().id
        for key, value in _EXAMPLES.items():
            self._send(leader, key, value)
        self.requests.forget()

    def write(self, node: int, key: str, value: str) -> int:
        """Ask this node to write. Returns the number of the request."""
        if not value:
            raise ActionError("the value is empty")
        number = self._send(node, key, value)
        self.note(node, "write", {"key": key, "value": value})
        return number

    def read(self, node: int, key: str) -> int:
        """Ask this node to read. Returns the number of the request."""
        return self._send(node, key, None)

    def _send(self, node: int, key: str, value: str | None) -> int:
        if not is_word(key):
            raise ActionError("a key is one word, without spaces")
        try:
            size = max(len(text.encode()) for text in (key, value or ""))
        except UnicodeEncodeError:
            raise ActionError("the key or the value is not valid Unicode") from None
        if size > _MAX_BYTES:
            raise ActionError(f"keys and values have at most {_MAX_BYTES} bytes here")
        number = self.requests.send(self._node(node), key, value)
        if number is None:
            raise ActionError(f"{MAX_WAITING} requests wait for a response: resume paused nodes or heal the network")
        return number
