"""Elections (Raft paper, 5.2 and 5.4.1), with pre-votes (dissertation, 9.6).

Each member has one vote in a term, and the vote is durable before the reply is sent (`Ready`, core.py). A member
votes only for a candidate whose log is at least as up-to-date as its own. The candidate needs a quorum of its own
configuration, and counts each vote only from the incarnation that the configuration names (incarnations.py).
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from raftkv.core.raft import founders
from raftkv.core.raft.member import Candidate, Follower, Leader, Member, PreCandidate
from raftkv.core.raft.messages import RequestVote, RequestVoteReply, Stall
from raftkv.core.raft.replication import commit_by_quorum, has_lost_quorum, use_configuration
from raftkv.core.raft.tracker.lease import Rounds
from raftkv.core.raft.tracker.progress import Progress
from raftkv.core.raft.tracker.quorum import is_quorum, quorum_size
from raftkv.core.raft.tracker.quorum_first import QuorumFirst
from raftkv.core.raft.types import Entry, EntryKind, Leadership

_BACKLOG_TIMEOUTS: Final = 4
"""For how many election timeouts a member with a backlog lets the others go first. Each of them can try twice in this
time."""
_STALLED_LOG_TIMEOUTS: Final = 3 * _BACKLOG_TIMEOUTS
"""The same for a former leader that still has the entries which did not arrive. If it won, it could not even commit its
NO-OP. So it stands after all others, even if they let each other go first."""

# ---- the candidate ---------------------------------------------------------------------------------------------------


def time_out(member: Member) -> None:
    """Handle an election timeout: stand for election, but let the others go first if this member has a backlog, has
    stalled entries (stalls.py), or has given way as the leader.

    The member stops waiting once it has applied its backlog. So little time is lost if no other member can win: this
    member could not have served clients before then anyway.
    """
    role = member.role
    timeouts, reason = _postponement(member)
    if isinstance(role, Follower) and timeouts:
        role.postponed_until = min(role.postponed_until, member.now + timeouts * member.election_timeout)
        if member.now < role.postponed_until:
            member.note_once(f"hears no leader, but {reason}, so it lets the others stand first")
            role.election_deadline = member.now + member.config.heartbeat_interval
            return
    start_pre_vote(member)


def _postponement(member: Member) -> tuple[int, str]:
    """For how many election timeouts this member lets the others go first, and why."""
    resignation = member.stall_resignation
    has_resigned = member.now < resignation.until
    was_stalled = resignation.cause is Stall.QUORUM
    reason = "its entries did not arrive when it led" if was_stalled else "could not be reached when it led"
    if has_resigned and was_stalled and member.log.last.term == resignation.term:
        return _STALLED_LOG_TIMEOUTS, reason
    if member.log.committed_index < member.stalled_index:  # it is probably on the same side of the fault as the leader
        return _BACKLOG_TIMEOUTS, "has entries that did not arrive at a majority"
    if has_resigned:
        return _BACKLOG_TIMEOUTS, reason
    if member.backlog.ms / 1000 > member.config.election_timeout:
        return _BACKLOG_TIMEOUTS, "still applies its log"
    return 0, ""


def start_pre_vote(member: Member) -> None:
    """Ask for pre-votes, because the election timeout has passed without a message from a leader."""
    member.timeout.age(member.now)
    if not _may_start_election(member):
        if member.log.last_index and member.id in member.configuration.voters and not member.has_vote:
            member.note_once("hears no leader, and can't be elected: only a leader can give its data directory a vote")
        member.role = Follower(member.draw_election_deadline())
        return
    # Failed pre-votes do not lengthen the timeout. Late replies still count for the next attempt, and a member that was
    # cut off for long has to take part in an election soon after it returns.
    if isinstance(member.role, Candidate) or (isinstance(member.role, Follower) and member.role.awaits_winner):
        member.back_off()
    if member.responders:
        member.note_once(_explain_failure(member))
    if not isinstance(member.role, PreCandidate):
        member.note_once(f"hears no leader in term {member.current_term}, asks for pre-votes")
        member.report("timeout")
    member.role = PreCandidate(member.draw_election_deadline(), {member.id})
    member.responders = {member.id}
    _request_votes(member, member.current_term + 1, pre_vote=True)
    if is_quorum(member.configuration.voters, member.role.granted_by):
        start_election(member)


def _explain_failure(member: Member) -> str:
    silent = member.configuration.voters - member.voteless - member.responders
    if is_quorum(member.configuration.voters, member.responders):
        return "can't be elected: other members hear a leader, have a later log, or have no vote yet"
    if not member.voteless:
        return f"can't be elected without a majority: no response from {_named(silent, 'and')}"
    advice = f"waits for {_named(silent, 'or')}: start it" if silent else "all other members run"
    return (
        f"{_named(member.voteless, 'and')} can't vote with a new data directory until a leader has brought it up to "
        f'date; {advice}; if a majority has lost its data, see "Loss of a majority" in the manual'
    )


def _named(members: Iterable[int], conjunction: str) -> str:
    return f" {conjunction} ".join(f"node {member}" for member in sorted(members))


def _may_start_election(member: Member) -> bool:
    """Whether this member may stand for election: it has a vote, or had one before a removal that is not committed yet.
    In the second case its own vote does not count, but it must be able to stand, because it may be the only member that
    can win (dissertation, 4.2.2)."""
    if member.is_removal_committed:
        return False
    if member.abstains or member.has_lost_directory:
        return False
    if (member.is_listening or member.awaits_founders) and not member.log.last_index:
        return False
    if member.id in member.configuration.voters:
        return member.has_vote
    previous = member.log.configurations.previous
    return member.is_changing_configuration and member.id in previous.voters and member.belongs_to(previous)


def start_election(member: Member, released: Leadership | None = None, by_operator: bool = False) -> None:
    """Start a new term as its candidate. If a leader has transferred its leadership to this member, `released` is that
    leader with its term."""
    member.hard_state = replace(member.hard_state, term=member.current_term + 1, voted_for=member.id)
    allowances = sorted(map(member.allowance_for, member.configuration.voters))
    deadline = member.draw_election_deadline() + allowances[quorum_size(member.configuration.voters) - 1]
    member.role = Candidate(deadline, member.now, released=released, by_operator=by_operator)
    member.operator_transfers += int(by_operator)
    member.responders.clear()
    member.note(f"stands for election in term {member.current_term}")
    member.report("candidate", released.leader if released else 0)
    _request_votes(member, member.current_term, pre_vote=False, released=released)


def _request_votes(member: Member, term: int, pre_vote: bool, released: Leadership | None = None) -> None:
    by_operator = isinstance(member.role, Candidate) and member.role.by_operator
    for voter in sorted(member.configuration.voters - {member.id}):
        incarnation = member.configuration.incarnation_of(voter)
        member.send(
            RequestVote(
                member.id, voter, term, member.log.last, pre_vote, released, incarnation, member.rank, by_operator
            )
        )


# ---- the voter -------------------------------------------------------------------------------------------------------


def handle_request_vote(member: Member, request: RequestVote) -> None:
    may_grant = request.last >= member.log.last and _has_vote_for(member, request)
    if request.pre_vote:
        _respond_to_pre_vote(member, request, may_grant)
    elif member.voted_for in (0, request.sender) and may_grant:
        if not member.voted_for:
            member.vote_for(request.sender)
            member.report("vote", request.sender)
            member.operator_transfers += int(request.by_operator)
        follower = member.role if isinstance(member.role, Follower) else member.become_follower(member.current_term)
        follower.election_deadline = member.draw_election_deadline() + member.allowance_for(request.sender)
        follower.awaits_winner = not follower.leader_id
        reply_to_request(member, request, granted=True)
    else:
        reply_to_request(member, request, granted=False)


def _has_vote_for(member: Member, request: RequestVote) -> bool:
    if member.abstains or member.has_lost_directory:
        return False
    if request.voter_incarnation:
        return request.voter_incarnation == member.incarnation
    if member.awaits_founders and not member.log.last_index:
        return False
    # An empty data directory may mean a first start, or a member that has lost entries that it had acknowledged. The
    # request names no incarnation, so the candidate can't tell these cases apart either. An empty member therefore
    # votes only for a candidate with an empty log, that is, for the cluster's first leader.
    may_have_forgotten = bool(member.incarnation) and not member.log.last_index
    return member.may_vote() and not (may_have_forgotten and request.last.index)


def _respond_to_pre_vote(member: Member, request: RequestVote, may_grant: bool) -> None:
    granted = request.term > member.current_term and may_grant and not _hears_leader(member)
    is_rival = isinstance(member.role, PreCandidate) and _goes_first(member, request)
    # A pre-candidate that receives no replies keeps asking for ever, so each one may delay this member only once.
    may_defer = granted and member.deferred_to.get(request.sender) != request.term
    if may_defer and is_rival:
        # Yield to the other pre-candidate. If both continued, they would split the votes, which costs an election
        # timeout.
        member.role = Follower(member.draw_election_deadline())
        member.deferred_to[request.sender] = request.term
    elif may_defer and isinstance(member.role, Follower) and member.role.leader_seems_stopped:
        # The timeout was shortened because the leader seems to have stopped. It could end before the pre-candidate has
        # stored its own vote and sent RequestVote, so replace it by a full one.
        member.role.election_deadline = member.draw_election_deadline()
        member.deferred_to[request.sender] = request.term
    if request.last < member.log.last and isinstance(member.role, Follower):
        _start_election_early(member, member.role)
    reply_to_request(member, request, granted)


def _goes_first(member: Member, rival: RequestVote) -> bool:
    """Whether this pre-candidate should yield to the other one. Both have to reach the same result, so ranks count only
    if both have one."""
    ranks_ahead = member.rank - rival.rank if member.rank and rival.rank else 0
    return (rival.last, ranks_ahead, rival.sender) > (member.log.last, 0, member.id)


def replace_stopped_leader(member: Member, follower: Follower) -> None:
    """The follower's leader seems to have stopped. Do not wait for the whole election timeout."""
    follower.leader_seems_stopped = True
    _start_election_early(member, follower)


def _start_election_early(member: Member, follower: Follower) -> None:
    """Shorten the wait for the next election.

    This is done if the leader seems to have stopped, or if a pre-candidate lacks entries that this member has. If a
    quorum has these entries, the pre-candidate can't win, but this member can. Other members do the same at about the
    same time. To avoid split votes, each has its own moment within a heartbeat interval. The highest priority comes
    first, and among equals the highest id.

    Only a member that has heard the leader of its term does this. Otherwise the term may be new, and another member may
    have just won it.
    """
    voters = member.configuration.voters
    if follower.leader_id and member.id in voters:
        place = (member.rank or sum(voter >= member.id for voter in voters)) / len(voters)
        timeout = follower.leader_heard_at + _longest_silence(member, follower)
        early = max(member.now, timeout) + place * member.config.heartbeat_interval
        follower.election_deadline = min(follower.election_deadline, early)


def reply_to_request(member: Member, request: RequestVote, granted: bool) -> None:
    refusal = "" if granted else _reason_to_refuse(member, request)
    if not granted and not request.pre_vote:
        member.report("no vote", request.sender, reason=refusal)
    term = request.term if granted else member.current_term  # if granted, the two differ only for a pre-vote
    remaining_ms = member.promises.remaining_ms(member.now, request.released)
    member.send(
        RequestVoteReply(
            member.id, request.sender, term, granted, request.pre_vote, remaining_ms, refusal, call=request.call
        )
    )


def _reason_to_refuse(member: Member, request: RequestVote) -> str:
    if request.term < member.current_term:
        return f"term {request.term} is over"
    if request.pre_vote and request.term == member.current_term:
        return f"term {request.term} has begun already"
    if request.term > member.current_term:
        # A member adopts the later term of a vote request before it responds, unless the request `is_disruptive`.
        if not request.pre_vote or (_has_vote_for(member, request) and request.last >= member.log.last):
            return "the voter leads, or hears the leader"
    elif member.voted_for not in (0, request.sender):
        return f"the voter has voted for {member.voted_for}"
    return "the voter's log is more up-to-date" if request.last < member.log.last else "the member asked may not vote"


def is_disruptive(member: Member, request: RequestVote) -> bool:
    """Whether the request would depose a working leader. A member that was partitioned for a while, or removed, sends
    such requests (Raft paper, end of section 6; dissertation, 4.2.3). A request that follows from a leadership transfer
    is not disruptive (dissertation, 3.10)."""
    is_transfer = request.released == Leadership(member.leader_id, member.current_term)
    return _hears_leader(member) and not is_transfer


def _hears_leader(member: Member) -> bool:
    role = member.role
    if isinstance(role, Leader):
        return not has_lost_quorum(member, role)
    return isinstance(role, Follower) and member.now - role.leader_heard_at < _longest_silence(member, role)


def _longest_silence(member: Member, follower: Follower) -> float:
    """For how long the leader may send nothing before this member takes part in another election.

    If the leader seems to have stopped, this is the time in which a working leader would send two heartbeats. Any
    heartbeat that arrives clears `leader_seems_stopped`, so a working leader is not deposed. Waiting for two heartbeats
    does not delay the new leader, which usually has to wait longer for the old leader's lease to end.

    Unlike `Member.election_timeout`, the result is not lengthened by this member's slow syncs: if all disks were as
    slow, the candidate would already have waited that long.
    """
    config = member.config
    if follower.leader_seems_stopped:
        return min(2 * config.heartbeat_interval, config.election_timeout)
    return member.timeout.seconds


# ---- the winner ------------------------------------------------------------------------------------------------------


def handle_vote_reply(member: Member, reply: RequestVoteReply) -> None:
    role = member.role
    founders.note_reply(member, reply)
    if not member.configuration.allows_incarnation(reply.sender, reply.incarnation):
        if member.responders:
            member.voteless.add(reply.sender)
        return
    if member.responders:
        member.responders.add(reply.sender)
    if not reply.granted:
        return
    if reply.pre_vote:
        if isinstance(role, PreCandidate) and reply.term == member.current_term + 1:
            role.granted_by.add(reply.sender)
            if is_quorum(member.configuration.voters, role.granted_by):
                start_election(member)
    elif isinstance(role, Candidate | Leader):
        role.promised_until.setdefault(reply.sender, member.now + reply.remaining_lease_ms / 1000)
        if isinstance(role, Candidate):
            role.incarnations.setdefault(reply.sender, reply.incarnation)
            count_vote(member, role, reply.sender)
        elif member.now < role.serve_from:
            role.serve_from = min(role.serve_from, _end_of_promises(member, role.promised_until))
            commit_by_quorum(member, role)


def count_vote(member: Member, candidate: Candidate, voter: int) -> None:
    candidate.granted_by.add(voter)
    # The candidate needs its own vote, which counts only once it is durable. Otherwise it could vote again after a
    # crash.
    if member.id in candidate.granted_by and is_quorum(member.configuration.voters, candidate.granted_by):
        _become_leader(member, candidate)


def _become_leader(member: Member, candidate: Candidate) -> None:
    last = member.log.last_index
    log_time_ms = member.log.last_time_ms
    if not last and member.incarnation and len(member.configuration.voters) > 1:
        founders.append_first_entry(member, candidate.incarnations)
    if last and candidate.released is None and len(member.configuration.voters) > 1:
        member.failover_at = member.now
    term_start_index = member.log.last_index + 1
    member.found_leader()
    # Lengthen the timeout if the election was slow: the leader's first round of requests will take as long as
    # collecting the votes did.
    member.timeout.back_off(member.now - candidate.began_at, member.now)
    promised_until = {**candidate.promised_until, member.id: member.promises.until(candidate.released)}
    serve_from = _end_of_promises(member, promised_until)
    member.role = leader = Leader(
        progress={peer: Progress(next_index=last + 1) for peer in member.configuration.members - {member.id}},
        rounds=Rounds(member.id, member.now, member.wall_time),
        heartbeat_due=member.now + member.config.heartbeat_interval,
        term_start_index=term_start_index,
        serve_from=serve_from,
        promised_until=promised_until,
        elected_at=member.now,
        log_time_ms=log_time_ms,
        quorum_first=QuorumFirst(member.config.thrifty_timeout),
        slow_check_since=max(member.now, member.resigned_until if candidate.released else 0.0),
        held_until=member.now + (member.config.transfer_hold if candidate.by_operator else 0.0),
    )
    use_configuration(member, leader)
    # A leader learns which entries are committed by committing one of its own term (section 8).
    settings = member.config.term_settings
    member.log.append([Entry(term_start_index, member.current_term, EntryKind.NO_OP, settings, log_time_ms)])
    voters = ", ".join(map(str, sorted(candidate.granted_by)))
    member.note(f"leads term {member.current_term}, elected by {voters}")
    member.report("leader", votes=sorted(candidate.granted_by))
    if serve_from > member.now:
        wait = serve_from - member.now
        member.note(f"waits {wait:.3f} s for an earlier leader's lease to run out before it commits or serves")


def _end_of_promises(member: Member, promised_until: Mapping[int, float]) -> float:
    """The time at which no earlier leader can hold a lease any more, because the promises of some quorum have ended. A
    voter promises a leader that no other leader will serve until a given time. A lease needs the promises of a quorum,
    and any two quorums share a voter."""
    voters = member.configuration.voters
    ends = sorted(until for voter, until in promised_until.items() if voter in voters)
    return ends[quorum_size(voters) - 1]
