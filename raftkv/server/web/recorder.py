"""Records the events of a member. While clients ask for the member's state and events (member_view.py), the recorder
also counts the messages that the member sends.

The events come from the algorithm itself (`Member.report`). Counting ends a few seconds after the last request, so that
it does not slow a member that nobody watches.
"""

import os
from collections import deque
from typing import Any, Final, NamedTuple

from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    TimeoutNowReply,
)
from raftkv.core.replica.replica import Replica
from raftkv.server.web.observed import ATTENTION_S

MAX_EVENTS: Final = 200
"""How many events a member remembers."""


class RecordedEvent(NamedTuple):
    number: int
    """Increases by 1 with each event of this recorder."""
    time: float
    """When the event happened, by the node's monotonic clock (system/clock.py)."""
    kind: str
    """One of observed.EVENT_KINDS."""
    term: int
    peer: int
    details: dict[str, Any]


class Flow(NamedTuple):
    """Messages that are counted together. The fields have the same meaning as in `observed.Traffic`."""

    recipient: int
    kind: str
    is_refusal: bool


class Recorder:
    """A member's recent events and message counts.

    Any thread may read it and call `watch`. Only the thread that holds the replica's lock may call the other methods.
    """

    def __init__(self, replica: Replica) -> None:
        self.run = os.urandom(8).hex()
        """A random id of this recorder. A restarted node has a new one, and numbers its events from 1 again."""
        self.events: deque[RecordedEvent] = deque(maxlen=MAX_EVENTS)
        self.sent: dict[Flow, tuple[int, int]] = {}
        """How many messages have been sent since `counted_since`, and how many entries were in them."""
        self.counted_since = 0.0
        self.is_counting = False
        """Whether the node has to call `count` for each message that it sends."""
        self._replica = replica
        self._watched_until = 0.0
        self._last_number = 0
        replica.raft.report_to(self.note)
        self.note("start", 0, {"index": replica.raft.log.last_index})

    def note(self, kind: str, peer: int, details: dict[str, Any]) -> None:
        """Add an event. An event that repeats the last one replaces it, and `times` says how often it has happened. So
        repetitions do not push older events out of the list. Snapshot events count as repetitions even if their indexes
        differ.
        """
        raft = self._replica.raft
        events = self.events
        term = raft.current_term
        if events:
            last = events[-1]
            known = {name: value for name, value in last.details.items() if name != "times"}
            if (last.kind, last.term, last.peer) == (kind, term, peer) and (
                known == details or kind == "snapshot saved"
            ):
                details = {**details, "times": last.details.get("times", 1) + 1}
                events.pop()
        self._last_number += 1
        events.append(RecordedEvent(self._last_number, raft.now, kind, term, peer, details))

    def watch(self, now: float) -> None:
        """Count messages from now on, until nobody has called this for `ATTENTION_S`. Safe from any thread."""
        self._watched_until = now + ATTENTION_S
        if not self.is_counting:
            self.sent = {}
            self.counted_since = now
            self.is_counting = True

    def count(self, message: Message) -> None:
        if self._replica.raft.now > self._watched_until:
            self.is_counting = False
        kind, entries, is_refusal = describe(message)
        flow = Flow(message.recipient, kind, is_refusal)
        count, total = self.sent.get(flow, (0, 0))
        self.sent[flow] = count + 1, total + entries


def describe(message: Message) -> tuple[str, int, bool]:
    """Return a message's kind as in `observed.Traffic`, how many entries it has, and whether it refuses something."""
    match message:
        case AppendEntries():
            return "entries" if message.entries else "heartbeat", len(message.entries), False
        case AppendEntriesReply():
            return "reply", 0, not message.success
        case RequestVote():
            return "pre-vote" if message.pre_vote else "vote", 0, False
        case RequestVoteReply():
            return "pre-vote reply" if message.pre_vote else "vote reply", 0, not message.granted
        case InstallSnapshot():
            return "snapshot", 0, False
        case InstallSnapshotReply():
            return "snapshot reply", 0, not message.success
        case TimeoutNow():
            return "timeout now", 0, False
        case TimeoutNowReply():
            return "timeout now reply", 0, not message.accepted
