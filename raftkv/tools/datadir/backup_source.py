"""Reads what an operator names as a backup: a file, or the data directory of a stopped node with its log."""

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from hashlib import blake2b
from pathlib import Path
from typing import Final

from raftkv.core.storage.damage import is_damage
from raftkv.core.storage.data_directory import RECOVERY, NoStoppedNode, files_of, is_data, is_replaced, stopped_node
from raftkv.core.storage.diverged import DIVERGED
from raftkv.core.storage.interface import OtherVersion, StorageError
from raftkv.core.storage.snapshot_file import is_snapshot
from raftkv.core.storage.superseded import SUPERSEDED
from raftkv.server.api.etcd.database.reading import Progress
from raftkv.tools.console.program import Failed
from raftkv.tools.datadir.restore import Backup, Survivor, read_backup, read_until_damage

_LISTED: Final = 3
_SUFFIXES: Final = (".raftkv", ".raftkv.zst")


def read_source(path: str, progress: Progress) -> Backup:
    """Read a backup file or a stopped node's data directory, without changing it. Raises Failed."""
    directory = Path(files_of(path))
    if _is_data_directory(directory):
        return _read_directory(directory)
    if kept := kept_folders(directory):
        raise Failed(f"{directory}: has only data that were set aside; name its folder {' or '.join(kept)}")
    # Sort by name: a backup's name begins with its time, and unlike the modification time it survives copying.
    if backups := sorted((name for name in _names(directory) if name.endswith(_SUFFIXES)), reverse=True):
        newest = ", ".join(str(directory / name) for name in backups[:_LISTED])
        raise Failed(f"{path}: is a folder; name one of the backup files in it, of which the newest are {newest}")
    backup = read_backup(path, progress)
    file = Path(path).resolve()
    if is_snapshot(file.name) and _is_data_directory(file.parent):
        warning = (
            f"{path} is only a node's snapshot, and lacks the writes after entry {backup.state.applied_index}, which "
            f"are in its log; to get them too, name the directory {file.parent}"
        )
        return replace(backup, warnings=[*backup.warnings, warning])
    return backup


def kept_folders(directory: Path) -> list[str]:
    """Return the names of the subfolders in which earlier recoveries have kept the replaced files."""
    return sorted(name for name in _names(directory) if is_replaced(name) and _names(directory / name))


def doubts(found: Survivor, directory: Path) -> Iterator[str]:
    """Yield the reasons why a member's data may be incomplete or wrong."""
    identity = found.identity
    last = found.last.index
    committed = found.commit_index
    if found.damage:
        yield f"the rest of its log can't be read: {found.damage}"
    if committed > last:
        yield f"it has lost the committed entries {last + 1} to {committed}, and any later ones"
    configuration = found.configuration
    member = identity.member_id
    if member not in configuration.voters or not configuration.allows_incarnation(member, identity.incarnation):
        yield "it has no vote, so it may lack much of the data, even the users; prefer a voter or a backup"
    if (directory / DIVERGED).exists():
        yield "its data have differed from those of the majority"


def _names(directory: Path) -> list[str]:
    with suppress(OSError):
        return os.listdir(directory)
    return []


def _is_data_directory(directory: Path) -> bool:
    return any(name == RECOVERY or (is_data(name) and not is_snapshot(name)) for name in _names(directory))


def _read_directory(directory: Path) -> Backup:
    try:
        with stopped_node(str(directory)) as node:
            found = read_until_damage(node)
    except (NoStoppedNode, OtherVersion) as error:
        raise Failed(str(error)) from None
    except StorageError as error:
        advice = "name another member's directory, or a backup" if is_damage(error) else "let this user read it"
        raise Failed(f"{error.problem}; {advice}") from None
    if not found.last.index:
        others = "".join(f"its folder {name}, " for name in kept_folders(directory))
        problem = found.damage or f"{directory}: its log is empty"
        raise Failed(f"{problem}; name {others}another member's directory, or a backup")
    warnings = [f"{directory}: {doubt}" for doubt in doubts(found, directory)]
    if (directory / SUPERSEDED).exists():
        warnings.append(f"{directory}: another cluster has taken its place, and may have newer writes")
    # Within a cluster, the last entry determines the whole log (paper, 5.3).
    position = b"%s %d %d" % (found.state.cluster_id, found.last.term, found.last.index)
    addresses = {**found.configuration.addresses, found.identity.member_id: found.address}
    configuration = replace(found.configuration, addresses=addresses)
    return Backup(found.state, blake2b(position, digest_size=16).digest(), False, warnings, configuration)
