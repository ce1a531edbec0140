"""Translates etcd's flags for TLS and tokens into settings, and makes the certificates of `--auto-tls`."""

__lazy_modules__ = ["raftkv.tools.certificates"]

from collections.abc import Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from raftkv.common.rpc.tls.contexts import own_certificate
from raftkv.common.rpc.tls.files import NotYetValid, Pair, PemFile, TlsError
from raftkv.core.storage.interface import StorageError
from raftkv.tools.certificates import new_certificate
from raftkv.tools.console.arguments import WrongUsage
from raftkv.tools.daemon.etcd_flags import duration
from raftkv.tools.etcd.sources import Flags

SECURE: Final = ("https://", "unixs:")
_CLIENT_CHECKS: Final = ("client-cert-auth", "client-crl-file", "client-cert-allowed-hostname")
_PEER_NAMES: Final = ("peer-cert-allowed-cn", "peer-cert-allowed-hostname")
_PEER_CHECKS: Final = (*_PEER_NAMES, "peer-client-cert-auth", "peer-crl-file")
_PEER_FILES: Final = ("peer-cert-file", "peer-key-file", "peer-client-cert-file", "peer-client-key-file")


def for_clients(flags: Flags, urls: Sequence[str]) -> dict[str, str]:
    """Return the TLS settings for clients.

    `urls` are the client and metrics URLs. Raises WrongUsage or StorageError.
    """
    if not any(url.startswith(SECURE) for url in urls):
        _refuse_any(flags, ("cert-file", "key-file", "trusted-ca-file", *_CLIENT_CHECKS), "listen-client-urls")
        return {}
    for name in filter(flags.is_set, _CLIENT_CHECKS):
        _require(flags, "trusted-ca-file", flags.spelling(name))
    settings = {}
    # Without --client-cert-auth, etcd still requires certificates, but clients cannot log in with them.
    if flags.is_set("trusted-ca-file"):
        settings = {"CLIENT_CERTS": "required", "CERT_LOGIN": flags.get("client-cert-auth", "false")}
        settings["MONITORING_CERTS"] = "on"
    if flags.is_set("auto-tls") and not flags.is_set("cert-file"):
        settings["TLS_CERT"], settings["TLS_KEY"] = _self_signed(flags, "client", urls)
        flags.warnings.append(f"{flags.spelling('auto-tls')} encrypts, but its certificate authenticates nobody")
    return settings


def for_members(flags: Flags, urls: Sequence[str], scheme: str) -> dict[str, str]:
    """Return the TLS settings for connections between members. Raises WrongUsage or StorageError.

    `urls` are the peer URLs at which this member listens, and `scheme` is the scheme of its advertised peer URL.
    """
    if scheme == "http" and flags.is_set("peer-key-file"):
        flags.warnings.append(
            f"its peer URL has http, so anyone at {flags.spelling('listen-peer-urls')} can act as a member, whatever "
            "the flags for TLS say; use this only while the members change to https"
        )
    elif not any(url.startswith(SECURE) for url in urls):
        _refuse_any(flags, (*_PEER_FILES, "peer-trusted-ca-file", *_PEER_CHECKS), "listen-peer-urls")
        return {"PEER_TLS": "off"}
    if all(map(flags.is_set, _PEER_NAMES)):
        raise WrongUsage(f"{' and '.join(map(flags.spelling, _PEER_NAMES))} exclude each other: keep one")
    for name in filter(flags.is_set, _PEER_CHECKS):
        _require(flags, "peer-trusted-ca-file", flags.spelling(name))
    settings = {"PEER_TLS": "on"}
    if flags.is_set("peer-auto-tls") and not any(map(flags.is_set, ("peer-cert-file", "peer-trusted-ca-file"))):
        settings["PEER_TLS_CERT"], settings["PEER_TLS_KEY"] = _self_signed(flags, "peer", urls)
        cause = flags.spelling("peer-auto-tls")
    else:
        for name in "peer-cert-file", "peer-key-file":
            _require(flags, name, "an https URL for members")
        cause = "TLS without --peer-trusted-ca-file"
    if not flags.is_set("peer-trusted-ca-file"):
        settings["PEER_TLS_VERIFY"] = "off"
        flags.warnings.append(f"{cause} encrypts, but authenticates nobody: anyone at a peer URL can act as a member")
    elif flags.is_set("peer-skip-client-san-verification"):
        settings["PEER_TLS_VERIFY"] = "ca"
    return settings


def for_tokens(flags: Flags) -> dict[str, str]:
    """Return the settings that --auth-token calls for. Raises WrongUsage."""
    kind, *options = flags.get("auth-token", "simple").split(",")
    with suppress(ValueError):
        if kind == "simple":
            return {}
        if kind == "jwt":  # --auth-token-ttl is only for simple tokens
            flags.warnings.append(
                f"{flags.spelling('auth-token')} asks for JWTs, but externally signed JWTs are not supported: the "
                "cluster accepts only its own tokens, so clients must log in with a password or a certificate"
            )
            return {"TOKEN_TTL": duration(dict(option.split("=", 1) for option in options).get("ttl", "0"))}
    raise WrongUsage(f"{flags.spelling('auth-token')} must be simple, or jwt with options such as jwt,ttl=10m")


def _self_signed(flags: Flags, side: str, urls: Sequence[str]) -> tuple[str, str]:
    """Return the paths of a self-signed certificate and its key, and create them unless valid ones exist.

    The paths are the same as etcd's, since scripts pass them to etcdctl.
    """
    folder = flags.directory / "fixtures" / side
    cert, key = folder / "cert.pem", folder / "key.pem"
    with suppress(TlsError):
        # Keep a certificate that is not valid yet. The clock may be behind, and a certificate made now might turn out
        # to have expired once the clock is corrected.
        with suppress(NotYetValid):
            own_certificate(Pair(PemFile("", cert), PemFile("", key)))
        return str(cert), str(key)
    years = flags.get("self-signed-cert-validity", "1")
    if not (years.isdecimal() and 0 < int(years) <= 1000):
        raise WrongUsage(f"{flags.spelling('self-signed-cert-validity')} must be from 1 to 1000 years, not {years!r}")
    try:
        hosts = dict.fromkeys(urlsplit(url).hostname or "localhost" for url in urls)
        made = new_certificate(f"self-signed {side}", [*hosts], 365 * int(years), None)
        for each in flags.directory, folder:
            each.mkdir(0o700, parents=True, exist_ok=True)
        made.save(cert, key)  # after a crash, the next start finds the files invalid and makes new ones
    except ValueError as error:
        raise WrongUsage(f"no certificate can be made for {', '.join(urls)}: {error}") from None
    except OSError as error:
        raise StorageError(f"{error.filename or folder}: cannot be written: {error.strerror}") from None
    return str(cert), str(key)


def _refuse_any(flags: Flags, names: Sequence[str], urls: str) -> None:
    """Raise WrongUsage if any of these TLS flags is set. etcd would only warn, and serve without TLS."""
    for name in filter(flags.is_set, names):
        raise WrongUsage(
            f"{flags.spelling(name)} would have no effect, since {flags.spelling(urls)} has no https URL: "
            "change the URL, or remove the flags for TLS"
        )


def _require(flags: Flags, name: str, reason: str) -> None:
    if not flags.is_set(name):
        raise WrongUsage(f"{reason} needs --{name}")
