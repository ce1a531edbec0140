"""Describes the messages and events of a simulated cluster in words."""

from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    TimeoutNow,
    TimeoutNowReply,
)
from raftkv.core.raft.types import Entry, LogPosition


def tell_event(when: float, what: str | Message, lost: bool) -> str:
    if not isinstance(what, str):
        what = f"S{what.sender} -> S{what.recipient}  {describe(what)}{'  (lost)' if lost else ''}"
    return f"{when:7.3f}  {what}"


def show(entry: Entry) -> str:
    return f"{entry.index}@t{entry.term}"


def _show_position(position: LogPosition) -> str:
    return f"{position.index}@t{position.term}"


def describe(message: Message) -> str:
    """A message in a few words. `3@t2` is the entry with index 3 and term 2."""
    t = f"t{message.term}"
    if isinstance(message, AppendEntries):
        what = " ".join(map(show, message.entries)) or "nothing"
        return f"append {t}: {what} after {_show_position(message.prev)}, commit {message.leader_commit}"
    if isinstance(message, AppendEntriesReply):
        if message.success:
            return f"appended {t}: match {message.match_index}"
        why = f"t{message.conflicting_term}" if message.conflicting_term else "too short,"
        return f"rejected {t}: at {message.rejected_index}, {why} from {message.conflicting_index}"
    if isinstance(message, InstallSnapshot):
        return f"snapshot {t}: up to {_show_position(message.snapshot.last)}"
    if isinstance(message, InstallSnapshotReply):
        return f"snapshot {t}: {f'match {message.match_index}' if message.success else 'no'}"
    if isinstance(message, TimeoutNow):
        return f"take over from {t}"
    if isinstance(message, TimeoutNowReply):
        return f"takes over {t}: {'yes' if message.accepted else 'no'}"
    kind = "pre-vote" if message.pre_vote else "vote"
    if isinstance(message, RequestVote):
        released = f", released by S{message.released.leader} in t{message.released.term}" if message.released else ""
        return f"{kind}? {t}: last {_show_position(message.last)}{released}"
    lease = f", lease left {message.remaining_lease_ms} ms" if message.remaining_lease_ms else ""
    return f"{kind} {t}: {'yes' if message.granted else 'no'}{lease}"
