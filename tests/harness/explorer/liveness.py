"""Check 5: a majority with intact directories serves, whatever runs on the other machines, and whatever stays broken.

So such members start, keep running and elect a leader. The exceptions are those in docs/operating/troubleshooting.md:

* A directory is intact only once it has its vote. A founder that has run from the start has it at the first write.
* A forced or restored member does not begin while a cluster of the same origin runs.
* A member that has known no leader since its start gives way to a later cluster that serves, unless the two have
  served side by side. An ancestor is never the later one.
* A member does not start if it was removed, or if another cluster has added a member at its address and waits for it.
  It stores the latter.
"""

from itertools import combinations
from typing import TYPE_CHECKING

from raftkv.common.protocol.cluster_ids import share_origin
from raftkv.core.raft.tracker.quorum import quorum_size
from raftkv.server.peers.bootstrap.types import CannotJoin, Superseded
from tests.harness.simulation.world import Violation

if TYPE_CHECKING:
    from tests.harness.explorer.process import Process
    from tests.harness.explorer.site import Machine, Site


def check_giving_way(site: Site, member: Process) -> None:
    machine, directory = member.machine, member.machine.directory
    if member.has_known_leader:
        raise Violation(f"5: {machine.name} has had a leader, and stops because of another cluster")
    others = [each for each in site.running if share_origin(each.peers.membership.cluster_id, machine.cluster)]
    if others and machine.cluster in site.began_at and directory.storage.last_index() < directory.storage.first_index():
        return
    began_at = site.began_at.get(machine.cluster, 0.0)
    later = {
        each.machine.cluster for each in others if each.raft.leader_id and each.machine.directory.made_at > began_at
    }
    if not later - directory.met - site.ancestors.get(machine.cluster, set()):
        raise Violation(f"5: {machine.name} gives way, although no cluster serves in the place of its own")


def check_refusal(site: Site, machine: Machine, error: Exception) -> None:
    if not (machine.cluster and isinstance(error, CannotJoin | Superseded)):
        return
    for leader in site.leaders:
        configuration = leader.raft.configuration
        is_removed = (
            leader.machine.cluster == machine.cluster
            and machine.directory.storage.identity.member_id not in configuration.members
        )
        is_awaited = any(configuration.addresses[id] == machine.address for id in configuration.learners)
        if leader.machine.cluster != machine.cluster:
            is_ancestor = leader.machine.cluster in site.ancestors.get(machine.cluster, ())
            is_awaited = (is_awaited or machine.has_force_flag) and isinstance(error, Superseded) and not is_ancestor
        if is_removed or is_awaited:
            return
    raise Violation(f"5: {machine.name} has its data, and does not start: {error}")


def check_founding(site: Site) -> None:
    """If no machine has ever had data, connected founders form a cluster: all of them, or else a majority where that
    suffices."""
    if site.cut or site.acknowledged or any(each.is_existing for each in site.machines[: len(site.founders)]):
        return
    running = [each.machine.name for each in site.running if each.machine.address in site.founders.values()]
    if len(running) >= (len(site.founders) if site.needs_all_founders else quorum_size(site.founders)):
        raise Violation(f"5: {' and '.join(running)} form no cluster")


def note_meetings(site: Site) -> None:
    for member in site.running:
        for address in member.peers.membership.addresses.values() if member.raft.leader_id else ():
            if (other := site.reach(member.machine, address)) and other.raft.leader_id:
                member.machine.directory.met |= {other.machine.cluster} - {member.machine.cluster}


def leaderless_majority(site: Site) -> list[Process]:
    """A connected majority of a cluster without a leader, by the latest configuration in its members' logs."""
    clusters = {each.machine.cluster for each in site.running} - {b"", *(each.machine.cluster for each in site.leaders)}
    for cluster in sorted(clusters):
        members = [
            each for each in site.running if each.machine.cluster == cluster and not each.raft.is_removal_committed
        ]
        for newest in members:
            configuration = newest.raft.configuration
            intact = [
                each
                for each in members
                if each.raft.id in configuration.voters
                and each.raft.log.last <= newest.raft.log.last
                and configuration.allows_incarnation(each.raft.id, each.raft.incarnation)
            ]
            for majority in combinations(intact, quorum_size(configuration.voters)):
                if newest in majority and all(
                    site.reach(a.machine, b.machine.address) for a, b in combinations(majority, 2)
                ):
                    return list(majority)
    return []
