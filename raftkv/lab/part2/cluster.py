"""Adds clocks, clients that retry, the state machine and compacted logs to the simulated cluster.

A node may use all of these in each stage. The stage decides only which faults occur, and what the judge demands.
"""

from functools import partial
from typing import Any, Final, cast

from raftkv.lab import cluster as first
from raftkv.lab.cluster import Step
from raftkv.lab.interface import LEADER, Saved
from raftkv.lab.part2.interface import Command, Effects, Host, InstallSnapshot, Server, copy_of, due_calls
from raftkv.lab.part2.promises import Promises
from raftkv.lab.part2.properties import Properties
from raftkv.lab.program import Program
from raftkv.lab.properties import State, Violation

LEASES, SESSIONS, SNAPSHOTS = 5, 6, 7
STAGES: Final = first.STAGES | {LEASES: "leader leases", SESSIONS: "sessions", SNAPSHOTS: "snapshots"}
MESSAGES: Final = (*first.MESSAGES, "install_snapshot", "snapshot_reply")
EVENTS: Final = (*first.EVENTS, "wait", "slow_clock", "fast_clock", "retry")
"""The `age` of "wait" is its milliseconds. That of "retry" selects the write: 0 is the latest, and so on."""

LEASE_MS: Final = 1000
HEARTBEAT_MS: Final = LEASE_MS // 10
LONG_WAIT_MS: Final = 3 * LEASE_MS
"""After this time, all leases and promises have expired."""
_CLOCK_DRIFT: Final = 0.1
RATES: Final = {"slow_clock": 91, "fast_clock": 109}
"""In percent. They stay a little within the drift, so that a solution's rounding does not decide the verdict."""
_ORIGIN_MS: Final = 100_000
_LOG_LIMIT: Final = 3
_LAST_NODES_LOG_LIMIT: Final = 6
"""It compacts at other indexes than the others, so their snapshots may end within its applied entries."""
_NO_LOG_LIMIT: Final = 1000


class Cluster(first.Cluster):
    properties: Properties
    promises: Promises

    def __init__(self, program: Program, stage: int, size: int) -> None:
        super().__init__(program, stage, size)
        self.hosts = {id: Host(partial(self.clock, id), LEASE_MS, _CLOCK_DRIFT, self._log_limit(id)) for id in self.ids}
        self.properties = Properties(self.states)
        self.promises = Promises(self.states, self.properties, self.hosts)
        self._rates = dict.fromkeys(self.ids, 100)
        self._elapsed = dict.fromkeys(self.ids, 0)
        """By each node's clock, in hundredths of a millisecond."""
        self.true_ms = 0
        self.waiting: dict[int, list[Command]] = {id: [] for id in self.ids}
        """For each node, the writes that it has received since it was last elected, and has not responded to."""
        self.local_reads = 0
        """How many reads were answered within `on_read`."""

    def _log_limit(self, id: int) -> int:
        if self.stage != SNAPSHOTS:
            return _NO_LOG_LIMIT
        return _LAST_NODES_LOG_LIMIT if id == self.ids[-1] else _LOG_LIMIT

    def node(self, id: int) -> Server:
        return cast(Server, self.nodes[id])

    def effects(self, id: int) -> Effects:
        return self.node(id)._lab_effects

    def clock(self, id: int) -> int:
        return _ORIGIN_MS * (id if self.stage == LEASES else 1) + self._elapsed[id] // 100

    def advance(self, ms: int) -> None:
        self.true_ms += ms
        for id, rate in self._rates.items():
            self._elapsed[id] += ms * rate

    def has_sessions(self) -> bool:
        """Whether clients retry. In stage 7 they do so once a node has responded, since stage 6 is optional."""
        return self.stage == SESSIONS or (self.stage == SNAPSHOTS and bool(self.properties.responded))

    def retried(self, step: Step) -> Command:
        commands = self.properties.commands
        return commands[max(0, len(commands) - 1 - step.age)]

    def has_unsaved_state(self, id: int) -> bool:
        if not id:
            return False
        node = self.node(id)
        is_saved = self.effects(id).saved == (node.current_term, node.voted_for, tuple(node.log))
        return not is_saved or self.hosts[id].saved_snapshot.index < node.log_offset

    def is_possible(self, step: Step) -> bool:
        if not step.node:
            return step.kind in ("wait", "heal")
        if step.kind == "retry":
            return self.has_sessions() and bool(self.properties.commands) and step.node not in self.stopped
        return step.kind in RATES or super().is_possible(step)

    def take(self, step: Step) -> None:
        if step.kind == "wait":
            self.advance(step.age)
        elif step.kind in RATES:
            self._rates[step.node] = RATES[step.kind]
        elif step.kind in ("write", "retry"):
            self._write(step.node, self.retried(step) if step.kind == "retry" else self.properties.begin_command())
        elif step.kind in ("election_timeout", "request_vote") and self.hosts[step.node].has_read_clock:
            with self.promises.without_hints():  # a node that keeps a promise may ignore both
                super().take(step)
        else:
            super().take(step)
        if step.kind == "read" and len(self.properties.reads) - 1 not in self.reads[step.node]:
            self.local_reads += 1
        if step.calls_handler:
            self._apply(step.node)

    def _write(self, id: int, command: Command) -> None:
        before = self.states[id]
        self.writes[id].append(command.value)
        self.waiting[id].append(command)
        self._handle("write", id, command)
        if before.role != LEADER and self.states[id].log is not before.log:
            raise Violation("Leaders 2", f"S{id} does not lead, but appends a client's write to its log.")
        self._finish(before)

    def _apply(self, id: int) -> None:
        """Let a node apply what it has committed, and compact its log. These calls belong to the current step."""
        node = self.node(id)
        for kind, arguments in due_calls(node):
            before = self.states[id]
            self.effects(id).sent = []
            self._handle(kind, id, *arguments)
            if kind == "log_full" and self.states[id].log is not before.log:
                last = len(self.states[id].log) - 1
                text = f"With the log_offset {node.log_offset}, its entries no longer have their indexes."
                if last != len(before.log) - 1:
                    text = f"It ended at entry {len(before.log) - 1}, and now ends at entry {last}."
                raise Violation("Log offset", f"S{id} compacts its log wrongly. {text}")
            self._finish(before, has_applied=kind == "apply")
        if (length := node.last_applied - node.log_offset) > (limit := self._log_limit(id)) and self.stage == SNAPSHOTS:
            raise Violation("Snapshots", f"S{id} keeps {length} applied entries in its log. Its limit is {limit}.")

    def _new_node(self, id: int, peers: tuple[int, ...], saved: Saved) -> Server:
        return cast(Server, self.program.new_node(id, peers, saved, self.hosts[id]))

    def _saved_state(self, id: int, saved: Saved) -> State:
        host = self.hosts[id]
        offset = host.saved_offset
        if (index := host.saved_snapshot.index) < offset:
            found = f"its saved snapshot ends at entry {index}" if index else "it has saved no snapshot"
            raise Violation("Saved snapshots", f"The saved log of S{id} begins after entry {offset}, but {found}.")
        self.properties.check_snapshot(id, host.saved_snapshot)
        state = super()._saved_state(id, saved)
        return state._replace(
            log=self.properties.whole_log(id, offset, state.log or self.properties.log), offset=offset
        )

    def _observe(self, before: State) -> State:
        id = before.id
        node = self.node(id)
        if not 0 <= node.last_applied < len(self.properties.log):
            raise Violation("Snapshots", f"The last_applied of S{id} is {node.last_applied}, which is not committed.")
        log = self.properties.whole_log(id, node.log_offset, node.log)
        commit = max(node.commit_index, node.last_applied)
        log = before.log if log == before.log else log
        return State(id, node.role, node.current_term, node.voted_for, commit, log, node.log_offset)

    def _start(self, id: int, saved: Saved) -> None:
        try:
            super()._start(id, saved)
        except Violation as violation:
            if violation.rule != "Python" and self.hosts[id].saved_snapshot.index > self.hosts[id].saved_offset:
                raise Violation("Saved snapshots", violation.text) from None
            raise
        self.properties.loaded[id] = self.node(id).last_applied

    def _handle(self, kind: str, id: int, *arguments: object) -> Any:
        node = self.node(id)
        applied = node.last_applied
        try:
            result = super()._handle(kind, id, *map(_as_received, arguments))
        finally:  # this takes precedence over any violation that follows from it
            if getattr(node, "last_applied", applied) != applied and kind != "install_snapshot":
                text = f"on_{kind} changes last_applied. Only start and on_install_snapshot may do so."
                raise Violation("Python", text)
        if node.last_applied < applied:
            text = f"S{id} has applied entry {applied}, and now moves its state back to entry {node.last_applied}."
            raise Violation("Old snapshots", text)
        if node.last_applied > applied:
            self.properties.loaded[id] = node.last_applied
        return result

    def _finish(self, before: State, commit_rule: str | None = None, has_applied: bool = False) -> None:
        id = before.id
        super()._finish(before, commit_rule)
        self.properties.check_data(self.node(id), has_applied)
        if before.role != self.states[id].role:
            self.waiting[id] = []
        for command, result in self.effects(id).responses:
            self.properties.check_response(id, command, result)
            self.waiting[id] = [each for each in self.waiting[id] if each != command]


def _as_received(argument: object) -> object:
    """Give each recipient its own copy of a snapshot, since the message may be delivered again."""
    if isinstance(argument, InstallSnapshot):
        return argument._replace(snapshot=copy_of(argument.snapshot))
    return argument
