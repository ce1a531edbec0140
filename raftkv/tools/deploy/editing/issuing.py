"""Keeps the folder's CAs, and signs its certificates and revocation lists. All functions raise Failed.

`ca.pem` and `peer-ca.pem` contain the trusted CAs, and the key file beside each belongs to its first CA. While the CAs
are being replaced, the new ones are also in `next-ca.pem` and `next-peer-ca.pem`. The description's `ca_step` then
decides whether the old or the new CA signs a certificate.
"""

import os
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from cryptography import x509

from raftkv.client.access.layout import CLIENT_CRL, PROFILE_CA, PROFILE_CERT, ca_name
from raftkv.tools.certificates import (
    CertifiedKey,
    PrivateKey,
    as_pem,
    hosts_of,
    key_id,
    new_ca,
    new_certificate,
    new_revocation_list,
)
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.editing.inventory import Leaf
from raftkv.tools.deploy.folder import (
    AT_ONCE,
    CA_DAYS,
    CLIENT_CA,
    PEER_CA,
    REVOCATION_LISTS,
    Description,
    known_cas,
    read_ca,
    read_certificates,
    read_file,
    read_key,
    read_revocation_lists,
    replace_key,
    write_addresses,
    write_certificate,
    write_file,
    write_pair,
)
from raftkv.tools.doctor.certificates import is_issued_by

KINDS: Final = (CLIENT_CA, PEER_CA)
_WITH_BOTH: Final = ("trust", "clients", "servers")


def read_next_ca(admin: Path, kind: str) -> CertifiedKey:
    """Read the CA of this kind that is replacing the present one."""
    return read_ca(admin, f"next-{kind}")


def prepare_cas(admin: Path, step: str, former_step: str) -> None:
    """Create or check the CAs that a step needs, before the description records that step.

    No CA becomes trusted here.
    """
    for kind in KINDS if step != AT_ONCE else ():
        if step != "drop":
            _create_if_new(admin, kind)
            read_ca(admin, kind)
        if step and not former_step:
            _replace_pair(admin, admin / f"next-{kind}.pem", _new_ca(kind))
        elif step:
            read_next_ca(admin, kind)


def write_cas(admin: Path, step: str) -> None:
    """Write the CAs that are trusted at this step of their replacement."""
    for kind in KINDS if step else ():
        # AT_ONCE creates fresh CAs. It is used after a leak, which also exposes the next CAs of an unfinished
        # replacement.
        path = admin / f"{kind}.pem"
        new = _new_ca(kind) if step == AT_ONCE else read_next_ca(admin, kind)
        if step in _WITH_BOTH:
            write_file(path, as_pem(*dict.fromkeys([*read_certificates(path), new.certificate])))
        else:
            _replace_pair(admin, path, new)


def clear_next_cas(admin: Path) -> None:
    """Delete the files of the next CAs after a replacement. A key that was never used moves to admin/replaced/."""
    for kind in KINDS:
        if (key := admin / f"next-{kind}.key").exists():
            replace_key(admin, key, read_file(admin / f"{kind}.key"))  # archives an unused key
            key.unlink()
        key.with_suffix(".pem").unlink(missing_ok=True)


def _create_if_new(admin: Path, kind: str) -> None:
    if not os.path.lexists(path := admin / f"{kind}.pem"):
        if (admin / PROFILE_CERT).exists() or any(admin.parent.glob("*/peer.pem")):
            raise Failed(
                f"{path} is missing, and no node would trust a new CA; restore it from your copy of this folder"
            )
        write_pair(path, _new_ca(kind, read_key(path.with_suffix(".key"))))


def _new_ca(kind: str, key: PrivateKey | None = None) -> CertifiedKey:
    return new_ca(ca_name(kind), CA_DAYS, key=key)


def _replace_pair(admin: Path, path: Path, pair: CertifiedKey) -> None:
    replace_key(admin, path.with_suffix(".key"), pair.key_pem())
    write_file(path, pair.certificate_pem())


class Issuer:
    """Signs certificates and revocation lists, with the CAs that the description's step calls for."""

    def __init__(self, admin: Path, cluster: Description, renews: bool = False) -> None:
        """`cluster` must already list the folder's certificates, as `with_inventory` returns it."""
        self._admin = admin
        self._cluster = cluster
        self._renews = renews
        self._present = self._next = {kind: read_ca(admin, kind) for kind in KINDS}
        if cluster.ca_step in _WITH_BOTH:
            self._next = {kind: read_next_ca(admin, kind) for kind in KINDS}
        trusted = {key_id(ca) for kind in KINDS for ca in self._trusted(kind)}
        self.dropped = [ca for kind in KINDS for ca in known_cas(cluster, kind) if key_id(ca) not in trusted]

    def _trusted(self, kind: str) -> list[x509.Certificate]:
        if not (found := read_certificates(path := self._admin / f"{kind}.pem")):
            raise Failed(f"{path}: one of its certificates is damaged; restore it from your copy of this folder")
        return found

    def write_profile(self, leaf: Leaf, addresses: Sequence[str]) -> None:
        """Write a profile's CAs, certificate and addresses.

        A CA that the operator has added to the profile, such as a proxy's, stays until the CAs are replaced.
        """
        path = leaf.path.with_name(PROFILE_CA)
        known = known_cas(self._cluster, CLIENT_CA)
        found = [] if self._cluster.ca_step in ("drop", AT_ONCE) else read_certificates(path)
        write_file(path, as_pem(*self._trusted(CLIENT_CA), *(each for each in found if each not in known)))
        self.certify(leaf)
        write_addresses(leaf.path.parent, addresses)

    def copy_revocation_list(self, profile: Path) -> None:
        """Give a profile the list that has the machines' revoked server certificates. A folder of 1.3.0 has none until
        `write_revocation_lists` has run."""
        if (path := self._admin / CLIENT_CRL).exists():
            write_file(profile / CLIENT_CRL, read_file(path))

    def certify(self, leaf: Leaf) -> None:
        """Write the certificate, unless the existing one matches the description."""
        ca = self._signer(leaf)
        days = self._cluster.days
        key = read_key(leaf.path.with_suffix(".key"))
        if key is not None and self._is_retired(key, leaf):
            _replace_pair(self._admin, leaf.path, new_certificate(leaf.name, leaf.hosts, min(days, ca.days_left()), ca))
        elif key is None or self._renews or not self._fits(leaf, key):
            write_certificate(leaf.path, leaf.name, leaf.hosts, ca, days)

    def _fits(self, leaf: Leaf, key: PrivateKey) -> bool:
        found = read_certificates(leaf.path)
        if not found or key_id(found[0]) != key_id(key):
            return False
        if any(is_issued_by(found[0], ca) for ca in known_cas(self._cluster, leaf.kind)):
            return not leaf.hosts or {*hosts_of(found[0])} == {*leaf.hosts}
        return True  # the operator obtained this certificate from another CA

    def _signer(self, leaf: Leaf) -> CertifiedKey:
        return (self._next if self._has_new_ca(leaf) else self._present)[leaf.kind]

    def _has_new_ca(self, leaf: Leaf) -> bool:
        is_server = leaf.kind == CLIENT_CA and leaf.hosts
        return self._cluster.ca_step not in (("", "trust", "clients") if is_server else ("", "trust"))

    def _is_retired(self, key: PrivateKey, leaf: Leaf) -> bool:
        """Return whether the key must be replaced: it is revoked, or belongs to a removed machine or a replaced CA.

        Such a key may have leaked. Certificates are public, so an attacker with the key could use a new certificate for
        it too.
        """
        id = key_id(key)
        removed = {each.holder for each in self._cluster.removed}
        records = [each for each in self._cluster.issued if each.key == id]
        if any(each.revoked_at or each.holder in removed for each in records):
            return True
        issuer = records[-1].issuer if records else ""
        return (
            issuer != key_id(self._signer(leaf).key) if self._has_new_ca(leaf) else issuer in map(key_id, self.dropped)
        )

    def write_revocation_lists(self) -> None:
        """Write the revocation lists whose contents have changed.

        The present CA's list also has the revoked certificates of earlier CAs, so that no serial number ever drops out
        of the lists.
        """
        for kind, name in REVOCATION_LISTS.items():
            cas = {key_id(ca.key): ca for ca in (self._present[kind], self._next[kind])}
            revoked: dict[str, dict[int, datetime]] = {id: {} for id in cas}
            for each in self._cluster.issued:
                if each.kind == kind and each.revoked_at:
                    issuer = each.issuer if each.issuer in cas else key_id(self._present[kind].key)
                    revoked[issuer][int(each.serial, 16)] = datetime.fromtimestamp(each.revoked_at, UTC)
            lists = [new_revocation_list(ca, revoked[id]) for id, ca in cas.items()]
            # The bytes cannot be compared, since every signature differs.
            if _contents(lists) != _contents(read_revocation_lists(self._admin / name)):
                write_file(self._admin / name, as_pem(*lists))


def _contents(lists: Sequence[x509.CertificateRevocationList]) -> list[object]:
    return [(each.issuer, each.next_update_utc, {entry.serial_number for entry in each}) for each in lists]
