"""Converts messages between members to protobuf and back.

Requests are checked here, so that no malformed one reaches the algorithm. Of replies, only the term and the remaining
lease are checked here; the algorithm compares their indexes and round numbers (`AppendEntries.round`) with its own.
Fields may be missing: a peer that knows only the fields in the Raft paper (figure 2) gets a response too. But its
acknowledgements have neither a round nor an index, so they have no effect.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    TimeoutNowReply,
)
from raftkv.core.raft.types import Leadership, LogPosition
from raftkv.server.config.budget import Budget
from raftkv.server.peers.transport.append_format import append_request_from_wire, encode_request
from raftkv.wire import raft_pb2 as wire

Request = AppendEntries | RequestVote | TimeoutNow
type Reply = AppendEntriesReply | RequestVoteReply | TimeoutNowReply
type WireRequest = wire.AppendEntriesRequest | wire.RequestVoteRequest | wire.TimeoutNowRequest
type WireReply = wire.AppendEntriesReply | wire.RequestVoteReply | wire.TimeoutNowReply


class MalformedMessage(ValueError):
    """A message that no correct member sends."""


_MAX_COUNT: Final = 1 << 62
_MAX_REFUSAL_LENGTH: Final = 200
MAX_LEASE_MS: Final = 3_600_000
"""The longest lease that a leader asks for: the largest allowed value of the setting LEASE_DURATION."""
MAX_REMAINING_LEASE_MS: Final = 5_400_001
"""The longest time that a voter's lease promise to an earlier leader can still last: the longest lease, extended by the
largest CLOCK_DRIFT (one half) and rounded up."""

# ---- requests --------------------------------------------------------------------------------------------------------


def encoded_identity(identity: wire.Identity) -> bytes:
    """Encode the field `identity` of AppendEntries."""
    return wire.AppendEntriesRequest(identity=identity).SerializeToString()


def request_to_wire(request: Request, identity: wire.Identity, address: str = "", process: bytes = b"") -> WireRequest:
    """Convert a request to protobuf. `address` and `process` are the sender's `Membership.claimed_address` and
    `Membership.process`."""
    if isinstance(request, AppendEntries):  # streams need only the bytes, and call `encode_request` themselves
        return wire.AppendEntriesRequest.FromString(encode_request(request, encoded_identity(identity)))
    if isinstance(request, TimeoutNow):
        return wire.TimeoutNowRequest(
            term=request.term, leader_id=request.sender, identity=identity, by_operator=request.by_operator
        )
    return wire.RequestVoteRequest(
        term=request.term,
        candidate_id=request.sender,
        last_log_index=request.last.index,
        last_log_term=request.last.term,
        pre_vote=request.pre_vote,
        identity=identity,
        released_leader=request.released.leader if request.released else 0,
        released_term=request.released.term if request.released else 0,
        voter_incarnation=request.voter_incarnation,
        rank=request.rank,
        by_operator=request.by_operator,
        address=address,
        process=process if address else b"",
    )


def request_from_wire(request: WireRequest, me: int, call: int) -> Request:
    """Convert a peer's request. `call` is the number of the call in which it arrived. The algorithm's reply has the
    same number, to show which call it belongs to. Raises MalformedMessage."""
    require_possible(request.term)
    if request.term == 0:
        raise MalformedMessage("terms are counted from 1")
    if isinstance(request, wire.AppendEntriesRequest):
        return append_entries_from_wire(request, me, call)
    if isinstance(request, wire.RequestVoteRequest):
        return _request_vote_from_wire(request, me, call)
    return TimeoutNow(request.leader_id, me, request.term, request.by_operator, call=call)


def append_entries_from_wire(request: wire.AppendEntriesRequest, me: int, call: int) -> AppendEntries:
    """Convert an AppendEntries request from protobuf, and check it. Raises MalformedMessage."""
    identity = request.identity
    return check_append_entries(append_request_from_wire(request, me, call, identity.incarnation, identity.joined))


def check_append_entries(message: AppendEntries) -> AppendEntries:
    """Return the request if a correct leader can have sent it. Raises MalformedMessage."""
    prev = message.prev
    require_possible(message.term, prev.index + len(message.entries), message.leader_commit, message.round)
    _check_position(prev)
    if message.lease_duration_ms > MAX_LEASE_MS:
        raise MalformedMessage(f"a lease of {message.lease_duration_ms} ms is longer than any leader may ask for")
    if message.term == 0 or (message.entries and message.entries[0].term == 0):
        raise MalformedMessage("terms are counted from 1")
    terms = [prev.term, *[entry.term for entry in message.entries], message.term]
    if terms != sorted(terms):
        raise MalformedMessage(f"the terms of a log never go back, nor beyond the leader's: {terms}")
    return message


def _request_vote_from_wire(request: wire.RequestVoteRequest, me: int, call: int) -> RequestVote:
    last = LogPosition(request.last_log_term, request.last_log_index)
    _check_position(last)
    require_possible(request.last_log_index)
    if last.term > request.term:
        raise MalformedMessage(
            f"a log that ends in term {last.term} can't belong to a candidate of term {request.term}"
        )
    released = None
    if request.released_leader:
        released = Leadership(request.released_leader, request.released_term)
        if request.pre_vote:
            raise MalformedMessage("a pre-vote must not name a leader that has transferred its leadership")
        if not 1 <= released.term < request.term:
            raise MalformedMessage(
                f"a leader of term {released.term} can't transfer its leadership to term {request.term}"
            )
    return RequestVote(
        request.candidate_id,
        me,
        request.term,
        last,
        request.pre_vote,
        released,
        request.voter_incarnation,
        request.rank,
        request.by_operator,
        call=call,
        incarnation=request.identity.incarnation,
        joined=request.identity.joined,
    )


def require_possible(*numbers: int) -> None:
    """Refuse numbers that no cluster can have reached. If the algorithm adopted one, later numbers would not fit into
    the fields of the messages."""
    for number in numbers:
        if number > _MAX_COUNT:
            raise MalformedMessage(f"{number} is not a term, an index or a round that a cluster can have reached")


def _check_position(position: LogPosition) -> None:
    if (position.term == 0) != (position.index == 0):
        raise MalformedMessage(f"there is no log position with term {position.term} and index {position.index}")


# ---- replies ---------------------------------------------------------------------------------------------------------


def reply_to_wire(
    reply: Reply,
    incarnation: bytes = b"",
    joined: int = 0,
    wants_commits: bool = False,
    wall_clock_ms: int = 0,
    budget: bytes = b"",
) -> WireReply:
    """Convert a reply to protobuf.

    `incarnation` is the random id of the replying member's data directory, and `joined` the index of the entry that
    added the member. `budget` is the result of `encode_budget`.
    """
    if isinstance(reply, AppendEntriesReply):
        return wire.AppendEntriesReply(
            term=reply.term,
            success=reply.success,
            conflicting_term=reply.conflicting_term,
            conflicting_index=reply.conflicting_index,
            match_index=reply.match_index,
            rejected_index=reply.rejected_index,
            round=reply.round,
            incarnation=incarnation,
            joined=joined,
            state_version=STATE_VERSION,
            wants_commits=wants_commits,
            wall_clock_ms=wall_clock_ms,
            own_delay_ms=reply.own_delay_ms,
            priority=reply.priority,
            has_resigned=reply.has_resigned,
            backlog_ms=reply.backlog_ms,
            sync_us=reply.sync_us,
            earlier_stalls=reply.earlier_stalls,
            is_busy=reply.is_busy,
            cannot_connect=reply.cannot_connect,
            reached=reply.reached or None,
            has_lost_directory=reply.has_lost_directory,
            budget=budget,
        )
    if isinstance(reply, TimeoutNowReply):
        return wire.TimeoutNowReply(term=reply.term, accepted=reply.accepted)
    return wire.RequestVoteReply(
        term=reply.term,
        vote_granted=reply.granted,
        refusal=reply.refusal,
        remaining_lease=reply.remaining_lease_ms,
        wall_clock_ms=wall_clock_ms,
        pre_vote=reply.pre_vote,
        incarnation=incarnation,
        joined=joined,
    )


def reply_from_wire(reply: WireReply, sender: int, me: int) -> Reply:
    """Convert a peer's reply from protobuf. Raises MalformedMessage."""
    require_possible(reply.term)
    if isinstance(reply, wire.AppendEntriesReply):
        return AppendEntriesReply(
            sender=sender,
            recipient=me,
            term=reply.term,
            success=reply.success,
            round=reply.round,
            match_index=reply.match_index,
            rejected_index=reply.rejected_index,
            conflicting_term=reply.conflicting_term,
            conflicting_index=reply.conflicting_index,
            incarnation=reply.incarnation,
            joined=reply.joined,
            wants_commits=reply.wants_commits,
            own_delay_ms=reply.own_delay_ms,
            priority=reply.priority,
            has_resigned=reply.has_resigned,
            backlog_ms=reply.backlog_ms,
            sync_us=reply.sync_us,
            earlier_stalls=reply.earlier_stalls,
            is_busy=reply.is_busy,
            cannot_connect=reply.cannot_connect,
            reached=tuple(reply.reached) if reply.cannot_connect else (),
            has_lost_directory=reply.has_lost_directory,
        )
    if isinstance(reply, wire.TimeoutNowReply):
        return TimeoutNowReply(sender, me, reply.term, reply.accepted)
    if reply.remaining_lease > MAX_REMAINING_LEASE_MS:
        # A leader elected with this vote might wait that long before it serves. Ignoring the vote does less harm.
        raise MalformedMessage(f"no promise of a lease can have {reply.remaining_lease} ms left")
    return RequestVoteReply(
        sender=sender,
        recipient=me,
        term=reply.term,
        granted=reply.vote_granted,
        refusal=reply.refusal[:_MAX_REFUSAL_LENGTH] if reply.refusal.isprintable() else "",
        pre_vote=reply.pre_vote,
        remaining_lease_ms=reply.remaining_lease,
        incarnation=reply.incarnation,
        joined=reply.joined,
    )


def encode_budget(budget: Budget | None) -> bytes:
    """Encode a member's budget once for many replies. None: the member has not measured its machine yet."""
    message = wire.Budget(is_pending=True) if budget is None else wire.Budget(**budget._asdict())
    return message.SerializeToString()


def decode_budgets(reports: Mapping[int, bytes]) -> dict[int, Budget]:
    """Decode the field `budget` of each peer's latest reply, as `fit_limits` takes them. A peer that has not measured
    its machine yet is left out."""
    budgets = {}
    for peer in filter(reports.get, reports):
        with suppress(DecodeError):
            if not (found := wire.Budget.FromString(reports[peer])).is_pending:
                budgets[peer] = Budget(found.memory, found.disk, found.recent_disk, found.snapshot, found.overhead)
    return budgets
