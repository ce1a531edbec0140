"""Runs a node of the playground. The reader of the playground's web page controls its election timer and its faults
(faults.py). Entries travel slowly enough to be watched, and the node says what its latest entries hold. `raftkv-node`
does not use this module."""

from __future__ import annotations

import json
import sys
import threading
from collections import deque
from dataclasses import dataclass, replace
from typing import Final

from raftkv.node.node import NodeRuntime
from raftkv.playground.faults import NEVER_SECONDS, Faults
from raftkv.raft.elections import start_election
from raftkv.raft.member import Candidate, Follower, Leader, Role
from raftkv.raft.messages import AppendEntries, AppendEntriesReply, Message
from raftkv.raft.tracker.timeout import AdaptiveTimeout
from raftkv.raft.types import ORIGIN, Entry, EntryKind
from raftkv.replica.inputs import Input, Wake
from raftkv.state.text_commands import parse_text
from raftkv.testing.node import Links, run
from raftkv.wire.raft_pb2 import ViewRequest

_TRAVEL: Final = 0.5
"""How long entries and their acknowledgements travel, in heartbeat intervals. Without this delay, a write would be on
all nodes, and committed, between two updates of the page."""
_DESCRIBED: Final = 12
"""So many of the latest entries are described."""
_MAX_LETTERS: Final = 60
_LABELS: Final = {EntryKind.NO_OP: "no-op", EntryKind.SETTINGS: "settings", EntryKind.CONFIGURATION: "members"}


def label_of(entry: Entry) -> str:
    """What an entry holds, for a cell of the page."""
    if entry.kind is not EntryKind.TEXT:
        return _LABELS.get(entry.kind, "writes")
    text = entry.payload.decode()
    if text.startswith("SET "):
        operation = parse_text(text)
        text = f"{operation.key.decode()}={operation.value.decode()}"
    return text[:_MAX_LETTERS]


@dataclass
class Expiry:
    """A reason to start an election: at `since`, the reader let the election timer run out, or this node lost the
    leadership while all timers were stopped. The node asks for votes at `due`. Other members grant no pre-vote if they
    heard a leader recently, so it asks again until it leads, or hears a leader."""

    since: float
    due: float
    is_tried: bool = False
    """Whether it has asked for votes already. Until then, a leader's heartbeat does not end the expiry."""

    def is_over(self, role: Role) -> bool:
        return self.is_tried and isinstance(role, Follower) and role.leader_heard_at > self.since


class ControlledNode(NodeRuntime):
    """A node whose election timer obeys the reader."""

    faults = Faults()
    running: ControlledNode | None = None
    """The node of this process."""
    _expiry: Expiry | None = None
    _expiries = 0
    """How many of `faults.expiries` have been carried out."""
    _has_led = False
    """Whether it has led, and has not heard of another leader since."""
    _travelling: deque[tuple[float, AppendEntries | AppendEntriesReply]] = deque()  # noqa: RUF012 (one node per process)
    """This leader's requests with entries, and the acknowledgements, each with the time at which it arrives."""
    _labels: dict[str, str] = {}  # noqa: RUF012 (replaced, never changed)
    """`index/term` -> what the entry holds."""
    _last_labelled = ORIGIN

    def start(self) -> None:
        self._expiries = self.faults.expiries
        super().start()
        ControlledNode.running = self

    def run_round(self, inputs: list[Input], now: float) -> bool:
        # The reader's faults look like a slow network. Timeouts that adapt to them would grow to minutes.
        self._replica.raft.timeout = AdaptiveTimeout(self._replica.raft.config.election_timeout)
        self.step(inputs, now)
        while self._travelling and self._travelling[0][0] <= now:
            message = self._travelling.popleft()[1]
            if isinstance(message, AppendEntries):
                super()._send(message)
            else:
                super().step([message], now)
        self._set_timer(now)
        self._label_entries()
        return super().run_round([], now)

    def step(self, inputs: list[Input], now: float) -> None:
        role = self._replica.raft.role
        for item in inputs:
            progress = role.progress if isinstance(role, Leader) else {}
            known = progress.get(item.sender) if isinstance(item, AppendEntriesReply) else None
            if isinstance(item, AppendEntriesReply) and known and item.match_index > known.match_index:
                self._delay(item)
            else:
                super().step([item], now)

    def _delay(self, message: AppendEntries | AppendEntriesReply) -> None:
        seconds = _TRAVEL * self._replica.raft.config.heartbeat_interval
        self._travelling.append((self.now() + seconds, message))
        timer = threading.Timer(seconds, self.submit, [Wake()])
        timer.daemon = True
        timer.start()

    def _label_entries(self) -> None:
        log = self._replica.raft.log
        if log.last != self._last_labelled:
            indexes = range(max(log.previous.index, log.last_index - _DESCRIBED) + 1, log.last_index + 1)
            entries = [log.entries(index, index, 0)[0] for index in indexes]
            self._labels = {f"{entry.index}/{entry.term}": label_of(entry) for entry in entries}
            self._last_labelled = log.last

    def view(self, request: ViewRequest) -> bytes:
        """Other nodes leave out what entries hold, because a user without the right to read keys may see views."""
        view = json.loads(super().view(request))
        view["member"]["entries"] = self._labels
        return json.dumps(view).encode()

    def _set_timer(self, now: float) -> None:
        raft, faults = self._replica.raft, self.faults
        role, interval = raft.role, raft.config.heartbeat_interval
        if isinstance(role, Leader):
            self._expiry, self._expiries, self._has_led = None, faults.expiries, True
            return
        if isinstance(role, Follower) and role.leader_id:
            self._has_led = False
        if self._has_led and faults.asks_first and not faults.has_timer:
            # This node was the leader, and lost contact with a majority, perhaps because the machine was busy. All
            # timers are stopped, so it has to start an election itself. Set `is_tried` already now, so that a heartbeat
            # ends this expiry: the reader may have let another member win.
            self._has_led, self._expiry = False, Expiry(now, now + interval, is_tried=True)
        if faults.expiries != self._expiries:
            self._expiries, due = faults.expiries, now
            if not faults.asks_first and isinstance(role, Follower):
                # The others refuse a candidate if they heard a leader recently, and the candidate would be left with a
                # later term than theirs. So wait until they have heard no leader for long enough.
                due = max(now, role.leader_heard_at + raft.election_timeout + interval)
            self._expiry = Expiry(now, due)
        if self._expiry and self._expiry.is_over(role):
            self._expiry = None
        if self._expiry and self._expiry.is_tried and isinstance(role, Candidate):
            if faults.asks_first:
                return  # keep the deadline that Raft has drawn: if the candidate does not win, it tries again then
            self._expiry = None  # without pre-votes, do not try again, so that the reader sees how each election ends
        if self._expiry:
            role.election_deadline = self._expiry.due
            if now >= self._expiry.due:
                self._expiry = Expiry(self._expiry.since, now + interval, is_tried=True)
        elif not faults.has_timer:
            role.election_deadline = now + NEVER_SECONDS
        elif role.election_deadline > now + 2 * raft.election_timeout:  # the timer was stopped until now
            raft.now = max(raft.now, now)  # only inputs advance this clock
            role.election_deadline = raft.draw_election_deadline()
        if now >= role.election_deadline and not faults.asks_first:
            raft.now = max(raft.now, now)
            start_election(raft)

    def _send(self, message: Message) -> None:
        if isinstance(message, AppendEntries) and message.entries:
            if message.recipient in self.faults.starved:
                message = replace(message, entries=tuple(e for e in message.entries if e.term < message.term))
            self._delay(message)  # also without its entries, or the leader would repeat them hundreds of times a second
        else:
            super()._send(message)


class Controls(Links):
    """Carries out the commands of the playground."""

    def carry_out(self, command: str) -> None:
        before, ControlledNode.faults = ControlledNode.faults, Faults(**json.loads(command))
        self.cut(frozenset(ControlledNode.faults.cut))
        if node := ControlledNode.running:
            for peer in {*before.starved} - {*ControlledNode.faults.starved}:
                node.unreachable(peer)  # so a leader sends again what was lost, without waiting for a timeout
            node.submit(Wake())  # to set the timer


if __name__ == "__main__":
    sys.exit(run(Controls(), ControlledNode))
