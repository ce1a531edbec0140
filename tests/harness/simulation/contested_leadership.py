"""Scenarios in which a new leader is elected while the old one still believes that it leads.

Leases, promises and heartbeat rounds exist for this case, and random faults hardly ever cause it: a leader that loses
its majority steps down, a follower that hears a leader votes for no candidate, and a member that lacks an entry gets no
votes. So each scenario has several steps, and no other fault begins meanwhile. Which members take part and how long
each step takes is random.
"""

from collections.abc import Callable

from raftkv.core.raft.messages import AppendEntries
from tests.harness.simulation.fault_context import FaultContext
from tests.harness.simulation.member import Member
from tests.harness.simulation.network import Link
from tests.harness.simulation.plan import Fault

_OFTEN = 0.01
"""Time between two checks for a condition that does not last, in units of the plan's step."""

_SETTLED = 1.5
"""So many steps after a write, all members have it unless something is wrong."""

_ASKED_AGAIN = 60
"""How many old requests of a link may be replayed at once."""


def contest_leadership(context: FaultContext) -> None:
    """Begin one of the scenarios."""
    leader = context.leader()
    if leader is None or len(context.members) == 1:
        return
    context.quiet_until = context.world.now + 7 * context.step
    coup = context.rng.choice(_SCENARIOS)
    if _has_promises_of_other_lengths(context, leader) and context.rng.random() < 0.4:
        coup = _replace_the_successor_too
    elif _outlasts_an_election(leader) and context.rng.random() < 0.4:
        coup = context.rng.choice([_one_voter_has_promised, _rejection_renews_lease])
    coup(context, leader)


def _has_promises_of_other_lengths(context: FaultContext, leader: Member) -> bool:
    """Whether voters may promise a successor much less than they promise this leader, while a majority exists without
    the two."""
    length = leader.config.lease_duration
    return len(context.members) > 3 and any(m.config.lease_duration < length / 2 for m in context.members.values())


def _outlasts_an_election(leader: Member) -> bool:
    """Whether its lease may outlast the election of a successor that waits for all promises but the last."""
    return leader.config.lease_duration >= 3 * leader.config.election_timeout


def _pause_leader(context: FaultContext, leader: Member) -> None:
    """Stop the leader's process: it can't step down, but its clock goes on. The others may be restarted, which must not
    make them forget their promises."""
    context.say(Fault.CONTESTED_LEADERSHIP, f"pauses {leader.name}, the leader")
    _stop(context, leader, 1.5 + 4.5 * context.rng.random())
    _restart_others(context, leader)


def _pause_leader_and_cut_it_off(context: FaultContext, leader: Member) -> None:
    """Pause the leader after it has got replies to its last requests, and let no member tell it what has happened
    since. When it resumes, clients ask it for reads."""
    context.say(Fault.CONTESTED_LEADERSHIP, f"pauses {leader.name}, the leader, and cuts it off")
    sleep = 2 + 3 * context.rng.random()
    _stop(context, leader, sleep)
    for other in context.network.members:
        context.in_steps(0.1 + 0.3 * context.rng.random(), context.network.cut, other, leader.name)
    context.in_steps(sleep - 0.4, _clients_come_back, context, leader)
    context.in_steps(sleep + 1 + context.rng.random(), context.heal)


def _clients_come_back(context: FaultContext, leader: Member) -> None:
    for client in context.clients:
        if context.rng.random() < 0.5:
            client.talk_to(leader.name)


def _replace_the_successor_too(context: FaultContext, leader: Member) -> None:
    """Pause the leader, and end the term of its successor soon as well. The first leader has no promise from the third,
    and the voters have to remember their promises to both."""
    context.say(Fault.CONTESTED_LEADERSHIP, f"pauses {leader.name}, and its successor soon after")
    _stop(context, leader, 4 + 4 * context.rng.random())
    reign = 0.1 + 0.7 * context.rng.random()
    context.as_soon_as(
        lambda: _successor(context, leader) is not None,
        context.in_steps,
        reign,
        _end_term_of_successor,
        context,
        leader,
        within=5.0,
    )
    context.in_steps(8, context.heal)
    context.quiet_until = context.world.now + 8 * context.step


def _end_term_of_successor(context: FaultContext, former: Member) -> None:
    leader = _successor(context, former)
    if leader is None:
        return
    context.world.tell("faults", f"ends the term of {leader.name}, the successor of {former.name}")
    if context.rng.random() < 0.5:
        leader.crash(power_lost=False)
    else:
        _separate(context, leader)


def _prepare_a_rival(context: FaultContext, leader: Member) -> None:
    """Let a rival hear nothing of the leader while clients write nothing, so that its log stays up to date. Then cut
    the leader off and restart the members that heard it: they know no leader, and vote for the rival."""
    rival = _somebody_else(context, leader)
    context.say(Fault.CONTESTED_LEADERSHIP, f"prepares {rival.name} to win an election against {leader.name}")
    ready_in = 2.5 + 1.5 * context.rng.random()
    for client in context.clients:
        client.be_quiet(ready_in * context.step)
    context.in_steps(0.7, context.network.cut, leader.name, rival.name)
    context.in_steps(ready_in, _let_the_rival_win, context, leader, rival)


def _let_the_rival_win(context: FaultContext, leader: Member, rival: Member) -> None:
    context.world.tell("faults", f"cuts {leader.name} off; {rival.name} can win")
    context.cut_off(leader, 0.9)
    _restart_others(context, leader, rival)
    context.in_steps(1 + 3 * context.rng.random(), context.heal)


def _minority_misses_heartbeats(context: FaultContext, leader: Member) -> None:
    """Cut a minority off from the leader for so long that its promises end. Then pause the leader and all other members
    but one: of the voters that are left, it alone knows of the old leader's lease."""
    deaf, one, rest = _deaf_and_others(context, leader)
    context.say(Fault.CONTESTED_LEADERSHIP, f"cuts {_names(deaf)} off from {leader.name}, which {one.name} still hears")
    for member in deaf:
        context.network.cut(leader.name, member.name)
    begins = context.rng.choice([1.0, 3.0]) + 2 * context.rng.random()
    for member in (leader, *rest):
        context.in_steps(begins, _stop, context, member, 2 + 3 * context.rng.random())
    context.in_steps(begins + 4, context.heal)
    context.quiet_until = context.world.now + (begins + 5) * context.step


def _one_voter_has_promised(context: FaultContext, leader: Member) -> None:
    """Cut a minority off until its promises end, while clients write nothing, so that its logs stay up to date. Then
    pause the leader and others: of the voters that are left, one alone has made a promise, and its vote arrives before
    the others'."""
    deaf, one, rest = _deaf_and_others(context, leader)
    context.say(
        Fault.CONTESTED_LEADERSHIP,
        f"lets promises to {leader.name} end, those of {_names(deaf)}, but not of {one.name}",
    )
    begins = _SETTLED + _until_forgotten(context, leader)
    for client in context.clients:
        client.be_quiet(begins * context.step)
    for member in deaf:
        context.in_steps(_SETTLED, context.network.cut, leader.name, member.name)
    lasts = 4 + 2 * context.rng.random()
    for member in (leader, *rest):
        context.in_steps(begins, _stop, context, member, lasts)
    links = [context.network.links[a.name, b.name] for a in deaf for b in deaf if a is not b]
    context.in_steps(begins, _delay_votes, context, links, lasts)
    context.in_steps(begins + lasts, context.heal)
    context.quiet_until = context.world.now + (begins + lasts + 1) * context.step


def _delay_votes(context: FaultContext, links: list[Link], within: float) -> None:
    """When a real election begins, delay the messages on these links."""

    def delay() -> None:
        for link in links:
            context.network.clog(link)
            context.in_steps(0.3, context.network.unclog, link)

    names = {link.source for link in links}
    running = [member for member in context.members.values() if member.name in names and member.replica is not None]
    context.as_soon_as(
        lambda: any(member.replica and member.replica.status().role == "candidate" for member in running),
        delay,
        within=within,
        every=_OFTEN,
    )


def _rejection_renews_lease(context: FaultContext, leader: Member) -> None:
    """Keep the leader from one voter until its promises end. Then cut off a minority as well, and let a single request
    through to that voter. It has to reject the request, since it lacks the entries before it. The leader's lease now
    rests on that rejection; then pause the leader and others."""
    deaf, one, rest = _deaf_and_others(context, leader)
    context.say(
        Fault.CONTESTED_LEADERSHIP, f"lets {one.name} get a single request of {leader.name}, which it has to reject"
    )
    link = context.network.links[leader.name, one.name]
    begins = _SETTLED + _until_forgotten(context, leader)
    for client in context.clients:
        client.talk_to(leader.name)
        client.be_quiet(begins * context.step)  # what is sent in vain now, ahead of any response, would be sent again
    context.in_steps(_SETTLED, context.network.clog, link)
    for member in deaf:
        context.in_steps(begins, context.network.cut, leader.name, member.name)
    # The leader can't wait longer for a reply before it steps down.
    context.in_steps(begins + 0.4, _let_the_last_one_through, context, leader, link, one, rest)
    context.in_steps(begins + 7, context.network.unclog, link)
    context.in_steps(begins + 7, context.heal)
    context.quiet_until = context.world.now + (begins + 8) * context.step


def _let_the_last_one_through(
    context: FaultContext, leader: Member, link: Link, one: Member, rest: list[Member]
) -> None:
    def with_a_gap() -> list[AppendEntries]:
        last = one.replica.status().last_log_index if one.replica is not None else 0
        return [p for p in link.held if isinstance(p, AppendEntries) and p.prev.index > last]

    def inject() -> None:
        link.held = with_a_gap()[-1:]
        context.network.unclog(link)
        context.network.clog(link)
        for member in (leader, *rest):
            context.in_steps(0.3, _stop, context, member, 6.0)

    context.as_soon_as(lambda: bool(with_a_gap()), inject, within=0.3, every=_OFTEN)


def _deaf_and_others(context: FaultContext, leader: Member) -> tuple[list[Member], Member, list[Member]]:
    """A minority, one member, and the rest without the leader. The minority and the one are a majority."""
    others = [member for member in context.members.values() if member is not leader]
    context.rng.shuffle(others)
    minority = len(others) // 2
    return others[:minority], others[minority], others[minority + 1 :]


def _until_forgotten(context: FaultContext, leader: Member) -> float:
    """After how many steps without a request a promise to the leader has ended, on any clock."""
    return 1.3 * leader.config.lease_duration / context.step + 0.3 + context.rng.random()


def _names(members: list[Member]) -> str:
    return ", ".join(member.name for member in members)


def _delay_old_replies(context: FaultContext, leader: Member) -> None:
    """Let no request of the leader arrive, and delay the replies to its earlier ones; or replay its requests of an
    earlier term. The replies prove that the followers heard it then, and not that they hear it now."""
    context.say(Fault.CONTESTED_LEADERSHIP, f"cuts {leader.name} off, and delays the replies to it")
    term = _term(leader)
    links = [
        context.network.links[other.name, leader.name] for other in context.members.values() if other is not leader
    ]
    for link in links:
        context.network.cut(link.target, link.source)
        context.network.clog(link)
    _clients_look_elsewhere(context, leader)
    late = 0.4 + 0.55 * context.rng.random()
    context.in_steps(late, _ask_again, context, leader, term)
    for link in links:
        context.in_steps(late, context.network.unclog, link)
        context.in_steps(late + 0.1 + 0.2 * context.rng.random(), context.network.cut, link.source, link.target)
    context.in_steps(late + 2 + 2 * context.rng.random(), context.heal)


def _ask_again(context: FaultContext, leader: Member, term: int) -> None:
    """Replay requests of the leader's earlier terms."""
    for link in context.network.links.values():
        if link.source == leader.name and link.between_members:
            requests = [p for p in link.past if isinstance(p, AppendEntries) and p.term < term]
            again = context.network.replay_all(link, requests[-_ASKED_AGAIN:])
            if again:
                context.say(Fault.REPLAY, f"replays {again} requests of earlier terms of {link.source}>{link.target}")


def _reelect_leader(context: FaultContext, leader: Member) -> None:
    """Make the leader lose an election and win the next. The rounds of its new term are counted from the start, like
    those of the earlier term, whose messages are still on their way."""
    context.say(Fault.CONTESTED_LEADERSHIP, f"makes {leader.name} lose an election and win the next")
    term, names = _term(leader), context.network.members
    for source in names:
        for target in names:
            context.network.cut(source, target)
    context.in_steps(1.2, _only_one_can_win, context, leader)
    context.as_soon_as(lambda: _leads_since(leader, term), _after_reelection, context, leader, within=6.0)
    context.in_steps(7, context.heal)
    context.quiet_until = context.world.now + 8 * context.step


def _only_one_can_win(context: FaultContext, leader: Member) -> None:
    """Let only the former leader talk to the others."""
    for name in context.network.members:
        if name != leader.name:
            context.network.heal_link(name, leader.name)
            context.network.heal_link(leader.name, name)


def _after_reelection(context: FaultContext, leader: Member) -> None:
    context.world.tell("faults", f"{leader.name} leads again")
    context.heal()
    context.in_steps(1.5 * context.rng.random(), _delay_old_replies, context, leader)


def _leader_writes_alone(context: FaultContext, leader: Member) -> None:
    """Cut the leader off together with its clients, so that its log grows. The others elect a leader that commits fewer
    entries and is cut off in turn. The first one's log is the longest, and must not win."""
    context.say(Fault.CONTESTED_LEADERSHIP, f"cuts {leader.name} off with its clients")
    for client in context.clients:
        client.talk_to(leader.name)
    _separate(context, leader)
    reign = 0.1 + 0.5 * context.rng.random()
    context.as_soon_as(
        lambda: _successor(context, leader) is not None,
        context.in_steps,
        reign,
        _back_with_it,
        context,
        leader,
        within=5.0,
    )
    context.in_steps(6, context.heal)


def _figure_8(context: FaultContext, leader: Member) -> None:
    """The paper's figure 8. The first leader's entries are only on its own disk, and a second leader's only on its own.
    The first leads again and replicates its entries; then the second, whose last entry has a later term, comes back."""
    context.say(Fault.CONTESTED_LEADERSHIP, f"figure 8, begun by {leader.name}")
    for client in context.clients:
        client.talk_to(leader.name)
    _separate(context, leader)
    context.as_soon_as(
        lambda: _candidate(context, leader) is not None, _second_leader, context, leader, within=4.0, every=_OFTEN
    )
    context.in_steps(9, context.heal)
    context.quiet_until = context.world.now + 9 * context.step


def _second_leader(context: FaultContext, first: Member) -> None:
    """Let a candidate win the election, and cut it off."""
    second = _candidate(context, first)
    if second is None:
        return
    for other in context.network.members:
        context.network.cut(second.name, other)
    context.in_steps(0.3, _the_first_again, context, first, second)


def _the_first_again(context: FaultContext, first: Member, second: Member) -> None:
    term = max(map(_term, context.members.values()))
    context.world.tell("faults", f"reconnects {first.name}, and cuts off {second.name}")
    context.heal()
    _separate(context, second)
    context.as_soon_as(
        lambda: _leads_since(first, term), _the_second_again, context, first, second, within=4.0, every=_OFTEN
    )


def _the_second_again(context: FaultContext, first: Member, second: Member) -> None:
    delay = context.rng.choice([0.05, 0.2, 0.5]) * context.rng.random()
    context.in_steps(delay, _separate, context, first)
    for other in context.network.members:
        context.in_steps(delay, context.network.heal_link, other, second.name)
        context.in_steps(delay, context.network.heal_link, second.name, other)
    for other in (first.name, second.name):
        context.in_steps(delay, context.network.cut, other, (second if other == first.name else first).name)


def _back_with_it(context: FaultContext, former: Member) -> None:
    """Reconnect the former leader, and cut off the present one."""
    leader = _successor(context, former)
    context.heal()
    if leader is not None:
        context.world.tell("faults", f"reconnects {former.name}, and cuts off {leader.name}")
        _separate(context, leader)


_SCENARIOS: list[Callable[[FaultContext, Member], None]] = [
    _pause_leader,
    _pause_leader,
    _replace_the_successor_too,
    _prepare_a_rival,
    _minority_misses_heartbeats,
    _minority_misses_heartbeats,
    _one_voter_has_promised,
    _rejection_renews_lease,
    _delay_old_replies,
    _reelect_leader,
    _leader_writes_alone,
    _pause_leader_and_cut_it_off,
    _figure_8,
]
"""Two of them are listed twice, since they find a bug only if the right one of several voters wins."""


def _somebody_else(context: FaultContext, leader: Member) -> Member:
    return context.rng.choice([member for member in context.members.values() if member is not leader])


def _term(member: Member) -> int:
    return member.replica.raft.current_term if member.replica is not None else 0


def _candidate(context: FaultContext, former: Member) -> Member | None:
    """A member other than the former leader that is a candidate."""
    for member in context.members.values():
        if member is not former and member.replica is not None and member.replica.status().role == "candidate":
            return member
    return None


def _leads_since(member: Member, term: int) -> bool:
    """Whether it leads a later term than this one."""
    return member.replica is not None and member.replica.status().role == "leader" and _term(member) > term


def _successor(context: FaultContext, former: Member) -> Member | None:
    """The leader, if it is not the former one."""
    leader = context.leader()
    return leader if leader is not former else None


def _separate(context: FaultContext, member: Member) -> None:
    """Let nothing pass between the member and the others."""
    for other in context.network.members:
        context.network.cut(member.name, other)
        context.network.cut(other, member.name)


def _stop(context: FaultContext, member: Member, steps: float) -> None:
    member.pause()
    context.in_steps(steps, member.resume)
    _clients_look_elsewhere(context, member)


def _restart_others(context: FaultContext, leader: Member, rival: Member | None = None) -> None:
    share = context.rng.choice([0.0, 0.5, 1.0, 1.0])
    context.restart_soon = True
    for member in context.members.values():
        if member not in (leader, rival) and context.rng.random() < share:
            member.crash(power_lost=context.rng.random() < 0.3)
    context.restart_soon = False
    _clients_look_elsewhere(context, leader)


def _clients_look_elsewhere(context: FaultContext, leader: Member) -> None:
    """Some of the clients try other members from now on; the rest stay with the leader that they know."""
    for client in context.clients:
        if context.rng.random() < 0.5:
            client.talk_to(_somebody_else(context, leader).name)
