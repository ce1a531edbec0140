"""The cluster of `raftkv setup` on the nemesis's network, and its maintenance as faults. No setting is overridden."""

import random
import socket
import ssl
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from raftkv import Client, Error, NotApplied
from raftkv.tools.deploy.folder import read_description
from tests.harness.nemesis.application import NAME, Application
from tests.harness.nemesis.data_faults import HEAL_SECONDS, until_healed
from tests.harness.nemesis.fault_context import FaultContext, Script
from tests.harness.nemesis.faults import mount_disk
from tests.harness.nemesis.network import Link, Pair
from tests.harness.nemesis.proxy import ProxiedNetwork
from tests.harness.nemesis.switch import SwitchedNetwork
from tests.harness.nemesis.users import SECRET, Stranger
from tests.support.processes import Cluster, Node, PlainCaller
from tests.support.secured_cluster import SecuredCluster, SecuredNode

_OTHER_APPLICATION: Final = "blog"


class NetworkWithSpare:
    """Has one host more than the cluster has members. Each new member gets the next id and replaces the oldest, so the
    ids go round the hosts, and addresses are used again."""

    def __init__(self, hosts: SwitchedNetwork | ProxiedNetwork) -> None:
        self._hosts = hosts
        self.name, self.loses_packets, self.close = hosts.name, hosts.loses_packets, hosts.close
        self.cut: set[Pair] = set()
        places = (address.rpartition(":") for address in hosts.addresses)
        self.addresses = [f"{host}:{int(port) - 1}" for host, _, port in places]
        """For clients. `setup` gives the next port to the members."""

    def connect(self, cluster: Cluster) -> None:
        self._hosts.connect(cluster)
        cluster.launcher = lambda node: self._hosts.inside(self._host_of(node.id))

    def change(self, pairs: Iterable[Pair], link: Link) -> None:
        changed = list(pairs)
        (self.cut.update if link.cut else self.cut.difference_update)(changed)
        self._hosts.change(self._between_hosts(changed), link)

    def reset(self, pairs: Iterable[Pair]) -> None:
        self._hosts.reset(self._between_hosts(pairs))

    def _between_hosts(self, pairs: Iterable[Pair]) -> list[Pair]:
        return [(self._host_of(a), self._host_of(b)) for a, b in pairs]

    def _host_of(self, member: int) -> int:
        return (member - 1) % len(self.addresses) + 1


class InstalledNode(SecuredNode, Node):
    def command(self) -> list[str]:
        return [*self._cluster.launcher(self), sys.executable, *self._cluster.program]

    def tls_files(self, kind: str = "TLS") -> list[Path]:
        """The installed CA, certificate and key. `kind` is TLS or PEER_TLS."""
        return [Path(self.environment[f"RAFTKV_{kind}_{part}"]) for part in ("CA", "CERT", "KEY")]

    def shown_certificates(self) -> list[bytes]:
        """What a new connection gets from the ports for clients and for members. Raises OSError."""
        ports = {"TLS": self.address, "PEER_TLS": self.machine.peer_address}
        return [_certificate_at(address, *self.tls_files(kind)) for kind, address in ports.items()]

    def written_certificates(self) -> list[bytes]:
        """The same in the folder of `setup`."""
        files = (self.folder / self.tls_files(kind)[1].name for kind in ("TLS", "PEER_TLS"))
        return [ssl.PEM_cert_to_DER_cert(file.read_text()) for file in files]


def _certificate_at(address: str, ca: Path, certificate: Path, key: Path) -> bytes:
    host, _, port = address.rpartition(":")
    tls = ssl.create_default_context(cafile=ca)
    tls.load_cert_chain(certificate, key)
    with socket.create_connection((host, int(port)), 2.0) as plain, tls.wrap_socket(plain, server_hostname=host) as to:
        return to.getpeercert(binary_form=True)


class InstalledCluster(SecuredCluster, Cluster):
    """The clients and callers that it hands out are the administrator's."""

    has_own_sessions = True

    def __init__(self, directory: Path, hosts: Sequence[str]) -> None:
        """The last of the `hosts` is the spare."""
        super().__init__(directory, hosts=hosts[:-1])
        self.nodes = [InstalledNode(self, node.machine) for node in self.nodes]
        self.application = Application(hosts, self.profile(NAME))
        self.replaced: list[InstalledNode] = []
        self.renewals = 0
        self.unfinished: list[str] = []
        """The steps of maintenance that have not succeeded."""

    def found(self) -> None:
        self.start()
        self.init()
        for name in (NAME, _OTHER_APPLICATION):
            self.add_app(name)
        with self.client(60.0, NAME) as client:
            client.set(SECRET, f"only for {NAME}")

    def caller(self, address: str) -> PlainCaller:
        return self._caller_with(address, Application([], self.admin).tls_files)

    def stranger_at(self, node: InstalledNode, rng: random.Random) -> Stranger:
        files = {
            "another application": Application([], self.profile(_OTHER_APPLICATION)).tls_files,
            "a certificate without a user": node.tls_files(),
        }
        name = rng.choice([*files])
        return Stranger(name, self._caller_with(node.address, files[name]).channel)

    def _caller_with(self, address: str, files: Sequence[Path]) -> PlainCaller:
        if (key := (address, files[1])) not in self._callers:
            self._callers[key] = PlainCaller(address, *files)
        return self._callers[key]

    def examine(self) -> Iterator[tuple[str, list[str], str]]:
        """For `FinalChecks`."""
        detail = f"{self.renewals} renewals, {len(self.replaced)} replaced machines"
        yield "all maintenance has succeeded", self.unfinished, detail


def renew_the_certificates(context: FaultContext) -> Script:
    """Each node has to show the new ones without a restart."""
    cluster = context.cluster
    if not (yield from _heal(context)):
        return False
    old = {each for node in cluster.nodes for each in node.written_certificates()}
    cluster.renew()

    def are_shown() -> bool:
        shown = {node: node.shown_certificates() for node in cluster.nodes}
        return all(new == node.written_certificates() and old.isdisjoint(new) for node, new in shown.items())

    cluster.renewals += yield from _until(cluster, are_shown, "all nodes show their new certificates")
    return True


def replace_a_machine(context: FaultContext) -> Script:
    """In the manual's order. The old machine is dead already, or runs until after its removal."""
    cluster = context.cluster
    if not (yield from _heal(context)):
        return False
    old = cluster.nodes[0]
    if context.rng.random() < 0.5:
        old.kill()
    [spare] = {*cluster.application.addresses} - {*cluster.addresses}
    cluster.raftkv("setup", cluster.folder, "--add", spare)
    new = InstalledNode(cluster, read_description(cluster.admin).members[-1])
    if context.own_disks:
        mount_disk(new)
    new.install()
    context.without_vote = {old.id, new.id}
    cluster.nodes = [*cluster.nodes, new]
    with cluster.client(context.timeout) as client:
        yield from _until(cluster, lambda: _has_joined(context, client, new), f"{new} becomes a voter")
        cluster.raftkv("setup", cluster.folder, "--remove", old.address)
        yield from _until(cluster, lambda: _is_removed(client, old), f"{old} is removed")
    cluster.nodes = cluster.nodes[1:]  # a new list, since other threads choose from it
    cluster.replaced.append(old)
    cluster.install()
    try:
        yield context.hold(0.0, 2.0)
    finally:
        old.kill()
    return True


def _has_joined(context: FaultContext, client: Client, node: InstalledNode) -> bool:
    if node.process is None:
        client.add_member(node.id, node.machine.peer_address)
    context.start([node])  # as its unit does: it exits if it finds no leader
    return any(member.id == node.id and not member.is_learner for member in client.members())


def _is_removed(client: Client, node: InstalledNode) -> bool:
    try:
        client.remove_member(node.id)
    except NotApplied as error:  # an earlier attempt with an unknown outcome may have done it
        if f"there is no member {node.id}" not in str(error):
            raise
        client.set(f"removed/{node.id}", "")  # the removal may not be committed before this is
        return all(member.id != node.id for member in client.members())
    return True


def _heal(context: FaultContext) -> Script:
    context.start(context.nodes)
    return (yield from until_healed(context.cluster))


def _until(cluster: InstalledCluster, step: Callable[[], bool], what: str) -> Script:
    """Repeat the step while faults of the network come and go. Returns whether it has succeeded."""
    deadline, reason = time.monotonic() + 2 * HEAL_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if step():
                return True
        except (Error, OSError) as error:
            reason = f" ({error})"
        yield 0.2
    cluster.unfinished.append(f"{what}: not within {2 * HEAL_SECONDS:g} s{reason}")
    return False
