"""A cluster without a clock. Only steps make things happen, and any list of steps can be played on any solution."""

from __future__ import annotations

from difflib import get_close_matches
from inspect import getmembers, isfunction
from typing import Any, Final, NamedTuple

from raftkv.lab.interface import (
    CANDIDATE,
    FOLLOWER,
    LEADER,
    AppendEntries,
    AppendReply,
    Effects,
    Entry,
    Reply,
    Request,
    RequestVote,
    Saved,
    Server,
    VoteReply,
    is_entry,
)
from raftkv.lab.program import Program, explain, line_of
from raftkv.lab.promises import Promises
from raftkv.lab.properties import Properties, State, Violation

ELECTIONS, LOG, CRASHES, READS = 1, 2, 3, 4
STAGES: Final = {ELECTIONS: "elections", LOG: "the log", CRASHES: "crashes", READS: "reads"}
MESSAGES: Final = ("request_vote", "vote_reply", "append_entries", "append_reply")
EVENTS: Final = ("election_timeout", "heartbeat_timeout", "write", "read", "crash", "stop", "heal")
"""After "stop" a node takes no further step. "heal" is a run's last step: it ends the faults, and demands progress."""


class Step(NamedTuple):
    kind: str
    node: int = 0
    peer: int = 0
    """The sender of a message."""
    age: int = 0
    """How many later messages of this kind `peer` has sent to `node`."""
    limit: int | None = None
    """How many entries of an AppendEntries arrive; None for all."""


class Message(NamedTuple):
    kind: str
    recipient: int
    sender: int
    number: int
    """Counts the messages that agree in the fields above."""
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
        self.sent: list[Message] = []
        self._links: dict[tuple[str, int, int], list[Message]] = {}
        self.writes: dict[int, list[str]] = {id: [] for id in self.ids}
        """Those that each leader has got since it was elected."""
        self.reads: dict[int, set[int]] = {id: set() for id in self.ids}
        """The same for reads, without the answered ones."""
        self.work = 0
        """Stands for the time that the run has taken, in steps, and is the same on each machine."""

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
        """The message as it arrives."""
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
        """Raises Violation."""
        if step.kind == "stop":
            self.stopped.add(step.node)
        elif step.kind == "crash":
            self._start(step.node, self.effects(step.node).saved)
        elif step.peer:
            self._deliver(self.message(step))
        elif step.kind != "heal":
            self._trigger(step.kind, step.node)

    def _start(self, id: int, saved: Saved) -> None:
        self.program.iterations = self.properties.applied[id] = 0
        before = State(id, FOLLOWER, saved[0], saved[1], 0, list(saved[2]))
        try:
            self.nodes[id] = self.program.new_node(id, tuple(peer for peer in self.ids if peer != id), saved)
            _check_log(before.log)
            self.states[id] = _observe(self.nodes[id], before)
        except BaseException as error:
            raise _as_violation(error, None) from None
        self.work += 1
        self.promises.check_restart(self.states[id])
        self._finish(before, "Restart")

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
            self._finish(before)
        else:
            result = self._handle(kind, id, peer, request)
            self._post("vote_reply" if kind == "request_vote" else "append_reply", peer, id, request, result)
            self.promises.check_request(before, self.states[id], peer, request, result, self.effects(id))
            self._finish(before)

    def _handle(self, kind: str, id: int, *arguments: object) -> Any:
        node, effects, handler = self.nodes[id], self.effects(id), None
        effects.clear()
        self.program.iterations = 0
        try:
            handler = getattr(node, "on_" + kind, None)
            if handler is None:
                handler = _misspelt(node, "on_" + kind)
                found = f", but it has {handler.__name__}" if handler else ""
                raise AttributeError(f"your class has no on_{kind}{found}")
            result = handler(*arguments)
            self.states[id] = _observe(node, self.states[id])
            if (wanted := _REPLIES.get(kind)) and not (isinstance(result, wanted) and type(result[0]) is int):
                raise TypeError(f"on_{kind} has to return {wanted.__name__}(term, {wanted._fields[1]}), not {result!r}")
        except BaseException as error:
            raise _as_violation(error, handler) from None
        finally:
            self.work += 1 + self.program.iterations // 200
        return result

    def _finish(self, before: State, commit_rule: str | None = None) -> None:
        id = before.id
        node, effects = self.states[id], self.effects(id)
        for peer, sent in effects.sent:
            self._post("request_vote" if isinstance(sent, RequestVote) else "append_entries", peer, id, sent, None)
        for read, _ in effects.answered:
            if type(read) is not int or not 0 <= read < len(self.properties.reads):
                raise Violation("Python", f"self.answer takes what on_read has got, not {read!r}.")
            self.reads[id].discard(read)
        if before.role != node.role == LEADER:
            self.writes[id], self.reads[id] = [], set()
        self.promises.check_step(before, node, effects, commit_rule)

    def _post(self, kind: str, recipient: int, sender: int, request: Request, reply: Reply | None) -> None:
        link = self._links.setdefault((kind, recipient, sender), [])
        link.append(message := Message(kind, recipient, sender, len(link) + 1, request, reply))
        self.sent.append(message)


_REPLIES: Final[dict[str, type[Reply]]] = {"request_vote": VoteReply, "append_entries": AppendReply}


def _misspelt(node: Server, name: str) -> Any:
    """The method that was probably meant to have this name, or None."""
    methods = dict(getmembers(type(node), isfunction))
    others = methods.keys() - {f"on_{kind}" for kind in MESSAGES + EVENTS}
    return next((methods[each] for each in get_close_matches(name, others, cutoff=0.8)), None)


def _as_violation(error: BaseException, handler: object) -> BaseException:
    if isinstance(error, KeyboardInterrupt):
        return error
    text = explain(error)
    return Violation("Python", text if text.startswith("Line ") else line_of(handler) + text)


def _observe(node: Server, before: State) -> State:
    if type(node.current_term) is not int or type(node.commit_index) is not int:
        raise TypeError("current_term and commit_index have to be whole numbers")
    if node.role not in (FOLLOWER, CANDIDATE, LEADER):
        raise TypeError(f"the role has to be FOLLOWER, CANDIDATE or LEADER, not {node.role!r}")
    log = before.log
    if node.log != log:
        _check_log(node.log)
        log = list(node.log)
    return State(before.id, node.role, node.current_term, node.voted_for, node.commit_index, log)


def _check_log(log: object) -> None:
    if not (isinstance(log, list) and log[:1] == [Entry(0)] and all(map(is_entry, log))):
        raise TypeError(f"the log has to be a list of Entry(term, command) that begins with Entry(0), not {log!r}")
