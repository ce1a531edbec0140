"""Calls of clients and their responses, and a short text for each packet in the trace."""

from dataclasses import dataclass
from typing import Any

from raftkv.common.protocol.guards import GUARDED_FORMAT, split_guards
from raftkv.common.protocol.operations import OPERATIONS, Batch, Code, Malformed, Operation, decode_batch
from raftkv.common.protocol.requests import describe_request, lease_of_put
from raftkv.core.raft.configuration import decode_configuration, describe_configuration
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    TimeoutNowReply,
)
from raftkv.core.raft.tracker.confirmation import Confirmation
from raftkv.core.raft.types import Entry, EntryKind, Proposal
from raftkv.core.replica.inputs import Applied, NotLeader, Outcome, Refused, Served, Unknown
from raftkv.core.state.entries import parts_of
from raftkv.core.state.machine import StateMachine
from tests.harness.simulation.snapshot_streams import ToFollower, ToLeader

WITHOUT_LOCK = "under the lease, without the lock"
WITH_LOCK = "under the lease, with the lock"
READ_INDEX = "ReadIndex"
CONFIRMED = "ReadIndex, by a confirmation"


@dataclass(frozen=True, slots=True)
class Get:
    key: bytes


@dataclass(frozen=True, slots=True)
class GetAll:
    """Several keys at the same moment, which needs the replica's lock."""

    keys: tuple[bytes, ...]

    def __call__(self, machine: StateMachine) -> dict[bytes, bytes | None]:
        return {key: machine.get(key) for key in self.keys}


@dataclass(frozen=True, slots=True)
class Call:
    number: int
    request: Proposal | Get | GetAll


@dataclass(frozen=True, slots=True)
class Response:
    number: int
    outcome: Outcome
    path: str = ""
    """How a read made sure that it is not stale."""


@dataclass(frozen=True, slots=True)
class Question:
    """A leader's request for a confirmation."""

    recipient: int
    number: int


@dataclass(frozen=True, slots=True)
class Reply:
    sender: int
    number: int
    confirmation: Confirmation


def describe(packet: Any) -> str:
    """A short text for a packet."""
    match packet:
        case AppendEntries():
            entries = f", entries to {packet.entries[-1].index}" if packet.entries else ""
            return (
                f"append after {packet.prev.index} of term {packet.prev.term}{entries}, commit {packet.leader_commit}, "
                f"term {packet.term} round {packet.round}"
            )
        case AppendEntriesReply(success=True):
            return f"appended to {packet.match_index}, term {packet.term} round {packet.round}"
        case AppendEntriesReply():
            return (
                f"lacks {packet.rejected_index}, has term {packet.conflicting_term} from {packet.conflicting_index}, "
                f"term {packet.term} round {packet.round}"
            )
        case RequestVote():
            last = f"last is {packet.last.index} of term {packet.last.term}"
            released = (
                f", n{packet.released.leader} has let go of term {packet.released.term}" if packet.released else ""
            )
            return f"{'pre-vote' if packet.pre_vote else 'vote'} for me in term {packet.term}? {last}{released}"
        case RequestVoteReply():
            lease = f", promised another {packet.remaining_lease_ms} ms" if packet.remaining_lease_ms else ""
            kind = "pre-vote" if packet.pre_vote else "vote"
            return f"{kind} {'granted' if packet.granted else 'refused'}, term {packet.term}{lease}"
        case TimeoutNow():
            return f"take over from term {packet.term}"
        case TimeoutNowReply():
            return f"{'takes' if packet.accepted else 'does not take'} over, term {packet.term}"
        case Question():
            return f"do I still lead? question {packet.number}"
        case Reply():
            return f"follows the leader of term {packet.confirmation.term}, question {packet.number}"
        case Call():
            return f"#{packet.number} {_describe_request(packet.request)}"
        case Response():
            return f"#{packet.number} {_describe_outcome(packet.outcome)}" + (packet.path and f" ({packet.path})")
        case ToFollower() | ToLeader():
            return str(packet)
        case InstallSnapshot():
            return f"snapshot up to {packet.snapshot.last.index}, term {packet.term}"
        case InstallSnapshotReply():
            return f"snapshot {f'taken, has {packet.match_index}' if packet.success else 'refused'}, term {packet.term}"
    return str(packet)


def describe_entry(entry: Entry) -> str:
    """A short text for an entry."""
    return f"{entry.index} of term {entry.term}: {describe_payload(entry.kind, entry.payload)}"


def describe_payload(kind: EntryKind, payload: bytes) -> str:
    """A short text for what an entry holds."""
    if kind is EntryKind.NO_OP:
        return "NO-OP"
    if kind is EntryKind.SETTINGS:
        return "SETTINGS"
    if kind is EntryKind.CONFIGURATION:
        return f"members {describe_configuration(decode_configuration(payload))}"
    if kind is EntryKind.GROUP:
        return "; ".join(describe_payload(part.kind, part.payload) for part in parts_of(Entry(1, 1, kind, payload)))
    if kind is EntryKind.TEXT:
        return payload.decode()
    try:
        batch = logged_batch(payload)
    except Malformed as error:
        return f"undecodable ({error})"
    session = f" [session {batch.session >> 16} from {batch.lowest_pending}]" if batch.session else ""
    numbered = [f"{op.sequence}: {_text_of(op)}" if op.sequence else _text_of(op) for op in batch.operations]
    return ", ".join(numbered) + session


def logged_batch(payload: bytes) -> Batch:
    """Decode the batch of an entry, without its guards."""
    return decode_batch(split_guards(payload)[0] if payload[:1] == GUARDED_FORMAT else payload)


def format_text(operation: Operation) -> str:
    row = OPERATIONS[operation.code]
    fields = [name for name in ("key", "expected", "value") if row.layout.names(name)]
    words = [getattr(operation, name).decode(errors="backslashreplace") for name in fields]
    return " ".join([row.name, *words])


def _text_of(operation: Operation) -> str:
    if operation.code is Code.REQUEST:
        return describe_request(operation)
    if operation.code is Code.PUT:
        return f"PUT {operation.key.decode()} {operation.value.decode()} of lease {lease_of_put(operation)}"
    return format_text(operation)


def _describe_request(request: Proposal | Get | GetAll) -> str:
    match request:
        case Proposal():
            return describe_payload(request.kind, request.payload)
        case Get():
            return f"GET {request.key.decode()}"
        case GetAll():
            return "GET ALL"


def _describe_outcome(outcome: Outcome) -> str:
    match outcome:
        case Applied():
            return ", ".join(f"{r.status.name}{f' {r.value >> 16}' if r.value else ''}" for r in outcome.results)
        case Served():
            return repr(outcome.value)
        case Refused():
            return f"refused: {outcome.reason}"
        case NotLeader():
            return f"not the leader, try {outcome.leader_id or 'another'}"
        case Unknown():
            return f"unknown: {outcome.reason}"
