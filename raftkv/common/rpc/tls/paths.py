"""Finds the CAs on which a certificate depends, so that a node can report when the first of them expires.

This decides nothing about trust. The path goes on to the root if the CA file has it: a node is content with an
intermediate CA, but a client with the same file may not be.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress

from raftkv.common.rpc.tls.der import Fields, is_self_issued, issuer_of, subject_of
from raftkv.common.rpc.tls.trust import is_signed_by


def cas_in_use(chain: Sequence[Fields], cas: Collection[Fields]) -> list[Fields]:
    """Return those of the `cas` that are on the path from the first certificate of the chain to its root.

    If there are several paths, as with a renewed or cross-signed CA, this takes the one that lasts longest.
    """
    return _cas_above(chain[0], {*cas, *chain[1:]}, cas) if chain else []


def _cas_above(certificate: Fields, unused: set[Fields], cas: Collection[Fields]) -> list[Fields]:
    issuers = [] if is_self_issued(certificate) else _issuers(certificate, unused)
    # Like OpenSSL, prefer a CA in the file to a copy in the chain, even if that copy lasts longer.
    paths = [[each, *_cas_above(each, unused - {each}, cas)] for each in issuers if each in cas]
    paths = paths or [path for each in issuers if (path := _cas_above(each, unused - {each}, cas))]
    return max(paths, key=lambda path: min(each.not_after for each in path), default=[])


def _issuers(certificate: Fields, candidates: Collection[Fields]) -> list[Fields]:
    """Return the candidates that have issued the certificate.

    The name decides unless several keys share it. So most nodes need not load the package `cryptography`.
    """
    name = issuer_of(certificate)
    named = [each for each in candidates if subject_of(each) == name]
    if len({each.public_key for each in named}) > 1:
        with suppress(ImportError, OSError):  # without a free descriptor, cryptography can't be loaded
            return [each for each in named if is_signed_by(certificate.der, each.der)]
    return named
