"""Reads certificate revocation lists (RFC 5280, section 5).

As in etcd, a list is only a set of serial numbers. OpenSSL's own check would refuse every certificate once the list has
expired, and those of each CA that has no list.
"""

__lazy_modules__ = ["cryptography"]

import re
from typing import Final

from cryptography import x509

from raftkv.common.rpc.tls.files import PemFile, read, wrong

REVOKED: Final = "the certificate is revoked"


def read_revoked(file: PemFile | None) -> frozenset[int]:
    """The serial numbers in all lists of the file. Raises TlsError."""
    if file is None:
        return frozenset()
    data = read(file)
    try:
        blocks = re.findall(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", data, re.DOTALL)
        if len(blocks) != data.count(b"-----BEGIN X509 CRL-----"):
            raise ValueError("the last list is incomplete")
        lists = [*map(x509.load_pem_x509_crl, blocks)] or [x509.load_der_x509_crl(data)]
        return frozenset(entry.serial_number for each in lists for entry in each)
    except ValueError, x509.InvalidVersion:
        raise wrong(file, "has no complete revocation list in PEM or DER format; name another file") from None
