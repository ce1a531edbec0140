"""Lets time pass for certificates alone: each is signed again with earlier dates, and is otherwise the same."""

import re
import shutil
from datetime import timedelta
from functools import cache

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from raftkv.tools.certificates import load_key

_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


def age_certificates(folders, days):
    """All in the files *.pem and *.json below the folders, which must also have the keys of all their CAs."""
    files = [path for folder in folders for path in folder.rglob("*") if path.is_file() and not path.is_symlink()]
    keys = [load_key(data) for path in files if (data := path.read_bytes()).startswith(b"-----BEGIN PRIVATE KEY")]
    by_id = {x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest: key for key in keys}

    @cache  # copies must stay equal, although each signature differs
    def aged(pem):
        old = x509.load_pem_x509_certificate(pem)
        kind = x509.SubjectKeyIdentifier if old.issuer == old.subject else x509.AuthorityKeyIdentifier
        signer = by_id[old.extensions.get_extension_for_class(kind).value.key_identifier]
        dates = (each - timedelta(days) for each in (old.not_valid_before_utc, old.not_valid_after_utc))
        parts = old.issuer, old.subject, old.public_key(), old.serial_number, *dates, [*old.extensions]
        return x509.CertificateBuilder(*parts).sign(signer, SHA256()).public_bytes(Encoding.PEM).strip()

    def in_place(found):
        line_end = rb"\n" if rb"\n" in found[0] else b"\n"
        return aged(found[0].replace(line_end, b"\n")).replace(b"\n", line_end)

    for path in files:
        if path.suffix in (".pem", ".json"):
            (new := path.with_suffix(".aged")).write_bytes(_CERTIFICATE.sub(in_place, path.read_bytes()))
            shutil.copymode(path, new)
            new.replace(path)
