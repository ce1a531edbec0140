"""Decides when a certificate is about to expire, for the library, DOCTOR and the alerts."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from raftkv.common.rpc.tls.der import Fields

WARNING_S: Final = 30 * 86400
"""How long before its expiry a certificate causes a warning, at most. The alert rules have the same figure."""
CRITICAL_S: Final = 86400
REMEMBERED_S: Final = 25 * 3600.0
"""How long a node remembers a client's unused certificate: long enough for a daily job."""


class Expiry(NamedTuple):
    """When a certificate causes a warning, when that becomes critical, and when it expires, in seconds since 1970."""

    warning: float
    critical: float
    end: float


def _scale(certificate: Fields) -> float:
    """Return the factor of the periods above. It limits the warning to the last quarter of the lifetime, since
    cert-manager and Vault's agent renew a certificate when a third is left."""
    return min(1.0, (certificate.not_after - certificate.not_before) / 4 / WARNING_S)


def expiry_of(certificate: Fields) -> Expiry:
    end, scale = certificate.not_after, _scale(certificate)
    return Expiry(end - scale * WARNING_S, end - scale * CRITICAL_S, end)


def first_expiry(certificates: Iterable[Fields]) -> Expiry | None:
    """Return the expiry of certificates of which all must be valid, such as a chain; None if there are none."""
    times = [*zip(*map(expiry_of, certificates), strict=True)]
    return Expiry(*map(min, times)) if times else None


def last_expiry(certificates: Iterable[Fields]) -> Expiry | None:
    """Return the expiry of certificates of which one must be valid, such as CAs; None if there are none."""
    times = [*zip(*map(expiry_of, certificates), strict=True)]
    return Expiry(*map(max, times)) if times else None


def may_be_in_use(certificate: Fields, idle_s: float, now: float) -> bool:
    """Return whether a client that has not used its certificate for `idle_s` seconds may still depend on it.

    A short-lived certificate expires while the node still remembers the pods that once used it, such as those of the
    hourly backups. They count only if they have used it after its renewal was due.
    """
    return idle_s <= _scale(certificate) * REMEMBERED_S or now - idle_s >= expiry_of(certificate).warning
