"""Turns the arguments of `raftkv setup` into a cluster's description. It touches no file, and raises WrongUsage.

Every name that passes these checks means nothing to a shell, to systemd or to Compose.
"""

from __future__ import annotations

import argparse
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from raftkv.cli.arguments import WrongUsage
from raftkv.cli.cluster.folder import ADMIN, APPS, Description, Machine
from raftkv.cli.cluster.node_settings import limits_for
from raftkv.protocol.addresses import canonical, is_loopback

DEFAULT_MEMORY: Final = 4 << 30
CLIENT_PORT: Final = 2379
LABEL: Final = "[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
_FIRST_FORWARDED_PORT: Final = 23790
_MAX_HOST_LENGTH: Final = 240
"""With its port, it is the name of a folder."""


def plan(arguments: argparse.Namespace, before: Description | None) -> Description:
    cluster = _new(arguments) if before is None else _same(arguments, before)
    if arguments.namespace and cluster.form != "kubernetes":
        raise WrongUsage("--namespace needs --for kubernetes")
    if arguments.image and cluster.form == "systemd":
        raise WrongUsage("--image needs --for kubernetes or --for compose")
    if arguments.add:
        cluster = _with(cluster, arguments.add)
    if arguments.remove:
        cluster = _without(cluster, arguments.remove)
    _check_addresses(cluster.members)
    return replace(
        cluster, memory_bytes=arguments.memory or cluster.memory_bytes, image=arguments.image or cluster.image
    )


def _new(arguments: argparse.Namespace) -> Description:
    if arguments.add or arguments.remove or arguments.renew:
        raise WrongUsage(f"{arguments.dir} describes no cluster: name the folder that `raftkv setup` has written")
    if not arguments.hosts:
        raise WrongUsage("name a folder and the machines, as in `raftkv setup cluster 10.0.0.1 10.0.0.2 10.0.0.3`")
    patterns = {re.sub("[0-9]+", "0", str(word)) for word in (arguments.dir, *arguments.hosts)}
    if len(patterns) == 1 and len(arguments.hosts) % 2 == 0:
        raise WrongUsage(
            f"{arguments.dir} seems to be a machine; name a folder first, as in `raftkv setup cluster ...`"
        )
    memory = arguments.memory or DEFAULT_MEMORY
    cluster = Description((), arguments.form or "systemd", memory, volume_bytes=limits_for(memory).disk)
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
            f"{arguments.dir} describes a cluster of {_names(cluster)}: change it with --add HOST or --remove HOST; "
            + another
        )
    return cluster


def find_machine(machines: Sequence[Machine], text: str) -> Machine | None:
    """The latest machine with this name or host."""
    name = text if any(each.name == text for each in machines) else _on_host(0, text).name
    return next((each for each in reversed(machines) if each.name == name), None)


def _with(cluster: Description, text: str) -> Description:
    if find_machine(cluster.members, text):
        return cluster
    taken = cluster.members if cluster.form == "kubernetes" else (*cluster.members, *cluster.removed)
    machine = _machine(cluster, max(each.id for each in taken) + 1, text)
    return replace(cluster, members=(*cluster.members, replace(machine, is_founder=False)))


def _without(cluster: Description, text: str) -> Description:
    machine = find_machine(cluster.members, text)
    if machine is None:
        if find_machine(cluster.removed, text):
            return cluster
        raise WrongUsage(f"{text!r} is not one of the machines: {_names(cluster)}")
    if cluster.form == "kubernetes" and (machine.is_founder or machine != cluster.members[-1]):
        raise WrongUsage(f"only the last added pod can be removed; to replace {machine.name}, delete it and its volume")
    if machine.is_founder and cluster.cluster_id is None:
        raise WrongUsage(f"`raftkv init` still needs {machine.name}; to begin with other machines, name another folder")
    if len(cluster.members) == 1:
        raise WrongUsage(f"{machine.name} is the last machine; add another one first")
    others = tuple(each for each in cluster.members if each != machine)
    return replace(cluster, members=others, removed=(*cluster.removed, machine))


def _names(cluster: Description) -> str:
    return ", ".join(each.name for each in cluster.members)


def _machine(cluster: Description, id: int, text: str) -> Machine:
    if cluster.form != "kubernetes":
        return _on_host(id, text)
    if text != f"kv-{id - 1}":
        raise WrongUsage(
            f"write kv-{id - 1} in place of {text!r}: in Kubernetes, the hosts are the pods kv-0 kv-1 kv-2"
        )
    machine = _on_host(id, f"{text}.kv.{cluster.namespace}.svc.cluster.local")
    return replace(machine, name=text, admin_address=f"127.0.0.1:{_FIRST_FORWARDED_PORT + id - 1}")


def _on_host(id: int, text: str) -> Machine:
    with_port = re.fullmatch(r"(\[.*\]|[^:]*):([0-9]{1,9})", text)
    host, port = (_host(with_port[1]), int(with_port[2])) if with_port else (_host(text), CLIENT_PORT)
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
    """In the spelling of certificates; empty if no machine can have it."""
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
    local = [each for each in machines if is_loopback(each.peer_address)]
    if 0 < len(local) < len(machines):
        raise WrongUsage(f"other machines can't connect to {local[0].host}: give the address at which they reach it")
