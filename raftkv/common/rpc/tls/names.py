"""Decides whether a certificate is for a host, by the rules with which OpenSSL checks a server's (RFC 6125).

A server has to do this itself for its clients' certificates: `ssl` has no function for it.
"""

import re
import ssl
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, Final

type Certificate = Mapping[str, Any]
"""What `ssl.SSLSocket.getpeercert` returns."""
NAME_KINDS: Final = ("CN:", "SAN:")


def host_of(address: str) -> str:
    """The host in `host:port`, as a certificate names it: without brackets, an IPv6 zone, or a dot at the end."""
    return address.rpartition(":")[0].strip("[]").partition("%")[0].removesuffix(".")


def common_name(certificate: Certificate) -> str:
    subject = certificate.get("subject", ())
    return next((str(value) for part in subject for name, value in part if name == "commonName"), "")


def is_for_host(certificate: Certificate, host: str) -> bool:
    """Whether an alternative name fits the host name or IP address. The common name does not count: it names a user."""
    try:
        address = ip_address(host)
    except ValueError:
        return any(_fits(pattern, host) for pattern in _names(certificate, "DNS"))
    for name in _names(certificate, "IP Address"):
        with suppress(ValueError):  # it has an invalid length
            if ip_address(name.strip()) == address:
                return True
    return False


def has_name(certificate: Certificate, name: str) -> bool:
    """Like `is_for_host`, but the common name counts too: as a pattern only if there is no alternative host name.
    With one of NAME_KINDS before the name, only names of that kind count. Of a list of these, such as
    `CN:a,CN:b`, one is enough. Any other comma is part of a name."""
    common = common_name(certificate)
    if name.startswith(NAME_KINDS):
        listed = (each.split(":", 1) for each in re.split(rf",\s*(?={'|'.join(NAME_KINDS)})", name))
        return any(one and (common == one if kind == "CN" else is_for_host(certificate, one)) for kind, one in listed)
    return is_for_host(certificate, name) or (common == name if _names(certificate, "DNS") else _fits(common, name))


def require_name(certificate: Certificate, name: str) -> None:
    """Raise the error of a failed handshake unless the certificate has the name."""
    if not has_name(certificate, name):
        raise refused(f"it does not have the name {name}")


def refused(reason: str) -> ssl.SSLCertVerificationError:
    """The error of a handshake that has failed because of the peer's certificate."""
    error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, reason)
    error.verify_message = reason
    return error


def _names(certificate: Certificate, kind: str) -> list[str]:
    return [value for its_kind, value in certificate.get("subjectAltName", ()) if its_kind == kind]


def _fits(pattern: str, host: str) -> bool:
    """Whether a name in a certificate matches the host. A wildcard stands for the whole first label, and needs two more
    labels after it."""
    with suppress(UnicodeError):
        host = host.encode("idna").decode()
    pattern, host = pattern.lower(), host.lower()
    return pattern == host or (pattern.count(".") > 1 and pattern == f"*.{host.partition('.')[2]}")
