"""Implements `raftkv-node --check`: the checks that a starting node makes when it opens its directory and its ports.

It takes no lock, writes nothing, and asks no other member, so it can run beside the node.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from raftkv.config import ConfigError
from raftkv.node.opening import Start
from raftkv.node.ports import plan_ports
from raftkv.node.tls import check_own_certificate
from raftkv.protocol.endpoints import parse_endpoints
from raftkv.storage.data_directory import IDENTITY, RECOVERY, DataDirectory, check_owner, read_identity
from raftkv.storage.disk import disk_errors
from raftkv.storage.diverged import refuse_diverged
from raftkv.storage.interface import Damaged, Identity, StorageError
from raftkv.storage.superseded import refuse_superseded


def identity_at_start(directory: Path) -> Identity | None:
    """Return the identity that a starting node would have, after it has completed any interrupted recovery."""
    return read_identity(directory / RECOVERY) or read_identity(directory)


def check_start(start: Start) -> None:
    """Check the directory, the ports and the certificate as a starting node would.

    Raises ConfigError or StorageError.
    """
    _check_directory(start)
    is_known = start.known is not None and start.known.member_id == start.id
    address = start.known.own_address if start.known and is_known else (start.founders or {}).get(start.id, "")
    if address or start.config.listen:
        plan_ports(start.config, address)
    if address and len(start.founders or ()) != 1:
        _check_certificate(start, address)


def _check_directory(start: Start) -> None:
    path = os.path.abspath(start.directory)
    directory = DataDirectory(path)
    nearest = next(each for each in (Path(path), *Path(path).parents) if os.path.lexists(each))
    if not os.path.isdir(nearest) or not os.access(nearest, os.W_OK | os.X_OK):
        raise StorageError(f"{nearest}: is no directory in which this user may write", "correct that, or name another")
    if not os.path.isdir(path) or os.path.isdir(directory.path_of(RECOVERY)):
        return
    refuse_diverged(path)
    refuse_superseded(path)
    with disk_errors(path):
        if IDENTITY not in (names := directory.names()):
            directory.refuse_foreign_files(names)
        else:
            with suppress(Damaged):  # a leader repairs a damaged identity
                directory.read_identity()
    if start.founders is not None or not directory.is_empty():
        check_owner(path, start.known, start.id)


def _check_certificate(start: Start, address: str) -> None:
    try:
        check_own_certificate(start.tls, address)
    except ConfigError:
        # A joining node that has moved learns its new address from the leader. `--check` asks no leader, so it also
        # accepts a certificate for the advertised client address.
        advertised = parse_endpoints(start.config.client_advertise)
        if start.founders is not None or not advertised:
            raise
        check_own_certificate(start.tls, advertised[0].address)
