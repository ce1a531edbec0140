"""Names the parts of a profile, and of the folder that `raftkv setup` writes and DOCTOR checks.

DIR/admin/              the profile of the user root, the CAs, their revocation lists, and the cluster's description
DIR/apps/<name>/        an application's profile
DIR/<machine>/          what one machine needs; all pods share DIR/kubernetes/
DIR/<machine>/backup/   the profile of its scheduled backups
"""

import os
import re
from pathlib import Path
from typing import Final, NamedTuple

PROFILE_ADDRESSES: Final = "addresses"
PROFILE_CA: Final = "ca.pem"
PROFILE_CERT: Final = "client.pem"
PROFILE_KEY: Final = "client.key"

ADMIN: Final = "admin"
APPS: Final = "apps"
KUBERNETES: Final = "kubernetes"
BACKUP_PROFILE: Final = "backup"
DESCRIPTION: Final = "cluster.json"
CLIENT_CRL: Final = "crl.pem"
PEER_CRL: Final = "peer-crl.pem"

BACKUP_USER: Final = "raftkv.backup"


class TlsFiles(NamedTuple):
    ca: Path
    cert: Path
    key: Path


def has_layout_of_secret(profile: Path) -> bool:
    """Whether the profile's files have the names of a TLS Secret in Kubernetes, as cert-manager writes it."""
    return not is_profile(profile) and os.path.lexists(profile / "tls.crt")


def tls_files_of(profile: Path) -> TlsFiles:
    if has_layout_of_secret(profile):
        return TlsFiles(profile / "ca.crt", profile / "tls.crt", profile / "tls.key")
    return TlsFiles(profile / PROFILE_CA, profile / PROFILE_CERT, profile / PROFILE_KEY)


def revocation_list_for(ca: Path | None, cert: Path | None) -> Path | None:
    """Return the place of the revocation list in the profile that has this CA file or this certificate; None if neither
    is in a profile.

    The list is found by these files, since they are all that a pickled client, or the program that a command runs,
    knows of the profile.
    """
    for file in filter(None, (ca, cert)):
        folder = file.parent
        files = tls_files_of(folder)
        if file in files and (os.path.lexists(files.cert) or os.path.lexists(folder / PROFILE_ADDRESSES)):
            return folder / CLIENT_CRL
    return None


def member_holder(id: int) -> str:
    """Return the name in a member's certificates. It has a dot, which no application's name has, so these certificates
    can't be used to log in as a user.
    """
    return f"raftkv.member-{id}"


def ca_name(kind: str) -> str:
    """Return a name for a new CA. It is random, since OpenSSL tells CAs apart by their names."""
    return f"raftkv {kind} {os.urandom(4).hex()}"


def is_from_setup(issuer: bytes) -> bool:
    """Whether a certificate's issuer has a name that `ca_name` has returned."""
    return re.search(rb"raftkv (peer-)?ca [0-9a-f]{8}", issuer) is not None


def is_app_name(name: str) -> bool:
    """Whether an application may have this name. It becomes a certificate's common name, so it has at most 64
    characters."""
    return re.fullmatch("[a-z0-9-]{1,64}", name) is not None


def is_profile(folder: Path) -> bool:
    """Whether the folder has a client certificate. A broken link counts too, so that the profile is reported or
    repaired, and not overlooked."""
    return os.path.lexists(folder / PROFILE_CERT)


def app_profiles(directory: Path) -> list[Path]:
    """The applications' profiles in DIR, without copies such as shop.old."""
    return sorted(each for each in (directory / APPS).glob("*") if is_app_name(each.name) and is_profile(each))
