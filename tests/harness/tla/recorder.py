"""Translates what real members do into the events that Trace.tla replays.

The recorder sees the messages that a member receives and sends, and its term, vote, role, log and commit index between
its inputs. It also sees a leader's match indexes. TLC compares them with the specification's.

raft.tla lacks some of what a member does. Trace.tla adds three actions. The rest is shown with raft.tla's own actions,
which hides no violation for these reasons:

* Stepping down within a term (CheckQuorum, or a candidate that asks for pre-votes again) is a Restart. That keeps the
  term, the vote and the log, which are compared afterwards. It forgets the votes received and the followers' progress,
  so TLC rejects a member that still uses them.
* Learning a term from a message that raft.tla lacks is a Restart, a Timeout for each term, and another Restart. Timeout
  casts no vote, and no message is sent in between, so the term, role and vote are those after UpdateTerm. The message
  must have that term, and another member must have reached it.
* Pre-votes and TimeoutNow are left out, and a pre-candidate is a follower. They only decide when an election begins,
  and raft.tla allows one at any time. A pre-vote that counts as a vote makes a leader that TLC rejects.
* A vote request or its response counts as lost if the member ignores its term (dissertation, 4.2.3), and so does a
  request to a member whose data directory has no vote. raft.tla may lose any message. TLC rejects a member that grants
  such a request, or needs such a response to win.
* A request with several entries is one request for each, as raft.tla suggests. A snapshot is a request for each entry
  that it includes, and its last index and term are compared. The state machine's data in it is not compared.
* A request that never arrives is left out, since it affects no member.
"""

import itertools
from collections import Counter
from dataclasses import dataclass, replace
from typing import Any, Self

from raftkv.core.raft import elections
from raftkv.core.raft.core import Raft, Ready
from raftkv.core.raft.member import Candidate, Leader
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    RequestVoteReply,
)
from raftkv.core.raft.types import Entry

type Event = dict[str, Any]
"""Has a `kind` and a `member`; `Step` in Trace.tla says what else each kind has."""

COUNTED = {"leader": "leaders", "truncation": "truncations", "snapshot installed": "snapshots"}
"""What a member reports -> its name in `Recorder.counts`."""


@dataclass(frozen=True)
class State:
    """What raft.tla knows of a member."""

    term: int
    role: str
    vote: int
    commit: int
    compacted: int
    compacted_term: int
    entries: tuple[Entry, ...]

    @classmethod
    def of(cls, raft: Raft) -> Self:
        log = raft.log
        role = {Leader: "leader", Candidate: "candidate"}.get(type(raft.role), "follower")
        previous = log.previous
        entries = log.entries(previous.index + 1, log.last_index, 1 << 40) if log.last_index > previous.index else ()
        return cls(
            raft.current_term, role, raft.voted_for, log.committed_index, previous.index, previous.term, (*entries,)
        )

    @property
    def last_index(self) -> int:
        return self.compacted + len(self.entries)

    def has_overtaken(self, request: InstallSnapshot) -> bool:
        """Whether the snapshot's last entry is in the log, is not committed, and has entries after it, which the
        member must keep (figure 13, rule 6)."""
        last = request.snapshot.last
        is_inner = any(entry.position == last for entry in self.entries[:-1])
        return is_inner and last.index > self.commit and request.term >= self.term


class Recorder:
    """The events of one run."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.ids = itertools.count(1)
        self._events: list[Event] = []
        self._states: dict[int, State] = {}
        """Member -> its state after its last event."""
        self._values: dict[tuple[object, ...], int] = {}
        """An entry's content -> the number that stands for it."""
        self._parts: dict[int, list[int]] = {}
        """The `call` of a real message -> the ids of the messages of raft.tla that stand for it."""

    def trace(self) -> list[Event]:
        """The events, with the steps of the network: it duplicates a message that arrives again, and drops a response
        that never arrives."""
        backwards: list[Event] = []
        arrives: set[int] = set()
        for event in reversed(self._events):
            if event["kind"] == "receive":
                if "response" in event and event["response"] not in arrives:
                    backwards.append({"kind": "drop", "member": event["member"], "id": event["response"]})
                backwards.append({**event, "arrivesAgain": event["id"] in arrives})
                if event["id"] in arrives:
                    backwards.append({"kind": "duplicate", "member": event["member"], "id": event["id"]})
                arrives.add(event["id"])
            elif "id" not in event or event["id"] in arrives:
                backwards.append(event)
        return backwards[::-1]

    # ---- what a member does ------------------------------------------------------------------------------------------

    def started(self, member: int, state: State) -> None:
        if member in self._states:
            self.counts["restarts"] += 1
            self._add("restart", member)
        self._compare(member, state)

    def acted(self, member: int, state: State, sent: list[Message]) -> None:
        """Record what a member has done without a message of raft.tla."""
        before = self._states[member]
        if state == before and not sent:
            return
        if state.term > before.term and state.role == "candidate":
            self._start_election(member)
        elif state.role == "follower" and before.role != "follower":
            self._add("step down", member)
        self._finish_input(member, state, sent)

    def received(self, message: Message, state: State, sent: list[Message], has_vote: bool) -> None:
        """Record that a member has processed a message. `has_vote`: whether its data directory could vote before."""
        member = message.recipient
        before = self._states[member]
        is_ignored = isinstance(message, RequestVote | RequestVoteReply) and state.term < message.term
        is_lost = is_ignored or (isinstance(message, RequestVote) and not has_vote)
        if isinstance(message, InstallSnapshot) and before.has_overtaken(message):
            self.counts["overtaken snapshots"] += 1
        if message.call in self._parts and not is_lost:
            self._receive(message, sent)
            has_new_vote = state.vote and (state.term, state.vote) != (before.term, before.vote)
            if isinstance(message, AppendEntries | InstallSnapshot) and has_new_vote and not has_vote:
                self._add("vote for leader", member, peer=message.sender)
            self._finish_input(member, state, sent)
        elif state.role == "follower" and before.term < state.term == message.term:
            self._learn_terms(member, state.term - before.term)
            self._finish_input(member, state, sent)
        else:
            self.acted(member, state, sent)

    def matched(self, member: int, peer: int, index: int) -> None:
        """Record that a leader has raised a follower's match index."""
        self._add("match", member, peer=peer, index=index)

    def applied(self, member: int, entry: Entry) -> None:
        self._add("apply", member, index=entry.index, entry=self._entry(entry))

    # ---- the steps ---------------------------------------------------------------------------------------------------

    def _start_election(self, member: int) -> None:
        """In raft.tla, a candidate gets its own vote by a message to itself."""
        request = next(self.ids)
        response = next(self.ids)
        self._add("timeout", member)
        self._add("request vote", member, id=request, peer=member, fields={"mdest": member})
        self._add("receive", member, id=request, response=response, fields={"mvoteGranted": True})
        self._add("receive", member, id=response)

    def _learn_terms(self, member: int, count: int) -> None:
        self._add("step down", member)
        for _ in range(count):
            self._add("learn term", member)
        self._add("step down", member)

    def _receive(self, message: Message, sent: list[Message]) -> None:
        if isinstance(message, RequestVote | AppendEntries | InstallSnapshot):
            [response] = sent
            self._respond(message, response)
        else:
            [part] = self._parts[message.call]
            self._add("receive", message.recipient, id=part)

    def _respond(self, request: Message, response: Message) -> None:
        member = request.recipient
        if isinstance(response, RequestVoteReply):
            fields = last_fields = {"mterm": response.term, "mvoteGranted": response.granted}
        else:
            assert isinstance(response, AppendEntriesReply | InstallSnapshotReply)
            fields = {"mterm": response.term, "msuccess": response.success}
            last_fields = {**fields, "mmatchIndex": response.match_index}
        # The response to a snapshot also acknowledges later entries, if the follower has committed them. The leader of
        # raft.tla does not learn of those, so TLC rejects a commit that depends on them.
        exceeds_snapshot = isinstance(request, InstallSnapshot) and response.match_index > request.snapshot.last.index
        if exceeds_snapshot:
            self._add("has committed", member, index=response.match_index)
            last_fields["mmatchIndex"] = request.snapshot.last.index
        *earlier, last = self._parts[request.call]
        for part in earlier:
            self._add("receive", member, id=part, response=next(self.ids), fields=fields)
        self._add("receive", member, id=last, response=response.call, fields=last_fields)
        self._parts[response.call] = [response.call]

    def _finish_input(self, member: int, state: State, sent: list[Message]) -> None:
        """Record a leader's steps and the requests that were sent, and then compare the state."""
        before = self._states[member]
        if state.role == "leader":
            if before.role != "leader":
                self._add("become leader", member)
            for entry in state.entries:
                if entry.index > before.last_index:
                    self._add("append", member, value=self._entry(entry)["value"])
            if state.commit > before.commit:
                self._add("commit", member, index=state.commit)
        for message in sent:
            self._send(message)
        self._compare(member, state)

    def _send(self, message: Message) -> None:
        if isinstance(message, RequestVote) and not message.pre_vote:
            self._send_part("request vote", message, mlastLogIndex=message.last.index, mlastLogTerm=message.last.term)
        elif isinstance(message, AppendEntries):
            prev = message.prev
            if not message.entries:
                self._send_part("heartbeat", message, mprevLogIndex=prev.index, mprevLogTerm=prev.term)
            for entry in message.entries:
                entries = [self._entry(entry)]
                self._send_part(
                    "send entry", message, mprevLogIndex=prev.index, mprevLogTerm=prev.term, mentries=entries
                )
                prev = entry.position
        elif isinstance(message, InstallSnapshot):
            last = message.snapshot.last
            for index in range(last.index):
                self._send_part("send entry", message, mprevLogIndex=index)
            self._send_part("heartbeat", message, mprevLogIndex=last.index, mprevLogTerm=last.term)
        elif _is_consent(message) and message.call not in self._parts:
            self._add("unfounded response", message.sender, peer=message.recipient)

    def _send_part(self, kind: str, message: Message, **fields: Any) -> None:
        part = next(self.ids)
        self._parts.setdefault(message.call, []).append(part)
        if kind == "send entry":
            self._add("next index", message.sender, id=part, peer=message.recipient, index=fields["mprevLogIndex"] + 1)
        self._add(kind, message.sender, id=part, peer=message.recipient, fields={"mterm": message.term, **fields})

    def _compare(self, member: int, state: State) -> None:
        self._states[member] = state
        self._add(
            "state",
            member,
            term=state.term,
            role=state.role,
            vote=state.vote,
            commit=state.commit,
            compacted=state.compacted,
            compactedTerm=state.compacted_term,
            entries=[self._entry(entry) for entry in state.entries],
        )

    def _entry(self, entry: Entry) -> dict[str, int]:
        value = self._values.setdefault((entry.kind, entry.payload, entry.time_ms), len(self._values) + 1)
        return {"term": entry.term, "value": value}

    def _add(self, kind: str, member: int, **details: Any) -> None:
        self._events.append({"kind": kind, "member": member, **details})


def _is_consent(message: Message) -> bool:
    """Whether the message grants a vote or acknowledges entries."""
    if isinstance(message, RequestVoteReply):
        return message.granted and not message.pre_vote
    return isinstance(message, AppendEntriesReply | InstallSnapshotReply) and message.success


class RecordedRaft(Raft):
    """A `Raft` that tells a recorder what it does. An input that raises an exception is not recorded.

    The methods below record the changes since the last one of them. That includes the other inputs, such as `propose`.
    """

    def __init__(self, recorder: Recorder, *arguments: Any, **more: Any) -> None:
        self._recorder = recorder
        self._sent: list[Message] = []
        super().__init__(*arguments, **more)
        recorder.started(self.id, State.of(self))

    def send(self, message: Message) -> None:
        """Give each message a `call` of its own, by which the recorder recognizes it when it arrives."""
        message = replace(message, call=next(self._recorder.ids))
        self._sent.append(message)
        super().send(message)

    def report(self, kind: str, peer: int = 0, **details: Any) -> None:
        if kind in COUNTED:
            self._recorder.counts[COUNTED[kind]] += 1
        super().report(kind, peer, **details)

    def step(self, message: Message, now: float) -> None:
        self._record()
        has_vote = elections._has_vote_for(self, message) if isinstance(message, RequestVote) else self.may_vote()
        before = self._match_index(message.sender)
        super().step(message, now)
        self._recorder.received(message, State.of(self), self._take_sent(), has_vote)
        # The response to a snapshot is not compared, since it may acknowledge more than in raft.tla: see `_respond`.
        if isinstance(message, AppendEntriesReply) and (index := self._match_index(message.sender)) > before:
            self._recorder.matched(self.id, message.sender, index)

    def _match_index(self, peer: int) -> int:
        return self.role.progress[peer].match_index if isinstance(self.role, Leader) else 0

    def tick(self, now: float) -> None:
        self._record()
        super().tick(now)
        self._record()

    def ready(self) -> Ready | None:
        ready = super().ready()
        self._record()
        return ready

    def advance(self, ready: Ready) -> None:
        super().advance(ready)
        self._record()

    def _record(self) -> None:
        self._recorder.acted(self.id, State.of(self), self._take_sent())

    def _take_sent(self) -> list[Message]:
        sent, self._sent = self._sent, []
        return sent
