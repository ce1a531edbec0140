"""Records a run for the page that replays it (`scripts/simulate.py --seed N --view`).

After each event of the world, a step notes what has changed: the whole memory of each member, what happened, and the
messages that were sent. The recording only looks on, so a run is the same with and without it.
"""

import re
from collections.abc import Mapping
from functools import partial
from typing import Any

from raftkv.core.raft.member import Leader
from raftkv.core.raft.messages import Message
from raftkv.server.web.document import document
from raftkv.server.web.member_view import describe_member
from raftkv.server.web.recorder import describe as describe_message
from tests.harness.simulation.calls import describe_entry
from tests.harness.simulation.member import Member, State
from tests.harness.simulation.memory import algorithm, state_machine
from tests.harness.simulation.simulation import Simulation

_LINE = re.compile(r" *([\d.]+)  (\S+) +(.*)")
"""A line of the trace: when, who, what."""
_CALL = re.compile(r"(\w+)>n(\d+)")
_RESPONSE = re.compile(r"n(\d+)>(\w+)")
_TEXT_MAX = 200
"""The trace has the whole of longer texts."""
_STATES = {State.RUNNING: "up", State.PAUSED: "paused", State.DOWN: "stopped"}
_CHANGES = {
    (State.DOWN, State.RUNNING): "start",
    (State.RUNNING, State.DOWN): "crash",
    (State.PAUSED, State.DOWN): "crash",
    (State.RUNNING, State.PAUSED): "pause",
    (State.PAUSED, State.RUNNING): "resume",
}


class _Seen:
    """What the recording has last seen of a member."""

    def __init__(self) -> None:
        self.state = State.DOWN
        self.version: tuple[object, ...] = ()
        self.applied: tuple[object, ...] = ()
        self.shown: dict[str, Any] = {}
        """As the page will have it after the last step."""
        self.cut_from: list[int] = []


class Recording:
    def __init__(self) -> None:
        self._simulation: Simulation | None = None
        self._trace: list[str] = []
        self._steps: list[list[Any]] = []
        self._events: list[list[Any]] = []
        """Those of the present step."""
        self._traffic: list[list[Any]] = []
        self._seen: dict[int, _Seen] = {}
        self._calls: dict[tuple[str, str], dict[str, Any]] = {}
        """(client, number) -> the details of the event of its call."""
        self._last_words: dict[str, str] = {}
        """By member: its last line in the trace, which says why it has ended."""

    def begin(self, simulation: Simulation) -> None:
        self._simulation = simulation
        simulation.world.watch = self.look
        self._seen = {member: _Seen() for member in simulation.members}

    # ---- what happens ------------------------------------------------------------------------------------------------

    def write(self, line: str) -> None:
        """Take a line of the trace."""
        self._trace.append(line)
        match = _LINE.fullmatch(line)
        if match is None:
            return
        who, text = match[2], match[3]
        if who == "faults":
            named = set(re.findall(r"\bn(\d+)\b", text))
            self._note(int(named.pop()) if len(named) == 1 else 0, "fault", 0, {"text": f"Simulator: {text}"})
        elif who == "VIOLATION":
            self._note(0, "violation", 0, {"text": text})
        elif re.fullmatch(r"n\d+", who):
            self._last_words[who] = text
        elif re.fullmatch(r"[ep]\d+", who):  # a client of etcd's API, or a program with locks
            self._note(0, "client", 0, {"text": f"{who} {text}"[:_TEXT_MAX]})
        elif (call := _CALL.fullmatch(who)) and text.startswith("#"):
            number, _, request = text.partition(" ")
            kind = "read" if request.startswith("GET") else "write"
            details = self._calls[call[1], number] = {"text": f"{call[1]} asks node {call[2]}: {request}"}
            self._note(int(call[2]), kind, 0, details)
        elif (response := _RESPONSE.fullmatch(who)) and text.startswith("#"):
            number, _, outcome = text.partition(" ")
            if (response[2], number) in self._calls:
                self._calls.pop((response[2], number))["answer"] = f"{outcome} ({float(match[1]):.3f} s)"

    def _note(self, member: int, kind: str, peer: int, details: Mapping[str, Any], term: int = 0) -> None:
        self._events.append([member, kind, term, peer, details])

    def _report(self, member: Member, kind: str, peer: int, details: Mapping[str, Any]) -> None:
        """Take an event of the algorithm."""
        assert member.replica is not None
        self._note(member.id, kind, peer, details, member.replica.raft.current_term)

    def _send(self, member: Member, send: Any, message: Message) -> None:
        send(message)
        kind, entries, is_refusal = describe_message(message)
        self._traffic.append([member.id, message.recipient, kind, entries, int(is_refusal)])

    # ---- what has changed --------------------------------------------------------------------------------------------

    def look(self) -> None:
        """Add a step, if anything has changed since the last one."""
        assert self._simulation is not None
        changes = {}
        cut = self._cut_links()
        for id, member in self._simulation.members.items():
            seen = self._seen[id]
            version = member.state, member.replica, member.replica and member.replica.rounds
            if version != seen.version or cut.get(id, []) != seen.cut_from:
                self._follow(member, seen)
                seen.version, seen.cut_from = version, cut.get(id, [])
                shown = self._show(member, seen)
                if change := difference(seen.shown, shown):
                    changes[id] = change
                seen.shown = shown
        if changes or self._events or self._traffic or not self._steps or len(self._trace) > self._steps[-1][1]:
            now = round(self._simulation.world.now, 6)
            self._steps.append([now, len(self._trace), changes, self._events, self._traffic])
            self._events, self._traffic = [], []

    def _cut_links(self) -> dict[int, list[int]]:
        """By member: the others that it can't reach."""
        assert self._simulation is not None
        found: dict[int, list[int]] = {}
        for link in self._simulation.network.links.values():
            if (link.is_cut or link.is_clogged) and link.between_members:
                found.setdefault(int(link.source[1:]), []).append(int(link.target[1:]))
        return found

    def _follow(self, member: Member, seen: _Seen) -> None:
        """Note a change of the process, and listen to a new one."""
        replica = member.replica
        if replica is not None and replica not in seen.version:
            replica.raft.report_to(partial(self._report, member))
            replica.send = partial(self._send, member, replica.send)
            if seen.state is not State.DOWN:
                self._note(member.id, "crash", 0, {})  # and it has started again within the same step
                seen.state = State.DOWN
        if member.state is not seen.state:
            kind = _CHANGES[seen.state, member.state]
            details: dict[str, Any] = {"reason": self._last_words.get(member.name, "")} if kind == "crash" else {}
            term = replica.raft.current_term if replica is not None else 0
            self._note(member.id, kind, 0, details, term)
            seen.state = member.state

    def _show(self, member: Member, seen: _Seen) -> dict[str, Any]:
        replica, cut_from = member.replica, seen.cut_from
        common = {"state": _STATES[member.state], "cut_from": cut_from}
        if replica is None:
            return {**seen.shown, "member": {**seen.shown["member"], **common}} if seen.shown else {}
        view = {**describe_member(replica, member.name, member.clock.read()), **common}
        role, lease, at = replica.raft.role, replica.raft.lease, member.clock.true_time
        # Moments of the simulator's time, which change only if the member changes them.
        view["lease"] = None if lease is None else round(at(lease.until), 4)
        view["lease_wait"] = round(max(0.0, at(role.serve_from)), 4) if isinstance(role, Leader) else 0.0
        view["election"] = None if isinstance(role, Leader) else round(at(role.election_deadline), 4)
        applied = replica, replica.machine.applied_index
        machine = state_machine(replica) if applied != seen.applied else seen.shown["state machine"]
        seen.applied = applied
        return {"member": view, "algorithm": algorithm(replica), "state machine": machine}

    # ---- the result --------------------------------------------------------------------------------------------------

    def content(self) -> dict[str, Any]:
        """The recording as JSON."""
        assert self._simulation is not None
        if self._events or len(self._trace) > self._steps[-1][1]:
            self.look()
        entries = self._simulation.checks.entries
        return {
            "seed": self._simulation.plan.seed,
            "plan": self._simulation.plan.describe(),
            "trace": "\n".join(self._trace),
            "entries": {f"{index}/{term}": describe_entry(entry) for (index, term), (_, entry) in entries.items()},
            "steps": self._steps,
        }

    def page(self) -> str:
        """The page that replays it, as one HTML document."""
        return document("recording", self.content())


def difference(old: Mapping[str, Any], new: Mapping[str, Any]) -> dict[str, Any]:
    """What turns one dictionary into the other, as a JSON merge patch (RFC 7386): None removes a key. So None and a
    missing key are the same."""
    changes: dict[str, Any] = {key: None for key in old if new.get(key) is None and old[key] is not None}
    for key, value in new.items():
        before = old.get(key)
        if isinstance(value, dict) and isinstance(before, dict):
            if change := difference(before, value):
                changes[key] = change
        elif value != before:
            changes[key] = value
    return changes
