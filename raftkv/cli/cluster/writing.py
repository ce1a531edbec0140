"""Brings the folder of `raftkv setup` into line with a description. All functions raise Failed."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.cli.cluster import kubernetes
from raftkv.cli.cluster.folder import (
    ADMIN,
    ADMIN_USER,
    APPS,
    BACKUP_USER,
    CLIENT_CA,
    DAYS,
    PEER_CA,
    SECRET,
    Description,
    locked,
    other_owner,
    read_ca,
    read_description,
    read_file,
    read_key,
    write_certificate,
    write_description,
    write_file,
    write_pair,
    write_profile,
)
from raftkv.cli.cluster.node_settings import BACKUP_PROFILE, TLS_FILES
from raftkv.cli.cluster.texts import Texts
from raftkv.cli.program import Failed
from raftkv.node.certificates import CertifiedKey, new_ca

CA_DAYS: Final = 3650


class _NodeFolder(NamedTuple):
    name: str
    common_name: str
    """No application's name has a dot, so a node's certificate logs in as nobody."""
    peer_hosts: list[str]
    server_hosts: list[str]


def write_folder(directory: Path, cluster: Description, before: Description | None, days: int | None) -> list[str]:
    """With `days`, all certificates are renewed. Returns notes for the user."""
    admin = directory / ADMIN
    texts = Texts(cluster, before)
    if before is None:
        write_description(admin, cluster)  # first, so that a repeated command recognizes the folder
    client_ca, peer_ca = (_ca(directory, name) for name in (CLIENT_CA, PEER_CA))
    write_profile(admin, ADMIN_USER, [each.admin_address for each in cluster.members], client_ca, days)
    for node in _node_folders(cluster):
        folder = directory / node.name
        # A machine that is added again may have left expired certificates.
        own_days = days if node in _node_folders(before or cluster) else days or DAYS
        for name in TLS_FILES["TLS_CA"], TLS_FILES["PEER_TLS_CA"]:
            write_file(folder / name, read_file(admin / name))
        write_certificate(folder / TLS_FILES["TLS_CERT"], node.common_name, node.server_hosts, client_ca, own_days)
        write_certificate(folder / TLS_FILES["PEER_TLS_CERT"], node.common_name, node.peer_hosts, peer_ca, own_days)
        write_profile(folder / BACKUP_PROFILE, BACKUP_USER, cluster.client_addresses, client_ca, own_days)
        if cluster.form == "kubernetes":
            write_file(folder / "secrets.yaml", kubernetes.secrets(cluster, folder).encode(), SECRET)
    for folder in app_folders(directory):
        write_profile(folder, folder.name, cluster.client_addresses, client_ca, days)
    notes = texts.write(directory)
    notes += [
        f"Warning: {folder} is left as it is, since it is a profile of {owner}."
        for folder, owner in _other_owners(directory).items()
        if owner
    ]
    if before not in (None, cluster):  # last, so that a repeated command sees the same change
        with locked(admin):  # `init` may have recorded the id meanwhile
            write_description(admin, replace(cluster, cluster_id=read_description(admin).cluster_id))
    return notes


def app_folders(directory: Path) -> list[Path]:
    return [folder for folder, owner in _other_owners(directory).items() if not owner]


def _other_owners(directory: Path) -> dict[Path, str]:
    ca = read_ca(directory / ADMIN)
    folders = sorted(certificate.parent for certificate in (directory / APPS).glob("*/client.pem"))
    named = [each for each in folders if re.fullmatch("[a-z0-9-]{1,64}", each.name)]  # not a copy such as shop.old
    return {each: other_owner(each, ca) for each in named}


def _node_folders(cluster: Description) -> list[_NodeFolder]:
    if cluster.form == "kubernetes":
        hosts = kubernetes.peer_hosts(cluster), kubernetes.server_hosts(cluster)
        return [_NodeFolder(kubernetes.FOLDER, "raftkv.member", *hosts)]
    return [_NodeFolder(each.name, f"raftkv.member-{each.id}", [each.host], [each.host]) for each in cluster.members]


def _ca(directory: Path, name: str) -> CertifiedKey:
    admin = directory / ADMIN
    if not os.path.lexists(path := admin / f"{name}.pem"):
        if (admin / "client.pem").exists() or any(directory.glob("*/peer.pem")):
            raise Failed(
                f"{path} is missing, and no node would trust a new CA; restore it from your copy of this folder"
            )
        key = read_key(path.with_suffix(".key"))
        write_pair(path, new_ca(f"raftkv {name} {os.urandom(4).hex()}", CA_DAYS, key=key))
    return read_ca(admin, name)
