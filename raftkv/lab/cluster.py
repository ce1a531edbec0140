"""A simulated cluster without a clock. Only steps change it, and any list of steps can be played on any solution."""

from typing import Any, Final, NamedTuple

from raftkv.lab.interface import FOLLOWER, LEADER, AppendEntries, Effects, Entry, RequestVote, Saved, Server
from raftkv.lab.part2.interface import Reply, Request
from raftkv.lab.program import Program, SolutionError
from raftkv.lab.promises import Promises
from raftkv.lab.properties import Properties, State, Violation

ELECTIONS, LOG, CRASHES, READS = 1, 2, 3, 4
STAGES: Final = {ELECTIONS: "elections", LOG: "the log", CRASHES: "crashes", READS: "reads"}
MESSAGES: Final = ("request_vote", "vote_reply", "append_entries", "append_reply")
EVENTS: Final = ("election_timeout", "heartbeat_timeout", "write", "read", "crash", "stop", "heal")
"""The kinds of steps that deliver no message. After "stop", a node takes no further step. "heal" is a run's last step:
it ends the faults, and demands progress."""
_REPLY_KINDS: Final = {
    "request_vote": "vote_reply",
    "append_entries": "append_reply",
    "install_snapshot": "snapshot_reply",
}


class Step(NamedTuple):
    kind: str
    node: int = 0
    peer: int = 0
    """The sender of a message."""
    age: int = 0
    """Which message of this kind from `peer` to `node` arrives: 0 is the latest, 1 the one before it, and so on."""
    limit: int | None = None
    """How many entries of an AppendEntries arrive; None for all."""

    @property
    def calls_handler(self) -> bool:
        return self.kind not in ("heal", "stop", "wait", "slow_clock", "fast_clock")


class Message(NamedTuple):
    kind: str
    recipient: int
    sender: int
    number: int
    """The message's sequence number among those with the same kind, recipient and sender, from 1."""
    request: Request
    reply: Reply | None


class Cluster:
    def __init__(self, program: Program, stage: int, size: int) -> None:
        self.program = program
        self.stage = stage
        self.ids = range(1, size + 1)
        self.nodes: dict[int, Server] = {}
        self.states = {id: State(id, FOLLOWER, 0, None, 0, [Entry(0)]) for id in self.ids}
        self.properties = Properties(self.states)
        self.promises = Promises(self.states, self.properties)
        self.stopped: set[int] = set()
        self.dropped_stale_request: set[int] = set()
        """The nodes that have not replied to a request of an earlier term."""
        self.sent: list[Message] = []
        self._links: dict[tuple[str, int, int], list[Message]] = {}
        self.writes: dict[int, list[str]] = {id: [] for id in self.ids}
        """For each node, the writes that it has received since it was last elected."""
        self.reads: dict[int, set[int]] = {id: set() for id in self.ids}
        """For each node, the unanswered reads that it has received since it was last elected."""
        self.work = 0
        """The cost of the run so far, in steps. It replaces the elapsed time, which would differ between machines."""

    def start(self) -> None:
        for id in self.ids:
            self._start(id, (0, None, (Entry(0),)))

    def effects(self, id: int) -> Effects:
        return self.nodes[id]._lab_effects

    def leaders(self) -> list[int]:
        return [id for id, state in self.states.items() if state.role == LEADER and id not in self.stopped]

    def has_unsaved_state(self, id: int) -> bool:
        state = self.states[id]
        return self.effects(id).saved != (state.term, state.vote, tuple(state.log))

    def delivery(self, message: Message, limit: int | None = None) -> Step:
        link = message[:3]
        return Step(*link, len(self._links[link]) - message.number, limit)

    def message(self, step: Step) -> Message:
        """Return the message that a step delivers, with its entries cut to the step's limit."""
        sent = self._links[step[:3]]
        message = sent[max(0, len(sent) - 1 - step.age)]
        if step.limit is not None and message.reply is None and isinstance(request := message.request, AppendEntries):
            return message._replace(request=request._replace(entries=request.entries[: step.limit]))
        return message

    def is_possible(self, step: Step) -> bool:
        if step.node in self.stopped:
            return False
        if step.peer:
            return step[:3] in self._links
        if step.kind == "stop":
            return 2 * (len(self.stopped) + 1) < len(self.ids)
        if step.kind in ("heal", "crash"):
            return True
        return (self.states[step.node].role == LEADER) != (step.kind == "election_timeout")

    def take(self, step: Step) -> None:
        """Take a step, and check the resulting state. Raises Violation."""
        if step.kind == "stop":
            self.stopped.add(step.node)
        elif step.kind == "crash":
            self._start(step.node, self.effects(step.node).saved)
        elif step.peer:
            self._deliver(self.message(step))
        elif step.kind != "heal":
            self._trigger(step.kind, step.node)

    def _start(self, id: int, saved: Saved) -> None:
        self.properties.applied[id] = 0
        before = self._saved_state(id, saved)
        try:
            self.nodes[id] = self._new_node(id, tuple(peer for peer in self.ids if peer != id), saved)
        except SolutionError as error:
            raise Violation("Python", str(error)) from None
        self.states[id] = self._observe(before)
        self.work += 1
        self.promises.check_restart(self.states[id])
        self._finish(before, "Restart")

    def _new_node(self, id: int, peers: tuple[int, ...], saved: Saved) -> Server:
        return self.program.new_node(id, peers, saved)

    def _saved_state(self, id: int, saved: Saved) -> State:
        return State(id, FOLLOWER, saved[0], saved[1], 0, list(saved[2]))

    def _observe(self, before: State) -> State:
        node = self.nodes[before.id]
        log = before.log if node.log == before.log else list(node.log)
        return State(before.id, node.role, node.current_term, node.voted_for, node.commit_index, log)

    def _trigger(self, kind: str, id: int) -> None:
        before = self.states[id]
        if kind == "write":
            self.writes[id].append(command := self.properties.begin_write())
            self._handle(kind, id, command)
        elif kind == "read":
            self.reads[id].add(read := self.properties.begin_read())
            self._handle(kind, id, read)
        else:
            self._handle(kind, id)
        if kind == "election_timeout" and self.states[id].term == before.term:
            self.promises.hint("Candidates 1", "A node's election timer runs out, but it begins no new term.")
        self._finish(before)

    def _deliver(self, message: Message) -> None:
        kind, id, peer, _, request, reply = message
        before = self.states[id]
        if reply:
            self._handle(kind, id, peer, request, reply)
            self.promises.check_reply(self.states[id], reply)
        elif result := self._handle(kind, id, peer, request):
            self._post(_REPLY_KINDS[kind], peer, id, request, result)
            self.promises.check_request(before, self.states[id], peer, request, result, self.effects(id))
        elif request.term < before.term:
            self.dropped_stale_request.add(id)
        else:
            self.promises.hint(
                "Followers 1", f"on_{kind} returns None, so the sender gets no reply. Is a `return` missing?"
            )
        self._finish(before)

    def _handle(self, kind: str, id: int, *arguments: object) -> Any:
        try:
            result, _ = self.program.call(self.nodes[id], "on_" + kind, *arguments)
        except SolutionError as error:
            raise Violation("Python", str(error)) from None
        finally:
            self.work += 1 + self.program.iterations // 200
        self.states[id] = self._observe(self.states[id])
        return result

    def _finish(self, before: State, commit_rule: str | None = None) -> None:
        id = before.id
        node = self.states[id]
        effects = self.effects(id)
        for peer, sent in effects.sent:
            self._post(_kind_of(sent), peer, id, sent, None)
        for read, _ in effects.answered:
            if type(read) is not int or not 0 <= read < len(self.properties.reads):
                raise Violation("Python", f"self.answer takes what on_read has got, not {read!r}.")
            self.reads[id].discard(read)
        if before.role != node.role == LEADER:
            self.writes[id] = []
            self.reads[id] = set()
        self.promises.check_step(before, node, effects, commit_rule)

    def _post(self, kind: str, recipient: int, sender: int, request: Request, reply: Reply | None) -> None:
        link = self._links.setdefault((kind, recipient, sender), [])
        link.append(message := Message(kind, recipient, sender, len(link) + 1, request, reply))
        self.sent.append(message)


def _kind_of(request: Request) -> str:
    if isinstance(request, AppendEntries):
        return "append_entries"
    return "request_vote" if isinstance(request, RequestVote) else "install_snapshot"
