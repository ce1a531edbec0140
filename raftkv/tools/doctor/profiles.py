"""Compares the profiles in the folder of `raftkv setup` with the members' TLS files, if DOCTOR runs with DIR/admin."""

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from raftkv.client.access.layout import (
    BACKUP_PROFILE,
    CLIENT_CRL,
    DESCRIPTION,
    KUBERNETES,
    PROFILE_CA,
    PROFILE_CERT,
    PROFILE_KEY,
    app_profiles,
    is_profile,
)
from raftkv.client.internal import settings_of
from raftkv.common.rpc.tls.client import ClientTls
from raftkv.common.rpc.tls.der import parse_pem
from raftkv.common.rpc.tls.trust import is_signed_by
from raftkv.common.system.text_file import read_limited
from raftkv.tools.doctor.view import ExaminedCluster
from raftkv.wire.raft_pb2 import Certificates


def admin_folder(view: ExaminedCluster) -> Path | None:
    profile = None if view.client is None else settings_of(view.client).profile
    return profile.resolve() if profile is not None and (profile / DESCRIPTION).exists() else None


def other_profiles(view: ExaminedCluster) -> list[Path]:
    """Return the profiles of the applications and of the machines' backups, except those of removed machines."""
    if (admin := admin_folder(view)) is None:
        return []
    machines = [KUBERNETES]
    # `raftkv setup` explains a damaged description.
    with suppress(OSError, ValueError, TypeError, KeyError, RecursionError):
        machines += [str(each["name"]) for each in json.loads(read_limited(admin / DESCRIPTION))["members"]]
    backups = (admin.parent / name / BACKUP_PROFILE for name in machines)
    return [*app_profiles(admin.parent), *filter(is_profile, backups)]


def why_locked_out(profile: Path, member: Certificates.InUse) -> str:
    """Why a client with this profile could not connect, apart from dates and host names; empty if it could."""
    try:
        files = profile / PROFILE_CA, profile / PROFILE_CERT, profile / PROFILE_KEY
        chain = ClientTls(*files, crl=profile / CLIENT_CRL).chain
        cas = parse_pem(read_limited(profile / PROFILE_CA))
    except (OSError, ValueError) as error:
        return str(error)
    if any(f"{each.serial:x}" in member.revoked for each in chain):
        return "the certificate is revoked"
    if member.cas and not _leads_to([each.der for each in chain], member.cas):
        return "the node does not trust the CA of client.pem"
    return (
        "" if _leads_to(member.chain, [each.der for each in cas]) else "ca.pem lacks the CA of the node's certificate"
    )


def _leads_to(chain: Sequence[bytes], cas: Sequence[bytes]) -> bool:
    return any(each == ca or is_signed_by(each, ca) for each in chain for ca in cas)
