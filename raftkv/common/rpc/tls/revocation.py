"""Reads certificate revocation lists (RFC 5280, section 5).

As in etcd, a list is only a set of serial numbers. OpenSSL's own check would refuse every certificate once the list has
expired, and also every certificate of a CA that has no list.
"""

import os
import re
from binascii import a2b_base64
from typing import Final

from raftkv.common.rpc.tls.der import revoked_serials
from raftkv.common.rpc.tls.files import HalfCopied, PemFile, TlsError, read, wrong

REVOKED: Final = "the certificate is revoked"
_BEGIN: Final = b"-----BEGIN X509 CRL-----"


class RevocationReader:
    """Reloads a revocation list. If an optional list disappears, for example while its folder is replaced, its serial
    numbers stay revoked.
    """

    def __init__(self, file: PemFile | None, known: frozenset[int]) -> None:
        self._file = file
        self._known = known

    def read(self) -> frozenset[int]:
        """Return the revoked serial numbers. Raises TlsError."""
        if (file := self._file) is not None:
            try:
                self._known = read_revoked(file)
            except TlsError:
                if not file.is_optional or os.path.exists(file.path):
                    raise
        return self._known


def read_revoked(file: PemFile) -> frozenset[int]:
    """The serial numbers in all lists of the file. Raises TlsError."""
    data = read(file)
    try:
        # Headers such as "Comment: ..." may stand before the Base64 (RFC 1421).
        blocks = re.findall(_BEGIN + rb"\s*(?:[\w-]+:.*\n)*([^-]*)-----END X509 CRL-----", data)
        if len(blocks) != data.count(_BEGIN):
            raise ValueError("the last list is incomplete")
        lists = [*map(a2b_base64, blocks)] or [data]
        return frozenset(serial for each in lists for serial in revoked_serials(each))
    except ValueError, IndexError:
        fix = "copy it again, or let `raftkv setup DIR` rewrite it" if file.is_optional else "name another file"
        raise wrong(file, f"has no complete revocation list in PEM or DER format; {fix}", HalfCopied) from None
