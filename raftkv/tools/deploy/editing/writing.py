"""Updates the folder of `raftkv setup` to match a description. All functions raise Failed.

The description is written first. So an interruption never loses a serial number, and never leaves the files of a step
that the description has not recorded.
"""

import os
from collections.abc import Iterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Final

from raftkv.client.access.layout import ADMIN
from raftkv.core.storage.disk import OS_DISK
from raftkv.tools.certificates import as_pem, hosts_of
from raftkv.tools.deploy.editing.history import History
from raftkv.tools.deploy.editing.inventory import (
    NodeLeaves,
    app_folders,
    node_leaves,
    other_owners,
    profile_leaf,
    with_inventory,
)
from raftkv.tools.deploy.editing.issuing import KINDS, Issuer, clear_next_cas, prepare_cas, write_cas
from raftkv.tools.deploy.folder import (
    ADMIN_USER,
    AT_ONCE,
    REPLACED,
    REVOCATION_LISTS,
    SECRET,
    Description,
    read_certificates,
    read_description,
    read_file,
    write_description,
    write_file,
)
from raftkv.tools.deploy.rendering import kubernetes
from raftkv.tools.deploy.rendering.updating import Texts, read_record

DROPPED_CAS: Final = "dropped-cas.pem"


def write_folder(
    directory: Path, cluster: Description, before: Description | None, renews: bool
) -> tuple[Description, list[str]]:
    """Write all files that the description calls for.

    Returns the description as it is recorded, and notes for the user.
    """
    admin = directory / ADMIN
    # Texts needs the description as it is stored. `before` also has what was inferred from the certificates.
    texts = Texts(directory, cluster, before and read_description(admin))
    if before is None:
        write_description(admin, before := cluster)  # so that a repeated command recognizes the folder
    prepare_cas(admin, cluster.ca_step, before.ca_step)
    texts.record_former()
    _record_settings(directory, before)
    _rename_folders(directory, cluster, before)
    try:
        write_description(admin, cluster)
    except BaseException:
        # Undo the renaming. Otherwise the next command would generate the missing folder again, without the operator's
        # edits.
        _rename_folders(directory, read_description(admin), cluster)
        raise
    write_cas(admin, cluster.ca_step)
    cluster = with_inventory(admin, cluster)
    issuer = Issuer(admin, cluster, renews)
    # Profiles come first, so that each has its new key before a revocation list revokes the old one.
    issuer.write_profile(profile_leaf(admin, ADMIN_USER), cluster.admin_addresses)
    for folder in app_folders(directory, cluster):
        issuer.write_profile(profile_leaf(folder, folder.name), cluster.client_addresses)
    issuer.write_revocation_lists()
    for folder in app_folders(directory, cluster):
        issuer.copy_revocation_list(folder)
    for node in node_leaves(directory, cluster):
        _write_node(admin, cluster, issuer, node)
    notes = texts.write() + [
        f"Warning: {folder} is left as it is, since it is a profile of {owner}."
        for folder, owner in other_owners(directory, cluster).items()
        if owner
    ]
    _record_settings(directory, cluster)
    notes += _missing_names(directory, cluster)
    if cluster.ca_step in ("drop", AT_ONCE):
        cluster = replace(cluster, ca_step="", has_unknown_serials=False)
    write_description(admin, cluster := with_inventory(admin, cluster))
    if not cluster.ca_step:
        clear_next_cas(admin)
    return cluster, notes


def _record_settings(directory: Path, cluster: Description) -> None:
    if cluster.form == "kubernetes":
        return
    history = History(directory)
    history.add_folder(cluster, read_record(directory))
    history.save()


def _write_node(admin: Path, cluster: Description, issuer: Issuer, node: NodeLeaves) -> None:
    for name in *(f"{kind}.pem" for kind in KINDS), *REVOCATION_LISTS.values():
        write_file(node.folder / name, read_file(admin / name))
    issuer.certify(node.server)
    issuer.certify(node.peer)
    issuer.write_profile(node.backup, cluster.client_addresses)
    issuer.copy_revocation_list(node.backup.path.parent)
    if cluster.form == "kubernetes":
        write_file(node.folder / "secrets.yaml", kubernetes.secrets(cluster, node.folder).encode(), SECRET)
    elif issuer.dropped:
        write_file(node.folder / DROPPED_CAS, as_pem(*issuer.dropped))
    else:
        (node.folder / DROPPED_CAS).unlink(missing_ok=True)


def _missing_names(directory: Path, cluster: Description) -> Iterator[str]:
    for leaf in (leaf for node in node_leaves(directory, cluster) for leaf in node):
        if missing := " ".join(sorted({*leaf.hosts} - {*hosts_of(read_certificates(leaf.path)[0])})):
            yield f"Warning: {leaf.path} is of another CA, and lacks {missing}; replace it, or use --renew."


def _rename_folders(directory: Path, cluster: Description, before: Description) -> None:
    """Rename the folders of machines that have moved, so that they keep their keys and the operator's edits."""
    names = {each.id: each.name for each in before.members}
    kept = directory / ADMIN / REPLACED
    for machine in cluster.members:
        old, new = directory / names.get(machine.id, machine.name), directory / machine.name
        if old != new and old.exists():
            if os.path.lexists(new):  # a removed machine had this name
                kept.mkdir(0o700, exist_ok=True)
                new.rename(next(path for n in count(1) if not (path := kept / f"{new.name}-{n}").exists()))
            old.rename(new)
            OS_DISK.sync_directory(str(directory))
