"""Lists the certificates that a folder should have, and records in its description those that it has.

A command records the certificates before it replaces any, and again afterwards. This one mechanism covers the command's
own certificates, those of an interrupted command, those that were made by hand, and those of a folder of format 1. All
functions raise Failed.
"""

import time
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.client.access.layout import ADMIN, BACKUP_PROFILE, BACKUP_USER, KUBERNETES, PROFILE_CERT, app_profiles
from raftkv.tools.certificates import as_pem, hosts_of, key_id
from raftkv.tools.deploy.editing.options import in_domain
from raftkv.tools.deploy.folder import (
    ADMIN_USER,
    CA_DAYS,
    CLIENT_CA,
    DOMAIN,
    PEER_CA,
    REVOCATION_LISTS,
    Description,
    Issued,
    Machine,
    known_cas,
    other_owner,
    read_certificates,
    read_file,
    read_revocation_lists,
)
from raftkv.tools.deploy.rendering import kubernetes
from raftkv.tools.deploy.rendering.node_settings import TLS_FILES
from raftkv.tools.doctor.certificates import is_issued_by

_PODS: Final = "raftkv.member"
_DAYS_OF_FORMAT_1: Final = 365


class Leaf(NamedTuple):
    """A leaf certificate that the folder should have: its file, its holder, its names and the kind of its CA."""

    path: Path
    holder: str
    name: str
    kind: str = CLIENT_CA
    hosts: Sequence[str] = ()


class NodeLeaves(NamedTuple):
    """The three certificates of a node: for its clients, for the other members, and for its backups."""

    server: Leaf
    peer: Leaf
    backup: Leaf

    @property
    def folder(self) -> Path:
        """The machine's folder, which contains the certificates."""
        return self.server.path.parent


def profile_leaf(folder: Path, user: str) -> Leaf:
    """Return the client certificate that a user's profile should have."""
    return Leaf(folder / PROFILE_CERT, user, user)


def node_leaves(directory: Path, cluster: Description) -> list[NodeLeaves]:
    """Return the certificates that each machine should have. All pods share one set."""

    def leaves(folder: Path, holder: str, server: list[str], peer: list[str]) -> NodeLeaves:
        server, peer = [*dict.fromkeys([*server, *cluster.names])], [*dict.fromkeys([*peer, *cluster.peer_names])]
        return NodeLeaves(
            Leaf(folder / TLS_FILES["TLS_CERT"], holder, holder, CLIENT_CA, server),
            Leaf(folder / TLS_FILES["PEER_TLS_CERT"], holder, holder, PEER_CA, peer),
            Leaf(folder / BACKUP_PROFILE / PROFILE_CERT, holder, BACKUP_USER),
        )

    if cluster.form == "kubernetes":
        hosts = kubernetes.server_hosts(cluster), kubernetes.peer_hosts(cluster)
        return [leaves(directory / KUBERNETES, _PODS, *hosts)]
    return [leaves(directory / each.name, each.holder, each.hosts, each.hosts) for each in cluster.members]


def app_folders(directory: Path, cluster: Description) -> list[Path]:
    """Return the application profiles that belong to this cluster."""
    return [folder for folder, owner in other_owners(directory, cluster).items() if not owner]


def other_owners(directory: Path, cluster: Description) -> dict[Path, str]:
    """Map each folder in apps/ to its `other_owner`."""
    return {each: other_owner(each, cluster) for each in app_profiles(directory)}


def all_leaves(admin: Path, cluster: Description) -> Iterator[Leaf]:
    """Yield the certificates of the administrator, the nodes and the applications."""
    directory = _directory_of(admin)
    yield profile_leaf(admin, ADMIN_USER)
    for node in node_leaves(directory, cluster):
        yield from node
    for folder in app_folders(directory, cluster):
        yield profile_leaf(folder, folder.name)


def _directory_of(admin: Path) -> Path:
    return admin.parent if admin.name == ADMIN and not admin.is_symlink() else admin.resolve().parent


def with_revoked(cluster: Description, holders: Collection[str]) -> Description:
    """Return the description with all certificates of these holders marked as revoked."""
    now = int(time.time())
    issued = [replace(e, revoked_at=e.revoked_at or now) if e.holder in holders else e for e in cluster.issued]
    return replace(cluster, issued=tuple(issued))


def unrevoked_machines(cluster: Description) -> list[Machine]:
    """Return the removed machines that still have valid certificates. Pods have none of their own."""
    holders = {each.holder for each in cluster.issued if not each.revoked_at}
    return [each for each in cluster.removed if each.holder in holders]


# ---- what the files add to the description ---------------------------------------------------------------------------


def with_inventory(admin: Path, cluster: Description) -> Description:
    """Return the description, extended by the CAs, certificates and names that are found in the folder's files."""

    def cas(kind: str) -> tuple[str, ...]:
        found = dict.fromkeys([*known_cas(cluster, kind), *read_certificates(admin / f"{kind}.pem")])
        return tuple(as_pem(each).decode() for each in found)

    directory = _directory_of(admin)
    cluster = replace(cluster, cas=cas(CLIENT_CA), peer_cas=cas(PEER_CA))
    if not cluster.days:
        cluster = replace(cluster, days=_days_in(admin, cluster), has_unknown_serials=True)
        if cluster.form == "kubernetes":
            cluster = in_domain(cluster, _domain_in(directory / KUBERNETES, cluster))
    nodes = node_leaves(directory, cluster)
    return replace(
        cluster,
        names=_names_in([each.server for each in nodes], cluster.names, cluster),
        peer_names=_names_in([each.peer for each in nodes], cluster.peer_names, cluster),
        issued=_issued_in(admin, cluster),
    )


def _days_in(admin: Path, cluster: Description) -> int:
    """Infer the value of --days for a folder of format 1 from the first certificate that is found.

    The administrator's certificate comes first, because certificates that were added later ignored --days.
    """
    for leaf in all_leaves(admin, cluster):
        for certificate in read_certificates(leaf.path)[:1]:
            end = certificate.not_valid_after_utc
            day = timedelta(days=1)
            days = round((end - certificate.not_valid_before_utc) / day) - 1  # certificates are backdated by a day
            was_cut = any(abs(each.not_valid_after_utc - end) < day for each in known_cas(cluster, leaf.kind))
            return min(max(days, _DAYS_OF_FORMAT_1) if was_cut or days < 1 else days, CA_DAYS)
    return _DAYS_OF_FORMAT_1


def _domain_in(folder: Path, cluster: Description) -> str:
    """Infer the DNS domain of Kubernetes from the pods' server certificate.

    A certificate that was made by hand may fit several domains. In that case, the domain in the manifest is chosen.
    """
    prefix = f"*.kv.{cluster.namespace}.svc."
    manifest = folder / "nodes.yaml"
    hosts = [host for each in read_certificates(folder / TLS_FILES["TLS_CERT"])[:1] for host in hosts_of(each)]
    domains = [host.removeprefix(prefix) for host in hosts if host.startswith(prefix)]
    text = read_file(manifest) if manifest.exists() else b""
    return max(domains, key=lambda domain: f".svc.{domain}:".encode() in text, default=DOMAIN)


def _names_in(leaves: Sequence[Leaf], names: Sequence[str], cluster: Description) -> tuple[str, ...]:
    """Return `names`, followed by the extra host names of those certificates that the description does not list yet.

    A recorded certificate is skipped, since it may still have a name that has just been dropped.
    """
    recorded = {int(each.serial, 16) for each in cluster.issued}
    found = [*names]
    for leaf in leaves:
        for certificate in read_certificates(leaf.path)[:1]:
            if certificate.serial_number not in recorded:
                found += [host for host in hosts_of(certificate) if host not in leaf.hosts]
    return tuple(dict.fromkeys(found))


def _issued_in(admin: Path, cluster: Description) -> tuple[Issued, ...]:
    found = {each.serial: each for each in cluster.issued}
    # Members come first, since a member may have taken over the folder of a removed machine.
    for leaf in all_leaves(admin, replace(cluster, members=(*cluster.members, *reversed(cluster.removed)))):
        for certificate in read_certificates(leaf.path)[:1]:
            serial = f"{certificate.serial_number:x}"
            if serial not in found and certificate.serial_number > 0:
                issuer = next((key_id(ca) for ca in known_cas(cluster, leaf.kind) if is_issued_by(certificate, ca)), "")
                found[serial] = Issued(serial, leaf.kind, leaf.holder, key_id(certificate), issuer)
    for folder in admin, *(each.folder for each in node_leaves(_directory_of(admin), cluster)):
        for kind, name in REVOCATION_LISTS.items():
            for entry in (entry for each in read_revocation_lists(folder / name) for entry in each):
                serial = f"{entry.serial_number:x}"
                since = int(entry.revocation_date_utc.timestamp())
                known = found.get(serial, Issued(serial, kind))
                if entry.serial_number > 0 and not known.revoked_at:
                    found[serial] = replace(known, revoked_at=max(since, 1))
    return tuple(found.values())
