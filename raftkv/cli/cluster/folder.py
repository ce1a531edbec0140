"""Reads and writes the folder that `raftkv setup` makes.

    DIR/<machine>/      what one machine needs
    DIR/admin/          the profile of the user root, the keys of both CAs, and the cluster's description
    DIR/apps/<name>/    an application's profile

Each file is replaced in one step, and a key is written before its certificate and never again. So a command that was
interrupted can be repeated, and a renewal never leaves a certificate beside the wrong key. All functions raise Failed.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Final

from raftkv.cli.program import Failed
from raftkv.node.certificates import CertifiedKey, PrivateKey, common_name, load_ca, load_key, new_certificate
from raftkv.storage.disk import OS_DISK

ADMIN: Final = "admin"
APPS: Final = "apps"
DESCRIPTION: Final = "cluster.json"
CLIENT_CA: Final = "ca"
PEER_CA: Final = "peer-ca"
ADMIN_USER: Final = "root"
BACKUP_USER: Final = "raftkv.backup"
FORMS: Final = ("systemd", "compose", "kubernetes")
DAYS: Final = 365
SECRET: Final = 0o600
_FORMAT: Final = 1
_RESTORE: Final = "restore it from your copy of this folder"


@dataclass(frozen=True, slots=True)
class Machine:
    id: int
    name: str
    host: str
    peer_address: str
    client_address: str
    """Where applications reach it."""
    monitoring_address: str
    admin_address: str
    """Where the administrator's commands, such as `init`, reach its port for clients. In Kubernetes that is a forwarded
    port, and elsewhere `client_address`."""
    is_founder: bool


@dataclass(frozen=True, slots=True)
class Description:
    members: tuple[Machine, ...]
    form: str
    memory_bytes: int
    cluster_id: str | None = None
    """In hexadecimal; None until `init` records it."""
    removed: tuple[Machine, ...] = ()
    image: str = "raftkv"
    namespace: str = "default"
    volume_bytes: int = 0
    """Does not follow a later change of the memory, since Kubernetes refuses to change a StatefulSet's volumes."""

    @property
    def founders(self) -> list[Machine]:
        """Including removed ones: a data directory accepts only the list with which it was created."""
        return sorted((each for each in (*self.members, *self.removed) if each.is_founder), key=lambda each: each.id)

    @property
    def client_addresses(self) -> list[str]:
        """For the profiles of applications."""
        return [each.client_address for each in self.members]


def read_description(admin: Path) -> Description:
    path = admin / DESCRIPTION
    with file_errors(path, f"name the folder DIR/{ADMIN} that `raftkv setup DIR` has written"):
        content = path.read_bytes()
    try:
        found = {**json.loads(content)}
        if found.pop("format") != _FORMAT:
            raise Failed(f"{path}: a later version of raftkv has written it; use that version")
        found |= {key: tuple(Machine(**each) for each in found[key]) for key in ("members", "removed")}
        description = Description(**found)
        if _is_valid(description):
            return description
    except (ValueError, TypeError, KeyError):
        pass
    raise Failed(f"{path}: it is not the description of a cluster; {_RESTORE}")


def _is_valid(description: Description) -> bool:
    bytes.fromhex(description.cluster_id or "")
    parts: list[Description | Machine] = [description, *description.members, *description.removed]
    return bool(description.form in FORMS and description.members and description.founders) and all(
        type(getattr(part, field.name)).__name__ == field.type
        for part in parts
        for field in fields(part)
        if field.type in ("int", "str", "bool")
    )


def write_description(admin: Path, description: Description) -> None:
    write_file(admin / DESCRIPTION, json.dumps({"format": _FORMAT, **asdict(description)}, indent=2).encode() + b"\n")


def app_folder(admin: Path, name: str) -> Path:
    return admin.resolve().parent / APPS / name


# ---- certificates ----------------------------------------------------------------------------------------------------


def read_ca(admin: Path, name: str = CLIENT_CA) -> CertifiedKey:
    certificate, key = admin / f"{name}.pem", admin / f"{name}.key"
    try:
        return load_ca(read_file(certificate), read_file(key))
    except ValueError as error:
        raise Failed(f"{certificate} and {key}: {error}; restore them from your copy of this folder") from None


def read_key(path: Path) -> PrivateKey | None:
    """None if there is no such file."""
    try:
        return load_key(read_file(path)) if os.path.lexists(path) else None
    except ValueError as error:
        raise Failed(f"{path}: {error}; {_RESTORE}") from None


def other_owner(folder: Path, ca: CertifiedKey) -> str:
    """Whose profile has been copied or moved to this application's folder; empty if nobody's. A new certificate for its
    key would give the application's rights to all who have that key."""
    trusted, own = folder / "ca.pem", folder / "client.pem"
    if trusted.exists() and b"".join(ca.certificate_pem().split()) not in b"".join(read_file(trusted).split()):
        return "another cluster"
    user = common_name(read_file(own)) if own.exists() else ""
    return "" if user in ("", folder.name) else f"the user {user!r}"


def write_profile(folder: Path, user: str, addresses: Sequence[str], ca: CertifiedKey, days: int | None = None) -> None:
    """Write a profile, or complete it. `days` is as for `write_certificate`."""
    if not os.path.lexists(folder / "ca.pem"):  # while a CA is replaced, the file has two
        write_file(folder / "ca.pem", ca.certificate_pem())
    write_certificate(folder / "client.pem", user, (), ca, days)
    write_file(folder / "addresses", "".join(f"{address}\n" for address in addresses).encode())


def write_certificate(path: Path, name: str, hosts: Sequence[str], ca: CertifiedKey, days: int | None = None) -> None:
    """Write a certificate and its key, unless they exist. With `days`, one that exists is renewed for the same key."""
    with locked(path.parent):
        key = read_key(path.with_suffix(".key"))
        if key is None or days is not None or not path.exists():
            write_pair(path, new_certificate(name, hosts, min(days or DAYS, ca.days_left()), ca, key))


def write_pair(certificate: Path, pair: CertifiedKey) -> None:
    if not os.path.lexists(key := certificate.with_suffix(".key")):
        with file_errors(certificate):
            certificate.unlink(missing_ok=True)  # it is that of a lost key
        write_file(key, pair.key_pem(), SECRET)
    write_file(certificate, pair.certificate_pem())


# ---- files -----------------------------------------------------------------------------------------------------------


def read_file(path: Path) -> bytes:
    with file_errors(path, f"correct that, or {_RESTORE}"):
        return path.read_bytes()


def write_file(path: Path, content: bytes, mode: int = 0o644) -> None:
    """Replace the file atomically and durably, unless it has this content."""
    temporary = path.with_name(f".{path.name}.new")
    with file_errors(path):
        if path.exists() and path.read_bytes() == content:
            return
        _make_folder(path.parent)
        temporary.unlink(missing_ok=True)
        try:
            with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                file.write(content)
                file.flush()
                os.fsync(file.fileno())
            os.replace(temporary, path)
        except BaseException:
            with suppress(OSError):
                temporary.unlink()
            raise
        OS_DISK.sync_directory(str(path.parent))


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Create the folder, and wait until no other command has locked it."""
    import fcntl  # here, because Windows has none

    with file_errors(folder):
        _make_folder(folder)
        descriptor = os.open(folder, os.O_RDONLY)
    try:
        with suppress(OSError):  # NFS can't lock a directory
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _make_folder(folder: Path) -> None:
    if not folder.is_dir():
        _make_folder(folder.parent)
        folder.mkdir(0o700, exist_ok=True)
        OS_DISK.sync_directory(str(folder.parent))


@contextmanager
def file_errors(path: Path, advice: str = "correct that, and repeat the command") -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Failed(f"{error.filename or path}: {error.strerror}; {advice}") from None
