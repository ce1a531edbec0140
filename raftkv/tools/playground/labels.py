"""Describes entries and messages for the page, with the names of the paper's figures 2 and 13."""

from functools import lru_cache
from typing import Final

from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    Message,
    RequestVote,
    RequestVoteReply,
)
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.text_commands import parse_text

MAX_LETTERS: Final = 60
_LABELS: Final = {EntryKind.NO_OP: "no-op", EntryKind.CONFIGURATION: "members"}

type Field = tuple[str, int | str, str]
"""A field of a message: its name, its value and its meaning."""


def label_of(entry: Entry) -> str:
    if entry.kind is not EntryKind.TEXT:
        return _LABELS.get(entry.kind, "settings")
    return _label_of_write(entry.payload)


@lru_cache(maxsize=1000)  # the page asks for the labels of all logs ten times a second
def _label_of_write(payload: bytes) -> str:
    operation = parse_text(payload.decode())
    return f"{operation.key.decode()}={operation.value.decode()}"[:MAX_LETTERS]


def title_of(message: Message) -> str:
    name = type(message).__name__.replace("Reply", " response")
    match message:
        case AppendEntries():
            return f"{name}: {', '.join(map(label_of, message.entries))[:MAX_LETTERS] or 'heartbeat'}"
        case AppendEntriesReply():
            return f"{name}: {'success' if message.success else 'refused'}"
        case RequestVote(pre_vote=True):
            return f"{name}: pre-vote"
        case RequestVoteReply():
            return f"{name}: {'pre-vote' if message.pre_vote else 'vote'} {'granted' if message.granted else 'refused'}"
    return name


def fields_of(message: Message) -> list[Field]:
    term: Field = "term", message.term, "the sender's term"
    next_term: Field = "term", message.term, "the term that the election would have"
    leader: Field = "leaderId", message.sender, "so that the follower can redirect clients"
    match message:
        case AppendEntries():
            entries = ", ".join(f"{label_of(entry)} (term {entry.term})" for entry in message.entries)
            return [
                term,
                leader,
                ("prevLogIndex", message.prev.index, "the index of the entry before the new ones"),
                ("prevLogTerm", message.prev.term, "the term of that entry"),
                ("entries", f"[{entries}]", "the entries to store"),
                ("leaderCommit", message.leader_commit, "the leader has committed up to here"),
            ]
        case AppendEntriesReply():
            return [term, ("success", message.success, "whether term, prevLogIndex and prevLogTerm were accepted")]
        case RequestVote():
            return [
                next_term if message.pre_vote else term,
                ("candidateId", message.sender, "the node that asks"),
                ("lastLogIndex", message.last.index, "the index of its last entry"),
                ("lastLogTerm", message.last.term, "the term of that entry"),
            ]
        case RequestVoteReply():
            return [
                next_term if message.pre_vote and message.granted else term,
                ("voteGranted", message.granted, "whether the sender supports the candidate"),
            ]
        case InstallSnapshot():
            return [
                term,
                leader,
                ("lastIncludedIndex", message.snapshot.last.index, "the snapshot replaces all entries up to here"),
                ("lastIncludedTerm", message.snapshot.last.term, "the term of that entry"),
            ]
    return [term]
