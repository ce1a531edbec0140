"""Describes one member as it sees itself: its state, its latest events, and the messages that it has sent.

All functions are safe from any thread and need no lock. So a member still responds while a thread that holds the
replica's lock waits for a disk that hangs. But the values may come from slightly different moments.
"""

import json
from bisect import bisect_left
from typing import TYPE_CHECKING, Final, TypedDict

from raftkv.core.raft.log import Log
from raftkv.core.raft.member import Candidate, Leader, PreCandidate, Role
from raftkv.core.raft.tracker.progress import ProgressState
from raftkv.core.replica.replica import Replica, ReplicaStatus
from raftkv.server.web.observed import FollowerProgress, ObservedMember
from raftkv.server.web.recorder import RecordedEvent, Recorder

if TYPE_CHECKING:
    from raftkv.wire.raft_pb2 import ViewRequest  # the playground in a browser has no protobuf

_MAX_TERMS: Final = 50


class MemberView(TypedDict):
    """The response to a `ViewRequest`. The times are those of the member's own clock."""

    run: str
    """A random id, which changes when the node restarts. Then the events are numbered from 1 again."""
    time: float
    member: ObservedMember
    events: list[RecordedEvent]
    """The events that the sender of `ViewRequest` does not know yet, oldest first. In JSON, each event is a list."""
    counted_since: float
    """When the counts in `sent` began. If this changes, they have begun again from 0."""
    sent: list[tuple[int, str, bool, int, int]]
    """(recipient, kind of message, whether these are refusals, number of messages, number of entries)"""


def encode_view(
    replica: Replica,
    recorder: Recorder,
    address: str,
    now: float,
    request: ViewRequest,
    status: ReplicaStatus | None = None,
) -> bytes:
    """Return the member's `MemberView` as JSON. The recorder counts messages for some seconds after each call."""
    recorder.watch(now)
    first = request.after if request.run == recorder.run else 0
    view = MemberView(
        run=recorder.run,
        time=now,
        member=describe_member(replica, address, now, status),
        events=[event for event in [*recorder.events] if event.number > first],
        counted_since=recorder.counted_since,
        sent=[(*flow, *counts) for flow, counts in [*recorder.sent.items()]],
    )
    return json.dumps(view, separators=(",", ":")).encode()


def describe_member(replica: Replica, address: str, now: float, status: ReplicaStatus | None = None) -> ObservedMember:
    """Return the replica's state as an `ObservedMember`.

    Pass `status` if what the node reports may differ from the replica's own status.
    """
    raft = replica.raft
    status = status or replica.status()
    role = raft.role
    lease = raft.lease
    config = raft.config
    return ObservedMember(
        id=raft.id,
        address=address,
        state="up",
        error="",
        role=status.role,
        membership=_membership(status, raft.id),
        term=status.term,
        voted_for=raft.voted_for,
        leader=status.leader_id,
        votes=_votes(role),
        log={
            "first": status.first_log_index,
            "last": status.last_log_index,
            "durable": raft.log.durable_index,
            "committed": status.commit_index,
            "applied": status.applied_index,
            "snapshot": status.snapshot_index,
            "terms": terms_of(raft.log),
        },
        serving=status.serving,
        lease=max(lease.until - now, 0.0) if lease is not None and isinstance(role, Leader) else None,
        lease_duration=config.lease_duration,
        lease_reason=config.lease_reason,
        lease_wait=max(role.serve_from - now, 0.0) if isinstance(role, Leader) else 0.0,
        election=None if isinstance(role, Leader) else max(role.election_deadline - now, 0.0),
        election_timeout=2 * raft.election_timeout,
        peers=_progress(role) if isinstance(role, Leader) and not status.is_hung else {},
        wiped=sorted(status.wiped),
        cut_from=[],
    )


def _membership(status: ReplicaStatus, member: int) -> str:
    membership = status.membership_of(member)
    is_joining = membership == "none" and not status.is_removed  # its log lacks the entry that has added it
    return "learner" if is_joining else membership


def _votes(role: Role) -> list[int]:
    if isinstance(role, PreCandidate | Candidate):
        return sorted([*role.granted_by])
    return sorted([*role.promised_until]) if isinstance(role, Leader) else []


def _progress(leader: Leader) -> dict[str, FollowerProgress]:
    return {
        str(peer): FollowerProgress(
            match=progress.match_index,
            in_flight=len(progress.in_flight),
            snapshot=progress.state is ProgressState.SNAPSHOT,
        )
        for peer, progress in [*leader.progress.items()]
    }


def terms_of(log: Log) -> list[tuple[int, int]]:
    """The latest terms in the log, oldest first: (term, index of its first entry in this log)."""
    terms: list[tuple[int, int]] = []
    first, last = log.previous.index + 1, log.last_index
    try:
        while last >= first and len(terms) < _MAX_TERMS:
            term = log.term(last)
            begin = first + bisect_left(range(first, last), term, key=log.term)
            terms.append((term, begin))
            last = begin - 1
    except IndexError:
        pass  # entries have been compacted or truncated meanwhile: the next view has the rest
    return terms[::-1]
