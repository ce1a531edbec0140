"""What has to hold after each move. A violation's text begins with the number of its check:

1. No cluster begins to serve beside one of the same origin that it reaches, and two that have begun apart report each
   other when they meet. No cluster is founded beside a reachable member that has data (`Site.on_founding`). By default,
   `raftkv-node` also founds none while a founder that is down or unreachable has data.
2. No move that the cluster accepts takes away a majority that was healthy.
3. The manual's procedure leads back to one serving cluster, and the logs advise its steps.
4. Nothing deletes or hides the only copy of a write, and no restore is silently undone.
5. An intact majority serves, and enough empty founders form a cluster (liveness.py).
"""

from itertools import permutations

from raftkv.common.protocol.cluster_ids import origin_of
from raftkv.core.raft.types import EntryKind, Proposal, is_another_incarnation
from raftkv.core.replica.inputs import Applied, Write
from raftkv.server.peers.bootstrap.types import REMOVED
from tests.harness.explorer import liveness, moves
from tests.harness.explorer.process import Process
from tests.harness.explorer.site import Machine, Site
from tests.harness.simulation.world import Violation
from tests.support.raft_member import Response

_NEW_DIRECTORY = ("directory aside", "move the folder", "empty directory", "new directory", "wo clusters", REMOVED)
"""Words of the messages that tell the operator to set a directory aside, or lead to that step of the manual."""


def step(site: Site, move: str) -> None:
    """Make the move, and apply all checks but 3. Raises Violation."""
    verb, served, copies = move.split()[0], bool(site.leaders), _kept(site)
    is_blind = _leader_removes_itself_between_cut_links(site, move)
    established = {each for each in site.running if each.has_known_leader}
    met = {rival for each in site.machines if each.directory for rival in each.directory.storage.identity.rivals}
    before = {each.machine.cluster: each for each in site.leaders}
    moves.make(site, move)
    if (served and verb in moves.ASKS_THE_CLUSTER) or verb == "found-and-crash":
        _await_election(site)
    stuck = _await_service(site)
    writers = _acknowledging(site)
    for one, other in permutations(writers, 2):
        if origin_of(one.machine.cluster) == origin_of(other.machine.cluster) and _reaches(site, one, other):
            if not one.cluster.errors:
                raise Violation(f"1: {one.machine.name} does not report the cluster of {other.machine.name}")
            if not (other.machine.cluster in met or _may_serve_beside(site, one, other, before, established)):
                raise Violation(f"1: both {one.machine.name} and {other.machine.name} acknowledge writes")
    liveness.note_meetings(site)
    if served and not writers and verb in moves.ASKS_THE_CLUSTER and not is_blind:
        raise Violation("2: the cluster has accepted the move, and serves no more")
    if verb == "found-and-crash" and not writers:
        raise Violation("5: a founder that has run from the start has no vote after the first write")
    if stuck:
        raise Violation(f"5: {' and '.join(each.machine.name for each in stuck)} elect no leader")
    liveness.check_founding(site)
    if verb != "wipe" and (lost := (copies & site.acknowledged.keys()) - _kept(site)):
        raise Violation(f"4: no directory has the write {min(lost).decode()} any more")
    for machine in site.machines:
        if machine.directory and machine.directory.discards and machine.directory.discards & machine.directory.writes():
            raise Violation(f"4: the restore of {machine.name} is undone")
    for leader in writers:
        directory = leader.machine.directory
        own = {key for key, cluster in site.acknowledged.items() if cluster == directory.cluster}
        if directory.cluster not in site.restored_ids and (hidden := own - directory.writes()):
            raise Violation(f"4: {leader.machine.name} serves without its cluster's write {min(hidden).decode()}")


def _await_service(site: Site) -> list[Process]:
    """Returns a majority that stays without a leader, if there is one."""
    until = site.now + 10 * max((each.raft.election_timeout for each in site.running), default=0.0)
    while (majority := liveness.leaderless_majority(site)) and site.now <= until:
        site.settle()
    return majority


def _may_serve_beside(
    site: Site, one: Process, other: Process, before: dict[bytes, Process], established: set[Process]
) -> bool:
    """The exceptions from check 1, for two leaders. Before the move, `before` were the clusters' leaders, and the
    `established` members had known one."""
    ours, theirs = one.machine.cluster, other.machine.cluster
    if ours in before or not established.isdisjoint(_members(site, one)):
        return True
    if ours in site.began_at and [*site.acknowledged.values()].count(ours) == 1:
        is_copy = theirs not in site.began_at and one.machine.address not in _voters(other)
        # During an election, a cluster shows that it runs only by the responses of a majority.
        knows_all = {*_voters(other)} <= {*_voters(one), *one.peers.membership.former_peers}
        return is_copy or not (knows_all or other in before.values())
    voter = moves.id_at(one, other.machine)
    has_run_there = ours not in site.began_at or is_another_incarnation(
        one.raft.configuration.incarnation_of(voter), b""
    )
    is_earlier = site.began_at.get(ours, 0.0) < site.began_at.get(theirs, 0.0)
    return not (is_earlier and has_run_there)


def _await_election(site: Site) -> None:
    """After failed elections, the timeouts may be longer than the silence that ends `Site.settle`."""
    until = site.now + 2 * max((each.raft.election_timeout for each in site.running), default=0.0)
    while not site.leaders and site.now < until:
        site.settle()


def _leader_removes_itself_between_cut_links(site: Site, move: str) -> bool:
    """A leader knows only its own links. The manual says to transfer the leadership first, as `leave` does."""
    if not site.leaders or move != f"remove {site.leaders[0].machine.name}":
        return False
    followers = {each.machine.name for each in _members(site, site.leaders[0])} - {site.leaders[0].machine.name}
    return any(link <= followers for link in site.cut)


def _kept(site: Site) -> set[bytes]:
    return site.aside.union(*(machine.directory.writes() for machine in site.machines if machine.directory))


def _acknowledging(site: Site) -> list[Process]:
    found = []
    for leader in site.leaders:
        key, response = b"k%d-%s" % (len(site.acknowledged), leader.machine.name.encode()), Response()
        site.post(leader, Write(Proposal(EntryKind.TEXT, b"SET %s v" % key), response))
        site.deliver()
        if isinstance(response.outcome, Applied):
            site.acknowledged[key] = leader.machine.cluster
            found.append(leader)
    return found


def _members(site: Site, leader: Process) -> list[Process]:
    """Those that follow this leader."""
    return [each for each in site.running if each.machine.cluster and _follows(each, leader)]


def _follows(member: Process, leader: Process) -> bool:
    named = leader.raft.configuration.incarnation_of(member.raft.id) == member.raft.incarnation
    return member is leader or (named and member.raft.leader_id == leader.raft.id)


def _voters(member: Process) -> list[str]:
    return [member.peers.membership.address_of(id) for id in member.raft.configuration.voters]


def _reaches(site: Site, one: Process, other: Process) -> bool:
    """Whether the leaders are connected, and one cluster has the other's leader at a voter's address. Otherwise it
    is like a copy that was made elsewhere. So is a restore of several members on machines that the other has removed.
    """
    membership = one.peers.membership
    if membership.is_restored and not any(each.machine.address in _voters(other) for each in _members(site, one)):
        return False
    is_known = other.machine.address in (*_voters(one), *membership.former_peers)
    is_connected = all(
        site.reach(a.machine, b.machine.address) for a in _members(site, one) for b in _members(site, other)
    )
    return is_known and is_connected


# ---- check 3 ---------------------------------------------------------------------------------------------------------


def recover(site: Site) -> None:
    """Follow docs/operating/troubleshooting.md until all founders are members of one cluster. Raises Violation."""
    machines = site.machines[: len(site.founders)]
    for machine in site.machines:
        machine.has_force_flag = False
        if machine.directory and origin_of(machine.directory.storage.identity.cluster_id) in site.strangers:
            site.move_aside(machine)
    site.cut.clear()
    if not any(machine.cluster for machine in site.machines):
        _begin_anew(site, machines)
    elif not site.leaders:
        _start(site, [machine for machine in site.machines if machine.directory])
    site.settle()
    if not site.leaders:
        _force(site)
    for _ in range(4):
        leader = _keep_one(site)
        strays = [machine for machine in machines if not (machine.process and _is_in(machine.process, leader))]
        if not strays:
            return
        for machine in strays:
            _bring_in(site, machine, leader)
    raise Violation(f"3: {strays[0].name} does not become a member; its log: {sorted(strays[0].log)}")


def _is_in(member: Process, leader: Process) -> bool:
    is_up_to_date = member.raft.log.last_index == leader.raft.log.last_index and not member.raft.is_removed
    return (
        member.machine.cluster == leader.machine.cluster and member.raft.leader_id == leader.raft.id and is_up_to_date
    )


def _start(site: Site, machines: list[Machine]) -> None:
    if names := [machine.name for machine in machines if not machine.process]:
        moves.make(site, f"start {' '.join(names)}")


def _begin_anew(site: Site, founders: list[Machine]) -> None:
    """Without any data, the founders form a cluster, unless they are told to join one or wait for a later member."""
    identities = [machine.directory and machine.directory.storage.identity for machine in founders]
    are_founders = all(each and each.members == site.founders and not each.later_members for each in identities)
    if not (are_founders and site.is_etcd) or any(machine.old_directory for machine in founders):
        for machine in site.machines:
            site.move_aside(machine)
        for machine in founders:
            machine.is_existing = False
    _start(site, founders)
    site.settle()
    if not site.leaders:
        raise Violation("3: no member has data, and yet the founders form no cluster")


def _force(site: Site) -> None:
    for machine in site.machines:
        machine.process = None
    holders = [machine for machine in site.machines if machine.cluster]
    best = max(holders, key=lambda machine: (not machine.directory.superseded, len(machine.directory.writes())))
    if best.directory.superseded:
        best.directory.superseded = ""
    moves.make(site, f"force {best.name}")
    if not site.leaders and "ignores --force-new-cluster" in best.log:
        best.directory.had_flag = False  # as the log says
        moves.make(site, f"force {best.name}")
    best.has_force_flag = False
    if not site.leaders:
        raise Violation(f"3: {best.name} does not serve after force-new-cluster; its log: {sorted(best.log)}")


def _keep_one(site: Site) -> Process:
    """ "Two clusters" in the manual. A member that has just started may also have stopped the only one."""
    if not site.leaders:
        _force(site)
    leader, *rivals = site.leaders
    for member in [member for rival in rivals for member in _members(site, rival)]:
        site.move_aside(member.machine)
    return leader


def _bring_in(site: Site, machine: Machine, leader: Process) -> None:
    if machine.process:
        machine.log |= {*machine.process.cluster.errors, *machine.process.cluster.warnings}
    elif not machine.log:
        moves.make(site, f"start {machine.name}")
        return
    if machine.cluster and any(words in line for line in machine.log for words in _NEW_DIRECTORY):
        site.move_aside(machine)
    if site.leaders == [leader] and not moves.id_at(leader, machine):
        moves.make(site, f"add {machine.name}")
        machine.listed = tuple(sorted({*machine.listed, *leader.raft.configuration.addresses.values()}))
    is_refusing = machine.process and machine.process.is_empty and not machine.process.accepts_host(leader.machine)
    if not machine.process or is_refusing or any("this node with that id, --join" in line for line in machine.log):
        machine.listed = tuple(sorted({*machine.listed, leader.machine.address}))
        machine.is_existing |= len(machine.listed) > len(site.founders)
        moves.make(site, f"start {machine.name}")
