"""Notices that nobody can connect to a leader whose own connections work, and lets another member lead.

The usual causes are a new firewall rule and a deleted DNS record. The followers still get heartbeats, so they see no
reason for an election, but no client can connect, and no follower can relay. The paper does not have this rule.

Established connections survive both faults, so they prove nothing. Each voter therefore opens a new connection to its
leader every few seconds. While that fails, it tries the other voters too, and its replies report the results.

The leader hands over only to a voter that a quorum without the leader can connect to. So a fault that affects all
members, such as an outage of DNS, changes no leader. The leader then stays, and reports the problem.
"""

from typing import Final

from raftkv.core.raft.member import Follower, Leader, Member
from raftkv.core.raft.messages import Stall
from raftkv.core.raft.stalls import WarningNote, note_change, resignation, stall_timeout
from raftkv.core.raft.tracker.new_connections import NewConnections
from raftkv.core.raft.tracker.quorum import is_quorum
from raftkv.core.raft.transfer import begin_transfer, priority_of, voters_with_entry

_MAX_DOUBLINGS: Final = 5
"""Writes wait during a transfer, so each one that fails doubles the time until the next."""

# ---- the follower ----------------------------------------------------------------------------------------------------


def begin_attempt(member: Member, follower: Follower) -> list[int]:
    """Return the members to which this one should open a new connection now."""
    connections = follower.new_connections
    if not member.has_vote or member.now < connections.due_at(follower.follows_since, stall_timeout(member)):
        return []
    had_failed = connections.have_failed
    connections.begin_attempt(member.now)
    if connections.have_failed and not had_failed:
        member.note(
            WarningNote(
                f"cannot open new connections to the leader, node {follower.leader_id}, although its heartbeats "
                "arrive; check the firewalls, and whether its host name resolves"
            )
        )
    others = member.configuration.voters - {member.id, follower.leader_id} if connections.attempts > 1 else ()
    return [follower.leader_id, *sorted(others)]


def record_response(member: Member, follower: Follower, peer: int, could_be_elected: bool) -> None:
    connections = follower.new_connections
    if peer == follower.leader_id:
        if connections.have_failed:
            member.note(f"can open new connections to the leader, node {peer}, again")
        follower.new_connections = NewConnections(connections.began_at)
    elif could_be_elected:
        connections.responders.add(peer)


# ---- the leader ------------------------------------------------------------------------------------------------------


def review_reachability(member: Member, leader: Leader) -> None:
    """Hand over, or report the problem, if the voters cannot connect to this leader. Call this once in each configured
    election timeout, after `review_stalls`, which may have made the leader step down."""
    if member.role is not leader or leader.transfer is not None:
        return
    voters = member.configuration.voters
    since = member.now - stall_timeout(member)
    present = {peer for peer in voters & leader.progress.keys() if leader.rounds.has_responded_since(peer, since)}
    failing = {peer for peer in present if leader.progress[peer].cannot_connect}
    is_majority = is_quorum(voters, failing)
    if is_majority and member.is_serving and (successor := _choose_successor(member, leader)):
        if member.now >= leader.next_handover_at:
            _hand_over(member, leader, successor)
            return
    else:
        leader.resignation = None
    # If some voters are down, the rest may be too few for a majority, and the cause is still worth reporting.
    is_unreachable = is_majority or (bool(failing) and failing == present)
    if is_unreachable != leader.is_unreachable:
        leader.is_unreachable = is_unreachable
        note_change(member, Stall.UNREACHABLE, has_begun=is_unreachable)


def _choose_successor(member: Member, leader: Leader) -> int:
    """Return an up-to-date voter that has working connections with a quorum without this leader; 0 if there is none."""
    responding = voters_with_entry(member, leader, 0)

    def has_quorum(candidate: int) -> bool:
        supporters = {peer for peer, progress in responding.items() if candidate in progress.reached}
        return is_quorum(member.configuration.voters, supporters | {candidate})

    up_to_date = voters_with_entry(member, leader, leader.reviewed_index)
    candidates = [peer for peer, progress in up_to_date.items() if not progress.backlog and has_quorum(peer)]
    return min(candidates, key=lambda peer: (up_to_date[peer].has_resigned, -priority_of(leader, peer)), default=0)


def _hand_over(member: Member, leader: Leader, successor: int) -> None:
    member.note(
        WarningNote(
            "gives up the leadership, because a majority cannot open new connections to it, although its heartbeats "
            "arrive; check this machine's firewall, and whether its host name resolves"
        )
    )
    begin_transfer(member, leader, successor)
    leader.resignation = resignation(member, Stall.UNREACHABLE, stalls=0)
    leader.next_handover_at = member.now + stall_timeout(member) * 2 ** min(leader.handovers, _MAX_DOUBLINGS)
    leader.handovers += 1


# ---- every role ------------------------------------------------------------------------------------------------------


def is_leader_unreachable(member: Member) -> bool:
    """Whether the leader reports that the voters cannot connect to it, and stays. Safe from any thread."""
    role = member.role  # read once
    if isinstance(role, Leader):
        return role.is_unreachable
    return isinstance(role, Follower) and role.stall is Stall.UNREACHABLE
