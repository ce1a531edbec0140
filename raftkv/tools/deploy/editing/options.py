"""Turns the arguments of `raftkv setup` into a cluster's description. It touches no file, and raises WrongUsage.

A name that passes these checks contains no character that is special to a shell, to systemd or to Compose.
"""

import argparse
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from raftkv.client.access.layout import ADMIN, APPS
from raftkv.common.protocol.addresses import canonical, is_loopback
from raftkv.common.protocol.versions import OLDEST_PEER_RELEASE, is_too_old
from raftkv.tools.console.arguments import WrongUsage
from raftkv.tools.deploy.folder import AT_ONCE, CA_STEPS, CLIENT_PORT, DAYS, Description, Machine
from raftkv.tools.deploy.images import release_of
from raftkv.tools.deploy.rendering.node_settings import limits_for

DEFAULT_MEMORY: Final = 4 << 30
LABEL: Final = "[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
_FIRST_FORWARDED_PORT: Final = 23790
_MAX_HOST_LENGTH: Final = 240
"""The longest host name. Together with the port, it must fit into the name of a folder."""


def plan(arguments: argparse.Namespace, before: Description | None) -> Description:
    """Return the description that the arguments ask for. `before` is None for a new folder."""
    cluster = _new(arguments) if before is None else _same(arguments, before)
    if arguments.namespace and cluster.form != "kubernetes":
        raise WrongUsage("--namespace needs --for kubernetes")
    if arguments.image and cluster.form == "systemd":
        raise WrongUsage("--image needs --for kubernetes or --for compose")
    if arguments.domain:
        cluster = _with_domain(cluster, arguments.domain)
    if arguments.days:
        if not (arguments.renew or arguments.replace_cas) and (cluster.cluster_id or arguments.add or arguments.remove):
            raise WrongUsage("--days needs --renew or --replace-cas, except for a new cluster")
        cluster = replace(cluster, days=arguments.days)
    cluster = _with_names(cluster, arguments.name, arguments.drop_name)
    if arguments.replace_cas:
        cluster = _at_step(cluster, arguments.replace_cas)
    if arguments.move:
        cluster = _with_moves(cluster, arguments.move)
    if arguments.add:
        cluster = _with(cluster, arguments.add)
    if arguments.remove:
        cluster = _without(cluster, arguments.remove)
    _check_addresses(cluster.members)
    image = arguments.image or cluster.image
    if cluster.form == "kubernetes" and is_too_old(release_of(image)):  # with Compose, `raftkv apply` refuses it
        raise WrongUsage(
            f"the image {image} is too old for these manifests: give --image with raftkv {OLDEST_PEER_RELEASE} or later"
        )
    return replace(cluster, memory_bytes=arguments.memory or cluster.memory_bytes, image=image)


def _new(arguments: argparse.Namespace) -> Description:
    if any(getattr(arguments, each) for each in ("add", "remove", "renew", "move", "revoke", "replace_cas")):
        raise WrongUsage(f"{arguments.dir} describes no cluster: name the folder that `raftkv setup` has written")
    if not arguments.hosts:
        raise WrongUsage("name a folder and the machines, as in `raftkv setup cluster 10.0.0.1 10.0.0.2 10.0.0.3`")
    patterns = {re.sub("[0-9]+", "0", str(word)) for word in (arguments.dir, *arguments.hosts)}
    if len(patterns) == 1 and len(arguments.hosts) % 2 == 0:
        raise WrongUsage(
            f"{arguments.dir} seems to be a machine; name a folder first, as in `raftkv setup cluster ...`"
        )
    memory = arguments.memory or DEFAULT_MEMORY
    cluster = Description((), arguments.form or "systemd", memory, volume_bytes=limits_for(memory).disk, days=DAYS)
    cluster = replace(cluster, namespace=arguments.namespace or cluster.namespace)
    return replace(cluster, members=tuple(_machine(cluster, id, text) for id, text in enumerate(arguments.hosts, 1)))


def _same(arguments: argparse.Namespace, cluster: Description) -> Description:
    another = "for another cluster, name another folder"
    for option, given, fixed in (
        ("for", arguments.form, cluster.form),
        ("namespace", arguments.namespace, cluster.namespace),
    ):
        if given not in (None, fixed):
            raise WrongUsage(f"{arguments.dir} was written with --{option} {fixed}; {another}")
    names = {_machine(cluster, id, text).name for id, text in enumerate(arguments.hosts, 1)}
    if names and all(names != {each.name for each in some} for some in (cluster.founders, cluster.members)):
        raise WrongUsage(
            f"{arguments.dir} describes a cluster of {_names(cluster)}: change it with --add HOST, --remove HOST or "
            f"--move OLD NEW; {another}"
        )
    return cluster


def find_machine(machines: Sequence[Machine], text: str) -> Machine | None:
    """Return the most recently added machine with this name or host, or None."""
    name = text if any(each.name == text for each in machines) else _on_host(0, text).name
    return next((each for each in reversed(machines) if each.name == name), None)


def find_removed(cluster: Description, text: str) -> Machine | None:
    """Return the removed machine with this name, host or id.

    The id is needed if a member has taken over the host. Only pods use an id again.
    """
    by_id = {str(each.id): each for each in cluster.removed if cluster.form != "kubernetes"}
    return by_id.get(text) or (None if find_machine(cluster.members, text) else find_machine(cluster.removed, text))


def _with(cluster: Description, text: str) -> Description:
    if find_machine(cluster.members, text):
        return cluster
    if (former := find_machine(cluster.removed, text)) and cluster.form != "kubernetes":
        text = former.client_address  # the text may be a folder's name, such as kv-7000, and not a host
    taken = cluster.members if cluster.form == "kubernetes" else (*cluster.members, *cluster.removed)
    machine = _machine(cluster, max(each.id for each in taken) + 1, text)
    return replace(cluster, members=(*cluster.members, replace(machine, is_founder=False)))


def taken_back(cluster: Description, added: Machine, former: Machine) -> Description:
    """Undo a removal: return the description with `former` in place of the machine that `plan` has just added."""
    restored = replace(former, admin_address=former.admin_address or former.client_address)
    members = sorted((restored if each == added else each for each in cluster.members), key=lambda each: each.id)
    return replace(cluster, members=tuple(members), removed=tuple(each for each in cluster.removed if each != former))


def _without(cluster: Description, text: str) -> Description:
    if find_removed(cluster, text):
        return cluster
    machine = find_machine(cluster.members, text)
    if machine is None:
        raise WrongUsage(f"{text!r} is not one of the machines: {_names(cluster)}")
    if cluster.form == "kubernetes" and (machine.is_founder or machine != cluster.members[-1]):
        raise WrongUsage(f"only the last added pod can be removed; to replace {machine.name}, delete it and its volume")
    if machine.is_founder and cluster.cluster_id is None:
        raise WrongUsage(f"`raftkv init` still needs {machine.name}; to correct its host, use --move OLD NEW")
    if len(cluster.members) == 1:
        raise WrongUsage(f"{machine.name} is the last machine; add another one first")
    others = tuple(each for each in cluster.members if each != machine)
    return replace(cluster, members=others, removed=(*cluster.removed, machine))


def _with_moves(cluster: Description, moves: Sequence[Sequence[str]]) -> Description:
    if cluster.form == "kubernetes":
        raise WrongUsage("pods keep their names wherever they run, so they need no --move")
    names = [_named(cluster, text).name for move in moves for text in move]
    if twice := [name for name in names if names.count(name) > 1]:
        raise WrongUsage(f"--move names {twice[0]} twice; a machine can move only to an address that no member has")
    for old, new in moves:
        machine = find_machine(cluster.members, old)
        target = find_machine(cluster.members, new)
        if machine and target:
            raise WrongUsage(f"{target.name} is member {target.id}; move or remove that first")
        if machine:
            moved = _moved(cluster, machine, new)
            cluster = replace(cluster, members=tuple(moved if each == machine else each for each in cluster.members))
        # No machine has the old name. That is an error, unless an earlier run has already made this move.
        elif not (target and (target.first_name or cluster.cluster_id is None)):
            raise WrongUsage(f"{old!r} is not one of the machines: {_names(cluster)}")
    return cluster


def _named(cluster: Description, text: str) -> Machine:
    return find_machine(cluster.members, text) or _on_host(0, text)


def _moved(cluster: Description, machine: Machine, text: str) -> Machine:
    moved = replace(_on_host(machine.id, text), is_founder=machine.is_founder)
    if cluster.cluster_id is None:
        return moved
    former = tuple(each for each in (*machine.moving_from, machine.client_address) if each != moved.client_address)
    return replace(moved, moving_from=former, first_name=machine.first_name or machine.name)


def _with_domain(cluster: Description, text: str) -> Description:
    if cluster.form != "kubernetes":
        raise WrongUsage("--domain needs --for kubernetes")
    if not (host := _host(f"svc.{text}")):
        raise WrongUsage(f"{text!r} is not a DNS domain, as in cluster.local")
    domain = host.removeprefix("svc.")
    if cluster.cluster_id and domain != cluster.domain:
        raise WrongUsage(f"the cluster was founded with --domain {cluster.domain}; for another, name another folder")
    return in_domain(cluster, domain)


def in_domain(cluster: Description, domain: str) -> Description:
    """Return the description with its pods in this DNS domain."""
    if domain == cluster.domain:
        return cluster
    cluster = replace(cluster, domain=domain)
    pods = [
        replace(_machine(cluster, each.id, each.name), is_founder=each.is_founder, admin_address=each.admin_address)
        for each in cluster.members
    ]
    return replace(cluster, members=tuple(pods))


def _with_names(cluster: Description, added: Sequence[str], dropped: Sequence[str]) -> Description:
    further = {*cluster.names, *cluster.peer_names}
    gone = {text if text in further else _further_name(text) for text in dropped}
    if own := gone.intersection(each.host for each in cluster.members).difference(further):
        raise WrongUsage(f"{min(own)} is the host of a member; change it with --move OLD NEW")
    names = dict.fromkeys([*cluster.names, *map(_further_name, added)])
    peer_names = tuple(each for each in cluster.peer_names if each not in gone)
    return replace(cluster, names=tuple(each for each in names if each not in gone), peer_names=peer_names)


def _further_name(text: str) -> str:
    is_wildcard = text.startswith("*.")
    if not (host := _host(f"a{text[1:]}" if is_wildcard else text)):
        raise WrongUsage(f"{text!r} is not a host name or an IP address without a port, as in kv.example.com")
    return f"*{host[1:]}" if is_wildcard else host


def _at_step(cluster: Description, step: str) -> Description:
    if step == "drop" and not cluster.ca_step and len(cluster.cas) > 1:  # an earlier run has dropped the CAs
        return cluster
    if step not in (AT_ONCE, cluster.ca_step, next_step(cluster)):
        raise WrongUsage(f"the next step is --replace-cas {next_step(cluster)}; the order is {', '.join(CA_STEPS)}")
    return replace(cluster, ca_step=step)


def next_step(cluster: Description) -> str:
    """Return the step of `--replace-cas` that has to follow."""
    return dict(zip(("", *CA_STEPS), CA_STEPS, strict=False)).get(cluster.ca_step, cluster.ca_step)


def _names(cluster: Description) -> str:
    return ", ".join(each.name for each in cluster.members)


def _machine(cluster: Description, id: int, text: str) -> Machine:
    if cluster.form != "kubernetes":
        return _on_host(id, text)
    if text != f"kv-{id - 1}":
        raise WrongUsage(
            f"write kv-{id - 1} in place of {text!r}: in Kubernetes, the hosts are the pods kv-0 kv-1 kv-2"
        )
    machine = _on_host(id, f"{text}.kv.{cluster.namespace}.svc.{cluster.domain}")
    return replace(machine, name=text, admin_address=f"127.0.0.1:{_FIRST_FORWARDED_PORT + id - 1}")


def _on_host(id: int, text: str) -> Machine:
    with_port = re.fullmatch(r"(\[.*\]|[^:]*):([0-9]{1,9})", text)
    host, port = (_host(with_port[1]), int(with_port[2])) if with_port else (_host(text), CLIENT_PORT)
    if not host and "@" in text:
        raise WrongUsage(f"{text!r}: leave out the user here, and give it to `raftkv apply` with --ssh-user")
    if not host:
        raise WrongUsage(f"{text!r} is not the name or IP address of a machine, as in kv1.example.com or 10.0.0.1:2379")
    if not 1024 <= port <= 65533:
        raise WrongUsage(f"{text!r}: choose a port from 1024 to 65533; the node also takes the next two")
    name = ip_address(host).exploded.replace(":", "-") if ":" in host else host
    if port != CLIENT_PORT or name in (ADMIN, APPS):
        name += f"-{port}"
    client, peer, monitoring = (f"[{host}]:{n}" if ":" in host else f"{host}:{n}" for n in range(port, port + 3))
    return Machine(id, name, host, peer, client, monitoring, admin_address=client, is_founder=True)


def _host(text: str) -> str:
    """Return a host name or IP address as certificates spell it, or an empty text if no machine can have it."""
    with suppress(ValueError):
        address = ip_address(text[1:-1] if text[:1] + text[-1:] == "[]" else text)
        return "" if "%" in text or address.is_unspecified or address.is_multicast else str(address)
    with suppress(UnicodeError):
        name = text.encode("idna").decode().lower().removesuffix(".")
        if len(name) <= _MAX_HOST_LENGTH and re.fullmatch(rf"({LABEL}\.)*(?![0-9]+$|0x[0-9a-f]+$){LABEL}", name):
            return name
    return ""


def _check_addresses(machines: Sequence[Machine]) -> None:
    taken: set[str] = set()
    for each in machines:
        own = {each.name, *map(canonical, (each.client_address, each.peer_address, each.monitoring_address))}
        if own & taken:
            raise WrongUsage(
                f"{each.host} is given twice; members on one machine need ports that are at least three apart, as in "
                "127.0.0.1:2379 127.0.0.1:2389"
            )
        taken |= own
        for other in machines:
            if each.client_address in other.moving_from:
                raise WrongUsage(f"member {other.id} may still be at {each.name}; complete its --move first")
    local = [each for each in machines if is_loopback(each.peer_address)]
    if 0 < len(local) < len(machines):
        raise WrongUsage(f"other machines can't connect to {local[0].host}: give the address at which they reach it")
