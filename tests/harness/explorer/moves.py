"""What an operator can do. Each move is a line of text, such as `wipe b`, so that a list of them can be replayed."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import combinations

from raftkv.common.protocol.cluster_ids import origin_of
from raftkv.core.raft.configuration import Add, Change, Promote, Remove
from raftkv.core.raft.types import is_another_incarnation
from raftkv.core.replica.inputs import ConfigurationChange, TransferRequest
from raftkv.server.peers.bootstrap import lineage
from raftkv.server.peers.bootstrap.succession import is_new_cluster
from raftkv.server.peers.bootstrap.types import Stop
from tests.harness.explorer.process import Process
from tests.harness.explorer.site import FOUNDERS, Machine, Site, SitePeers
from tests.harness.simulation.world import Violation
from tests.support.raft_member import Response

ASKS_THE_CLUSTER = ("add", "add-learner", "promote", "remove", "transfer", "leave", "join-twice")


def possible(site: Site, cuts_links: bool = False) -> Iterator[str]:
    """`cuts_links`: also cut single links, and not only all of a machine's."""
    stopped = [machine.name for machine in site.machines if not machine.process]
    founders = [name for name in stopped if site[name].id <= FOUNDERS]
    together = dict.fromkeys([*combinations(stopped, 1), *combinations(founders, 2), tuple(founders), tuple(stopped)])
    yield from (f"start {' '.join(names)}" for names in together if names)
    if len(site.running) > 1:
        yield f"stop {' '.join(process.machine.name for process in site.running)}"
    if not (site.cut or site.backup) and not any(
        machine.directory or machine.is_existing for machine in site.machines[:FOUNDERS]
    ):
        yield "found-and-crash a b c"
    if site.cut:
        yield "heal"
    if site.restored_id:
        yield "new-restore"
    for machine in site.machines:
        yield from (f"{verb} {machine.name}" for verb, applies in _verbs(site, machine).items() if applies)
    if cuts_links:
        yield from (f"cut {one.name} {other.name}" for one, other in combinations(site.machines, 2))


def _verbs(site: Site, machine: Machine) -> dict[str, object]:
    is_founder, leader = machine.id <= FOUNDERS, next(iter(site.leaders), None)
    id = leader and id_at(leader, machine)
    follows = id and leader.machine is not machine
    is_stopped = not (machine.process or machine.has_force_flag)
    old = machine.old_directory
    return {
        "stop": machine.process,
        "wipe": machine.directory,
        "cut": not site.cut and (machine.directory or is_founder),
        "force": machine.cluster,
        "drop-force-flag": machine.has_force_flag,
        "flag-existing": not machine.is_existing and not machine.process,
        "flag-new": machine.is_existing and not machine.process and is_founder,
        "restore": site.backup and is_founder,
        "restore-alone": site.backup and is_founder,
        "stranger": site.backup and not machine.process,
        "recover": is_stopped and machine.cluster and not machine.directory.superseded,
        "recover-backup": is_stopped and site.backup and is_founder and not machine.directory,
        "set-aside": is_stopped and machine.cluster,
        "put-back": is_stopped and old and old.cluster != machine.cluster,
        "replace-original": is_stopped and site.backup and not (is_founder or machine.directory),
        "add": leader and not id,
        "add-learner": leader and not id and site.is_etcd,
        "promote": id and id in leader.raft.configuration.held,
        "remove": id,
        "transfer": follows and machine.process,
        "leave": id and not follows,
        "join-twice": follows and not site.is_etcd,
    }


def id_at(leader: Process, machine: Machine) -> int:
    return next((id for id, address in leader.raft.configuration.addresses.items() if address == machine.address), 0)


def make(site: Site, move: str) -> None:
    """Make the move, and let the site settle."""
    verb, *names = move.split()
    machines = [site[name] for name in names]
    if verb == "heal":
        site.cut.clear()
    elif verb == "found-and-crash":
        site.first_write = Response()
        for machine in machines:
            site.start(machine)
    elif verb == "new-restore":
        site.restored_id = b""
    elif verb == "cut":
        site.cut |= {
            frozenset((names[0], other.name)) for other in machines[1:] or site.machines if other.name != names[0]
        }
    elif verb in ASKS_THE_CLUSTER:
        _ask(site, verb, machines[0])
    else:
        for machine in machines:
            _at_machine(site, verb, machine)
    site.settle()


def _at_machine(site: Site, verb: str, machine: Machine) -> None:
    match verb:
        case "stop":
            machine.process = None
        case "wipe":
            machine.process = machine.directory = machine.old_directory = None
        case "recover" | "recover-backup":
            _recover(site, machine)
        case "set-aside":
            with suppress(Stop):
                _set_aside(site, machine)
        case "put-back":
            old = machine.old_directory
            site.move_aside(machine)
            machine.directory, machine.keeps_command = old, False
        case "replace-original":
            (state, configuration), members = site.backup, {machine.id: machine.address}
            descent = lineage.lineage_of(configuration, members, replaces_original=True)
            site.make_directory(machine, state, members, site.new_cluster_id(state.cluster_id), descent)
            site.start(machine)
        case "drop-force-flag":
            machine.has_force_flag = False
        case "flag-existing" | "flag-new":
            machine.is_existing = verb == "flag-existing"
        case "force" if site.is_etcd:
            machine.has_force_flag = True
        case "force":
            site.force(machine)
        case "restore" | "restore-alone":
            _restore(site, machine, verb == "restore-alone")
        case "stranger":
            members, cluster_id = {machine.id: machine.address}, site.rng.randbytes(16)
            state = replace(site.backup[0], cluster_id=b"", ancestors=())
            site.make_directory(machine, state, members, cluster_id, lineage.Lineage())
            site.strangers.add(origin_of(cluster_id))
        case _:
            assert verb == "start", f"there is no move {verb}"
    if verb in ("force", "restore", "restore-alone", "stranger") and not site.is_etcd:
        machine.is_existing = False  # the command prints the command line
    if verb in ("start", "force", "restore", "restore-alone", "stranger"):
        site.start(machine)


def _recover(site: Site, machine: Machine) -> None:
    """As datadir/recover.py. The node then starts with the command that it had."""
    old = machine.directory
    members = {old.storage.identity.member_id if old else machine.id: machine.address}
    state, configuration = site.backup
    if old:
        state = old.state()
        configuration = replace(old.configuration, addresses={**old.configuration.addresses, **members})
    source = lineage.lineage_of(configuration, members, old and old.storage.identity)
    descent = lineage.lineage_in_place([source], members, site.founders)
    try:
        lineage.check_recovery(machine.address, descent.descending_from(state.cluster_id), SitePeers(site, machine))
    except Stop as error:
        if not any(each.machine.cluster for each in site.running):
            raise Violation(f"5: {machine.name} is not recovered, although no member with data runs") from error
        return
    site.make_directory(machine, state, members, site.new_cluster_id(state.cluster_id), descent)
    machine.old_directory, machine.keeps_command = old, machine.id <= FOUNDERS and not site.is_etcd
    site.start(machine)


def _set_aside(site: Site, machine: Machine) -> None:
    old = machine.directory
    if not old.superseded:
        is_new = is_new_cluster(old.storage.identity, old.configuration, old.storage.hard_state.voted_for)
        lineage.check_setting_aside(old.storage.identity, is_new, machine.listed, SitePeers(site, machine))
    site.move_aside(machine)
    machine.old_directory = old


def _restore(site: Site, machine: Machine, is_alone: bool) -> None:
    state, configuration = site.backup
    members = {machine.id: machine.address} if is_alone else site.founders
    if is_alone:
        cluster_id = site.new_cluster_id(state.cluster_id)
    else:
        cluster_id = site.restored_id = site.restored_id or site.new_cluster_id(state.cluster_id)
        site.restored_ids.add(cluster_id)
    directory = site.make_directory(machine, state, members, cluster_id, lineage.lineage_of(configuration, members))
    # A member that is restored late joins those of the same restore, which have never known another directory of it.
    others = [each.directory for each in site.machines if each.cluster == cluster_id]
    same = [each for each in others if not is_another_incarnation(each.configuration.incarnation_of(machine.id), b"")]
    directory.discards = frozenset(site.acknowledged).difference(*(each.writes() for each in same))


def _ask(site: Site, verb: str, machine: Machine) -> None:
    leader = site.leaders[0]
    id = id_at(leader, machine)
    match verb:
        case "add" | "add-learner":
            if machine.directory:
                machine.directory.discards = frozenset()  # the operator asks for this cluster's data
            site.last_id += site.is_etcd
            id = site.last_id if site.is_etcd else machine.id
            _change(site, leader, Add(id, machine.address, is_held=verb == "add-learner"))
        case "promote":
            _change(site, leader, Promote(id, is_requested=True))
        case "remove":
            _change(site, leader, Remove(id))
        case "join-twice":
            _change(site, leader, Add(id, "elsewhere:1", is_new=True))
        case _:
            site.post(leader, TransferRequest(0 if verb == "leave" else id, Response().respond))
            site.deliver()
            cluster = leader.machine.cluster
            for successor in site.leaders if verb == "leave" else ():
                if successor.machine.cluster == cluster:
                    _change(site, successor, Remove(id))


def _change(site: Site, leader: Process, change: Change) -> None:
    site.post(leader, ConfigurationChange(change, Response()))
    site.deliver()
