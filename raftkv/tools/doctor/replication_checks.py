"""Reports what fails although the leader's heartbeats arrive (stalls.py and reachability.py in raftkv/core/raft)."""

from collections.abc import Iterator
from typing import Final

from raftkv.tools.doctor.finding_table import WARNING
from raftkv.tools.doctor.report import Finding
from raftkv.tools.doctor.view import ExaminedCluster

_CAUSE: Final = "a likely cause is a wrong MTU"
_ADVICE: Final = (
    "Test whether large packets pass between the members, in both directions (ping -M do -s SIZE HOST, where SIZE is "
    "the interface's MTU minus 28). If not, lower the MTU of their network interfaces. "
    'See "Entries do not arrive" in the manual.'
)


def check_replication(view: ExaminedCluster) -> Iterator[Finding]:
    leader = view.newest
    stalled = sorted(map(int, leader.labelled("raftkv_peer_replication_stalled", "peer")))
    names = " and ".join(f"member {id}" for id in stalled) or "a majority"
    # Followers report a stalled majority too, which matters if the leader does not respond to this program.
    if witnesses := [member for member in view.responding if member.metric("raftkv_replication_stalled")]:
        leader_id = witnesses[0].reply.leader_id
        problem = (
            f"no write can be committed: the entries of the leader, member {leader_id}, do not arrive at {names}, "
            f"although its heartbeats do; {_CAUSE}"
        )
        yield Finding.of("replication_stalled", problem, _ADVICE, [leader_id, *stalled])
        return
    if stalled:
        problem = f"the entries of the leader, {leader.name}, do not arrive at {names}, although its heartbeats do"
        yield Finding.of("replication_stalled", f"{problem}; {_CAUSE}", _ADVICE, stalled, level=WARNING)
    for member in view.responding:
        if member.metric("raftkv_resigned_after_stall") and member.id not in stalled:
            problem = (
                f"{member.name} has stepped down as the leader within the last hour, because its entries did not "
                f"arrive, although its heartbeats did; {_CAUSE}"
            )
            yield Finding.of("replication_stalled", problem, _ADVICE, [member.id], level=WARNING)


def check_new_connections(view: ExaminedCluster) -> Iterator[Finding]:
    """Report a leader to which the members cannot connect. This program probably can't either, so followers tell."""
    for member in view.responding:
        if member.metric("raftkv_leader_unreachable"):
            leader_id = member.reply.leader_id
            # The members' port is the one that is blocked. The address for clients may well work.
            addresses = [each.member_address or each.address for each in member.reply.members if each.id == leader_id]
            where = "".join(f" at {address}" for address in addresses)
            problem = (
                f"the members cannot open new connections to the leader, member {leader_id}{where}, although its "
                "heartbeats arrive, and no other member can take over"
            )
            advice = (
                "Check the firewalls, and whether the members' host names resolve on all their machines. Start the "
                'members that are down. See "Nobody can connect to the leader" in the manual.'
            )
            yield Finding.of("leader_unreachable", problem, advice, [leader_id])
            return
