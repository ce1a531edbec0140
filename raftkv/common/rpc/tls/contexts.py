"""Creates SSL contexts, checks them, and explains their errors."""

import re
import ssl
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

from raftkv.common.rpc.tls.files import NotYetValid, Pair, PemFile, add_ca_certs, add_pair, reason_of, wrong
from raftkv.common.rpc.tls.sessions import ServerContext


class Policy(NamedTuple):
    """The versions and cipher suites that may be used."""

    oldest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_2
    suites: tuple[str, ...] = ()
    """OpenSSL's names of the cipher suites for TLS 1.2; empty: the default ones."""
    newest: ssl.TLSVersion = ssl.TLSVersion.MAXIMUM_SUPPORTED

    def apply(self, context: ssl.SSLContext) -> None:
        context.minimum_version, context.maximum_version = self.oldest, self.newest
        if self.suites:
            context.set_ciphers(":".join(self.suites))


DEFAULT_POLICY: Final = Policy()
_NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which `ssl` has no name."""
_NOT_YET_VALID: Final = 9
"""X509_V_ERR_CERT_NOT_YET_VALID."""
HAS_EXPIRED: Final = 10
"""X509_V_ERR_CERT_HAS_EXPIRED."""
_SELF_SIGNED: Final = 18
"""OpenSSL's X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT. This error also occurs for a certificate made by Go that has the
same subject as its CA: Go omits the authority key identifier there, so OpenSSL looks for no other issuer."""
_SAME_SUBJECT: Final = "the same subject as its CA, which OpenSSL takes for self-signed (give it another common name)"
_WRONG_PURPOSE: Final = 26
"""X509_V_ERR_INVALID_PURPOSE. OpenSSL checks a certificate's key usage, as RFC 8446 (4.4.2.2) demands, but Go does not.
`ssl` can't turn off this check alone."""
_USAGES: Final = (
    "a key usage must include digitalSignature, which etcd does not check, and an extended key usage clientAuth for a "
    "client, serverAuth for a server, and both for a member"
)
_HINTS: Final = {_SELF_SIGNED: f", or it has {_SAME_SUBJECT}", _WRONG_PURPOSE: f" ({_USAGES})"}


def offered_suites(names: Iterable[str]) -> tuple[str, ...]:
    """OpenSSL's names of the suites with these standard names, as far as they are offered for TLS 1.2 by default."""
    offered = {each["name"] for each in client_context().get_ciphers()}
    short = (re.sub(r"^TLS_|_WITH|_CBC|(?<=AES)_|(?<=POLY1305)_SHA256", "", name).replace("_", "-") for name in names)
    return tuple(name for name in short if name in offered)


def client_context(policy: Policy = DEFAULT_POLICY) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    policy.apply(context)
    context.set_alpn_protocols(["h2"])
    return context


def server_context(pair: Pair, policy: Policy = DEFAULT_POLICY) -> ssl.SSLContext:
    """Create the context of a server with this certificate. Raises TlsError."""
    context = ServerContext(ssl.PROTOCOL_TLS_SERVER)
    policy.apply(context)
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
    context.num_tickets = 0  # a resumed session would not check the client's certificate again
    # The first protocol in this list that the client also offers is used. h2 comes first, since proxies offer both, and
    # can pass on gRPC only with h2.
    context.set_alpn_protocols(["h2", "http/1.1"])
    add_pair(context, pair)
    return context


def own_certificate(pair: Pair, checks_time: bool = True) -> dict[str, Any]:
    """Return what `ssl.SSLSocket.getpeercert` would return about this certificate. Raises TlsError if every client
    would refuse it, for example because it has expired."""
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    add_pair(server, pair)
    add_ca_certs(client, pair.certificate)
    client.check_hostname = False
    try:
        _, certificate = certificates_of(server, client, checks_time=checks_time)
    except ssl.SSLError as error:
        raise_if_early(error, pair.certificate)
        raise wrong(pair.certificate, f"{why_refused(error)}; name a valid certificate, or set the clock") from None
    return certificate


def raise_if_early(error: ssl.SSLError, file: PemFile) -> None:
    """Raise NotYetValid if `error` says that the certificate in this file, or its CA, is not yet valid."""
    if getattr(error, "verify_code", 0) == _NOT_YET_VALID:
        text = "the certificate is not yet valid, or its CA is not; connections may fail until it is: check the clock"
        raise NotYetValid(*wrong(file, text).args) from None


@contextmanager
def _ignoring_time(contexts: Iterable[ssl.SSLContext]) -> Iterator[None]:
    """Let these contexts ignore the dates of certificates within the block. Only for contexts that no connection uses
    yet."""
    before = {context: context.verify_flags for context in contexts}
    try:
        for context in before:
            context.verify_flags |= _NO_CHECK_TIME
        yield
    finally:
        for context, flags in before.items():
            context.verify_flags = flags


def certificates_of(
    server: ssl.SSLContext, client: ssl.SSLContext, name: str = "", checks_time: bool = True
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Connect a client to a server in memory, because `ssl` checks certificates only in a handshake. Returns the
    client's and the server's certificate. Raises ssl.SSLError if one refuses the other."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    with _ignoring_time(() if checks_time else (server, client)):
        ends = (
            client.wrap_bio(to_client, to_server, server_hostname=name or None),
            server.wrap_bio(to_server, to_client, server_side=True),
        )
        for _ in range(3):
            for end in ends:
                with suppress(ssl.SSLWantReadError):
                    end.do_handshake()
    return ends[1].getpeercert() or {}, ends[0].getpeercert() or {}


def why_refused(error: ssl.SSLError) -> str:
    """Why a certificate can't be used. (Not all of these errors are an SSLCertVerificationError.)"""
    reason = str(getattr(error, "verify_message", "")).rstrip(".") or reason_of(error)
    return reason + hint_for(error)


def hint_for(error: ssl.SSLError) -> str:
    """Return a hint to append to the error's message if OpenSSL has refused a certificate that Go may accept; otherwise
    an empty text."""
    return _HINTS.get(getattr(error, "verify_code", 0), "")


def explain(error: ssl.SSLError) -> str:
    """Say in plain words why a TLS connection has failed."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the server's certificate is not accepted: {why_refused(error)}"
    reason = reason_of(error)
    alert = re.match(r"(?:tls|ssl)\w* alert (.*)", reason)
    if alert:
        hint = _HINTS[_WRONG_PURPOSE] if alert[1] == "unsupported certificate" else ""
        return f"the server refuses the TLS connection: {alert[1]}{hint}"
    return f"the server does not speak TLS correctly: {reason}"
