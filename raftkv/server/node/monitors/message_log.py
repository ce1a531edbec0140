"""Logs the messages of Raft at the level DEBUG.

Each RequestVote, each AppendEntries with entries, and each reply to them gets a line. Heartbeats are only counted,
unless they are rejected. The lines have terms, indexes and sizes, but never an entry's content.
"""

import logging
from collections import Counter
from collections.abc import Iterable
from typing import Final

from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, Envelope, RequestVote, RequestVoteReply
from raftkv.core.raft.types import payload_bytes

log = logging.getLogger("raftkv")

SUMMARY_INTERVAL_S: Final = 5.0


class MessageLog:
    """Logs the messages that one member sends and receives.

    Only the thread that holds the replica's lock may call it. Call `sent` and `received` only if `is_enabled`.
    """

    def __init__(self, now: float) -> None:
        self.is_enabled = log.isEnabledFor(logging.DEBUG)
        self._summarized_at = now
        self._heartbeats = Counter[str]()
        self._calls_with_entries: set[int] = set()
        """The call numbers of the requests with entries that this member has yet to reply to."""
        self._unacknowledged: dict[int, range] = {}
        """Follower -> the indexes of the entries that were sent to it and are not acknowledged yet. A reply does not
        say whether its request had entries, so a reply that acknowledges none of these indexes counts as a reply to a
        heartbeat."""

    def sent(self, message: Envelope) -> None:
        """Log or count a message that this member sends."""
        has_entries = False
        if isinstance(message, AppendEntries) and message.entries:
            has_entries = True
            first = message.entries[0].index
            if earlier := self._unacknowledged.get(message.recipient):
                first = min(first, earlier.start)
            self._unacknowledged[message.recipient] = range(first, message.entries[-1].index + 1)
        elif message.call in self._calls_with_entries:
            has_entries = True
            self._calls_with_entries.remove(message.call)
        self._log(message, "sends", f"to node {message.recipient}", has_entries)

    def received(self, inputs: Iterable[object]) -> None:
        """Log or count the messages among these inputs of the replica."""
        for message in inputs:
            if isinstance(message, Envelope):
                self._log(message, "receives", f"from node {message.sender}", self._note_entries(message))

    def _note_entries(self, message: Envelope) -> bool:
        """Return whether a received message brings or acknowledges entries."""
        if isinstance(message, AppendEntries) and message.entries:
            self._calls_with_entries.add(message.call)
            return True
        awaited = self._unacknowledged.get(message.sender)
        if isinstance(message, AppendEntriesReply) and awaited and message.match_index >= awaited.start:
            self._unacknowledged[message.sender] = range(message.match_index + 1, awaited.stop)
            return True
        return False

    def _log(self, message: Envelope, verb: str, peer: str, has_entries: bool) -> None:
        if isinstance(message, AppendEntries) and not has_entries:
            self._heartbeats[peer] += 1
        elif isinstance(message, AppendEntriesReply) and message.success and not has_entries:
            self._heartbeats[f"replies {peer}"] += 1
        else:
            details = _details(message)
            log.debug(
                "%s %s %s, term %d%s", verb, type(message).__name__, peer, message.term, details and f": {details}"
            )

    def tick(self, now: float) -> None:
        """Summarize the heartbeats if that is due, and follow the logger's level. Call this between rounds."""
        self.is_enabled = log.isEnabledFor(logging.DEBUG)
        self._calls_with_entries.clear()  # requests from a foreign cluster get no reply
        if now - self._summarized_at >= SUMMARY_INTERVAL_S:
            if self._heartbeats:
                counts = ", ".join(f"{count} {what}" for what, count in self._heartbeats.items())
                log.debug("heartbeats in the last %.0f s: %s", now - self._summarized_at, counts)
            self._heartbeats.clear()
            self._summarized_at = now


def _details(message: Envelope) -> str:
    if isinstance(message, AppendEntries):
        first, last = message.entries[0].index, message.entries[-1].index
        entries = f"entry {first}" if first == last else f"entries {first} to {last}"
        previous = f"entry {message.prev.index} of term {message.prev.term}"
        return (
            f"{entries} ({payload_bytes(message.entries)} bytes) after {previous}, commit index {message.leader_commit}"
        )
    if isinstance(message, AppendEntriesReply):
        if message.success:
            return f"accepted, the logs match up to entry {message.match_index}"
        return f"rejected, {_reason_to_reject(message)}"
    if isinstance(message, RequestVote):
        last_entry = f"entry {message.last.index} of term {message.last.term}"
        return f"asks for a {'pre-vote' if message.pre_vote else 'vote'}, its log ends with {last_entry}"
    if isinstance(message, RequestVoteReply):
        outcome = "granted" if message.granted else f"refused, {message.refusal or 'the voter gives no reason'}"
        return f"{'pre-vote' if message.pre_vote else 'vote'} {outcome}"
    return ""


def _reason_to_reject(reply: AppendEntriesReply) -> str:
    if reply.conflicting_term:
        return f"the follower's entry {reply.rejected_index} is of term {reply.conflicting_term}, unlike the leader's"
    if reply.conflicting_index:
        return f"the follower lacks entry {reply.rejected_index}, its log ends with entry {reply.conflicting_index - 1}"
    return "the request's term is over"
