"""Reads and writes the folder that `raftkv setup` makes. client/access/layout.py names its parts.

Each file is replaced in one step, and a key is written before its certificate. So a command that was interrupted can be
repeated. A command locks DIR/admin while it changes the folder. All functions raise Failed.
"""

import json
import os
import re
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass, fields
from hashlib import sha256
from pathlib import Path
from shlex import quote
from typing import Any, Final

from cryptography import x509

from raftkv.client.access.layout import (
    ADMIN,
    APPS,
    CLIENT_CRL,
    DESCRIPTION,
    PEER_CRL,
    PROFILE_ADDRESSES,
    PROFILE_CA,
    PROFILE_CERT,
    member_holder,
)
from raftkv.common.system.text_file import read_limited
from raftkv.core.storage.disk import OS_DISK, locked_directory
from raftkv.tools.certificates import (
    CertifiedKey,
    ExpiredCa,
    PrivateKey,
    common_name,
    load_ca,
    load_key,
    new_certificate,
)
from raftkv.tools.console.program import Failed

CLIENT_CA: Final = "ca"
PEER_CA: Final = "peer-ca"
ADMIN_USER: Final = "root"
FORMS: Final = ("systemd", "compose", "kubernetes")
REPLACED: Final = "replaced"
REVOCATION_LISTS: Final = {CLIENT_CA: CLIENT_CRL, PEER_CA: PEER_CRL}
CA_STEPS: Final = ("trust", "clients", "servers", "drop")
AT_ONCE: Final = "now"
CLIENT_PORT: Final = 2379
DOMAIN: Final = "cluster.local"
DAYS: Final = 5 * 365
CA_DAYS: Final = 10 * 365
SECRET: Final = 0o600
_FORMAT: Final = 2
_RESTORE: Final = "restore it from your copy of this folder"


@dataclass(frozen=True, slots=True)
class Machine:
    """A machine or pod that runs one member, with its addresses."""

    id: int
    name: str
    host: str
    peer_address: str
    client_address: str
    """Where applications reach it."""
    monitoring_address: str
    admin_address: str
    """The address of its client port for the administrator's commands, such as `init`. In Kubernetes this is a
    forwarded port, and elsewhere `client_address`. For a removed machine, this field is cleared once a remaining
    machine is known to be a voter."""
    is_founder: bool
    moving_from: tuple[str, ...] = ()
    """Its earlier client addresses, until its move is complete."""
    first_name: str = ""
    """Its original name if it has moved, and otherwise empty. Compose finds the machine's volumes by this name."""

    @property
    def hosts(self) -> list[str]:
        """Its host, followed by its earlier ones during a move."""
        return [self.host, *(each.rpartition(":")[0].strip("[]") for each in self.moving_from)]

    @property
    def peer_addresses(self) -> list[str]:
        """Its peer address, followed by its earlier ones during a move."""
        former = (each.rpartition(":") for each in self.moving_from)
        return [self.peer_address, *(f"{host}:{int(port) + 1}" for host, _, port in former)]

    @property
    def holder(self) -> str:
        """The name under which its certificates are recorded."""
        return member_holder(self.id)


@dataclass(frozen=True, slots=True)
class Issued:
    """A certificate that the folder has, or has had. `holder` is empty if the certificate is known only from a
    revocation list."""

    serial: str
    """In hexadecimal."""
    kind: str
    """CLIENT_CA or PEER_CA."""
    holder: str = ""
    """A user, or `Machine.holder`."""
    key: str = ""
    issuer: str = ""
    """`key` and `issuer` identify the certificate's key and its CA's key, in the form of `key_id`."""
    revoked_at: int = 0
    """The time of the revocation in seconds since 1970; 0 if the certificate is not revoked."""


@dataclass(frozen=True, slots=True)
class Description:
    """The contents of admin/cluster.json, from which the folder's other files are generated."""

    members: tuple[Machine, ...]
    form: str
    memory_bytes: int
    cluster_id: str | None = None
    """In hexadecimal; None until `init` records it."""
    removed: tuple[Machine, ...] = ()
    image: str = "raftkv"
    namespace: str = "default"
    volume_bytes: int = 0
    """The size of a pod's volume. It stays the same when the memory changes, since Kubernetes refuses to change a
    StatefulSet's volumes."""
    domain: str = DOMAIN
    days: int = 0
    """How many days new certificates are valid. Format 1 lacks this field, so it is 0 until it has been inferred from
    the certificates."""
    names: tuple[str, ...] = ()
    """Further names in the certificates that all nodes show to clients."""
    peer_names: tuple[str, ...] = ()
    ca_step: str = ""
    """The latest step of a CA replacement: one of CA_STEPS, or AT_ONCE. Empty once all files have only the new CAs."""
    has_unknown_serials: bool = False
    """Whether the present CAs may have signed certificates that `issued` lacks."""
    cas: tuple[str, ...] = ()
    peer_cas: tuple[str, ...] = ()
    """`cas` and `peer_cas` are all CAs that the folder has ever trusted, in PEM."""
    issued: tuple[Issued, ...] = ()

    @property
    def has_moved(self) -> bool:
        """Whether any machine has ever changed its address.

        If so, the data directories may differ in the list of founders that they accept.
        """
        return any(each.first_name for each in (*self.members, *self.removed))

    @property
    def founders(self) -> list[Machine]:
        """The founding machines, including removed ones.

        A node's data directory accepts only the list of founders with which it was created.
        """
        return sorted((each for each in (*self.members, *self.removed) if each.is_founder), key=lambda each: each.id)

    @property
    def predecessors(self) -> list[Machine]:
        """The removed machines that may still be the cluster's only members, because their replacements may not have
        joined yet."""
        if any(each.is_founder for each in self.members):
            return []
        holders = {each.holder for each in self.issued if not each.revoked_at}
        names = {each.name for each in self.members}
        return [
            each for each in self.removed if each.holder in holders and each.name not in names and each.admin_address
        ]

    @property
    def client_addresses(self) -> list[str]:
        """The addresses for the profiles of applications and backups."""
        return [each.client_address for each in self.members] + self._former_addresses

    @property
    def admin_addresses(self) -> list[str]:
        """The addresses for the administrator's profile."""
        return [each.admin_address for each in self.members] + self._former_addresses

    @property
    def _former_addresses(self) -> list[str]:
        moving = [address for each in self.members for address in each.moving_from]
        return moving + [each.client_address for each in self.predecessors]


def read_description(admin: Path) -> Description:
    """Read and validate the description in the administrator's folder."""
    path = admin / DESCRIPTION
    with file_errors(path, f"name the folder DIR/{ADMIN} that `raftkv setup DIR` has written"):
        content = read_limited(path)
    try:
        found = {**json.loads(content, object_hook=_with_tuples)}
        if found.pop("format") not in range(1, _FORMAT + 1):
            raise Failed(f"{path}: a later version of raftkv has written it; use that version")
        found |= {key: tuple(Machine(**each) for each in found[key]) for key in ("members", "removed")}
        found["issued"] = tuple(Issued(**each) for each in found.get("issued", ()))
        description = Description(**found)
        if _is_valid(description):
            return description
    except json.JSONDecodeError as error:
        place = f"line {error.lineno}, column {error.colno}"
        raise Failed(f"{path}: {place}: it is not valid JSON ({error.msg}); correct that, or {_RESTORE}") from None
    except ValueError, TypeError, KeyError, RecursionError:
        pass
    raise Failed(f"{path}: it is not the description of a cluster; {_RESTORE}")


def _with_tuples(found: dict[str, Any]) -> dict[str, Any]:
    return {key: tuple(value) if isinstance(value, list) else value for key, value in found.items()}


def _is_valid(cluster: Description) -> bool:
    """Return whether the fields have valid types and values. An invalid one may also raise ValueError or TypeError."""
    bytes.fromhex(cluster.cluster_id or "")
    parts: list[Description | Machine | Issued] = [cluster, *cluster.members, *cluster.removed, *cluster.issued]
    return (
        all(_has_type(getattr(part, field.name), field.type) for part in parts for field in fields(part))
        and bool(cluster.form in FORMS and cluster.members and cluster.founders)
        and cluster.ca_step in ("", *CA_STEPS, AT_ONCE)
        and 0 <= cluster.days <= CA_DAYS
        and all(each.peer_addresses for each in cluster.members)
        and all(name.encode("idna") for name in (*cluster.names, *cluster.peer_names))
        and all(known_cas(cluster, CLIENT_CA) + known_cas(cluster, PEER_CA))
        and all(int(each.serial, 16) > 0 and each.kind in REVOCATION_LISTS for each in cluster.issued)
    )


def _has_type(value: object, annotation: object) -> bool:
    if annotation == tuple[str, ...]:
        return isinstance(value, tuple) and all(isinstance(each, str) for each in value)
    return annotation not in (int, str, bool) or type(value) is annotation


def write_description(admin: Path, description: Description) -> None:
    """Write the description to the administrator's folder, in the current format."""
    write_file(admin / DESCRIPTION, json.dumps({"format": _FORMAT, **asdict(description)}, indent=2).encode() + b"\n")


def app_folder(admin: Path, name: str) -> Path:
    """Return the path of an application's profile."""
    return admin.resolve().parent / APPS / name


# ---- certificates ----------------------------------------------------------------------------------------------------


def read_ca(admin: Path, name: str = CLIENT_CA) -> CertifiedKey:
    """Read a CA's certificate and key. It fails if the CA has expired."""
    certificate, key = admin / f"{name}.pem", admin / f"{name}.key"
    try:
        return load_ca(read_file(certificate), read_file(key))
    except ExpiredCa as error:
        is_unused = name in (CLIENT_CA, PEER_CA) and read_description(admin).ca_step == "servers"
        step = "drop" if is_unused else AT_ONCE
        advice = f"if this computer's clock is right, run `raftkv setup DIR --replace-cas {step}`"
        raise Failed(f"{certificate}: {error}; {advice}") from None
    except ValueError as error:
        raise Failed(f"{certificate} and {key}: {error}; restore them from your copy of this folder") from None


def read_key(path: Path) -> PrivateKey | None:
    """Read a private key, or return None if there is no such file."""
    try:
        return load_key(read_file(path)) if os.path.lexists(path) else None
    except ValueError as error:
        raise Failed(f"{path}: {error}; {_RESTORE}") from None


def read_certificates(path: Path) -> list[x509.Certificate]:
    """Read the certificates of a PEM file. Returns an empty list if the file is missing or damaged."""
    try:
        return x509.load_pem_x509_certificates(read_file(path)) if path.exists() else []
    except ValueError, x509.InvalidVersion:
        return []


def read_revocation_lists(path: Path) -> list[x509.CertificateRevocationList]:
    """Read the revocation lists of a PEM or DER file. Returns an empty list if the file is missing or damaged."""
    content = read_file(path) if path.exists() else b""
    blocks = re.findall(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", content, re.DOTALL)
    try:
        return [*map(x509.load_pem_x509_crl, blocks)] or [x509.load_der_x509_crl(content)]
    except ValueError, x509.InvalidVersion:
        return []


def known_cas(cluster: Description, kind: str) -> list[x509.Certificate]:
    """Return all CAs of this kind that the folder has ever trusted."""
    texts = cluster.cas if kind == CLIENT_CA else cluster.peer_cas
    return [x509.load_pem_x509_certificate(each.encode()) for each in texts]


def other_owner(folder: Path, cluster: Description) -> str:
    """Describe the owner of the profile in this application's folder; return an empty text if it is the application.

    The profile of another user or cluster may have been copied or moved there. A new certificate for that profile's key
    would give the application's rights to everyone who has the key.
    """
    trusted = folder / PROFILE_CA
    own = folder / PROFILE_CERT
    if trusted.exists() and {*read_certificates(trusted)}.isdisjoint(known_cas(cluster, CLIENT_CA)):
        return "another cluster"
    user = common_name(read_file(own)) if own.exists() else ""
    return "" if user in ("", folder.name) else f"the user {user!r}"


def write_addresses(profile: Path, addresses: Sequence[str]) -> None:
    """Write the members' addresses to a profile."""
    write_file(profile / PROFILE_ADDRESSES, "".join(f"{address}\n" for address in addresses).encode())


def write_certificate(path: Path, name: str, hosts: Sequence[str], ca: CertifiedKey, days: int | None = None) -> None:
    """Write a certificate and its key, unless they exist. With `days`, one that exists is renewed for the same key."""
    key = read_key(path.with_suffix(".key"))
    if key is None or days is not None or not path.exists():
        write_pair(path, new_certificate(name, hosts, min(days or DAYS, ca.days_left()), ca, key))


def replace_key(admin: Path, path: Path, content: bytes) -> None:
    """Write a new private key, and keep the former key in admin/replaced/.

    The former key cannot stay beside the new one, since all other folders are copied to their machines.
    """
    if path.exists() and (former := read_file(path)) != content:
        name = f"{path.parent.name}-{path.stem}-{sha256(former).hexdigest()[:12]}.key.old"
        write_file(admin / REPLACED / name, former, SECRET)
    write_file(path, content, SECRET)


def write_pair(certificate: Path, pair: CertifiedKey) -> None:
    """Write a certificate, and first its key unless that file exists."""
    if not os.path.lexists(key := certificate.with_suffix(".key")):
        with file_errors(certificate):
            certificate.unlink(missing_ok=True)  # an existing certificate belongs to a lost key
        write_file(key, pair.key_pem(), SECRET)
    write_file(certificate, pair.certificate_pem())


# ---- files -----------------------------------------------------------------------------------------------------------


def exposed_keys(admin: Path) -> list[str]:
    """Return a warning if other users can read the administrator's keys, as after `git clone`."""
    with suppress(OSError):
        folder = admin.resolve().parent if admin.resolve().name == ADMIN else admin
        may_enter = admin.stat().st_mode & folder.stat().st_mode
        for enter, read in (stat.S_IXGRP, stat.S_IRGRP), (stat.S_IXOTH, stat.S_IROTH):
            if may_enter & enter and any(key.stat().st_mode & read for key in admin.glob("*.key")):
                fix = f"chmod -R go-rwx {quote(str(folder))}"
                return [f"the keys in {admin} give access to all data, and are readable by other users; run: {fix}"]
    return []


def read_file(path: Path) -> bytes:
    """Return the contents of a file of the folder."""
    with file_errors(path, f"correct that, or {_RESTORE}"):
        return read_limited(path)


def write_file(path: Path, content: bytes, mode: int = 0o644) -> None:
    """Replace the file atomically and durably, unless it has this content."""
    temporary = path.with_name(f".{path.name}.new")
    with file_errors(path):
        if path.exists() and path.stat().st_size == len(content) and path.read_bytes() == content:
            return
        _make_folder(path.parent)
        temporary.unlink(missing_ok=True)
        try:
            with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                file.write(content)
                file.flush()
                os.fsync(file.fileno())
            OS_DISK.replace(str(temporary), str(path))
        except BaseException:
            with suppress(OSError):
                temporary.unlink()
            raise
        OS_DISK.sync_directory(str(path.parent))


@contextmanager
def locked(folder: Path, on_wait: Callable[[], object] = lambda: None) -> Iterator[None]:
    """Lock the folder, waiting while another command holds the lock. A missing folder is created."""
    with ExitStack() as held:
        with file_errors(folder):
            _make_folder(folder)
            held.enter_context(locked_directory(folder, on_wait))
        yield


def _make_folder(folder: Path) -> None:
    if not folder.is_dir():
        _make_folder(folder.parent)
        folder.mkdir(0o700, exist_ok=True)
        OS_DISK.sync_directory(str(folder.parent))


@contextmanager
def file_errors(path: Path, advice: str = "correct that, and repeat the command") -> Iterator[None]:
    """Turn an OSError into Failed, with the file's name and this advice."""
    try:
        yield
    except OSError as error:
        raise Failed(f"{error.filename or path}: {error.strerror}; {advice}") from None
