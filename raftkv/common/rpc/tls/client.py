"""The client's side of TLS: the certificates that it accepts, and the one that it presents."""

import socket
import ssl
from pathlib import Path
from typing import Protocol

from raftkv.common.rpc.tls.contexts import client_context
from raftkv.common.rpc.tls.der import Fields, has_common_name
from raftkv.common.rpc.tls.files import Pair, Pem, PemFile, Reloading, add_ca_certs, add_pair
from raftkv.common.rpc.tls.names import refused
from raftkv.common.rpc.tls.secure_socket import SecureSocket
from raftkv.common.rpc.tls.trust import Severable, Trust


class Connector(Protocol):
    """Secures outgoing connections with TLS."""

    def secure(self, connected: socket.socket, host: str) -> SecureSocket:
        """Wrap a connection to `host` in TLS. The caller then does the handshake (`SecureSocket.shake_hands`). Raises
        OSError."""

    def may_be_plain(self, address: str, error: OSError) -> bool:
        """Whether to connect to this address without TLS, after the handshake has failed with this error."""


class ClientTls:
    """How a client connects with TLS. Any number of connections may share it."""

    def __init__(
        self,
        ca: Path | None = None,
        cert: Path | None = None,
        key: Path | None = None,
        server_name: str = "",
        inherited: ClientTls | None = None,
        crl: Path | None = None,
    ) -> None:
        """`ca` has the CAs that the client trusts; by default, they are those of the system, or those that
        SSL_CERT_FILE and SSL_CERT_DIR name. `cert` is the certificate that the client presents; without `key`, the same
        file has its key. `server_name`: the name that the servers' certificates must have, if that is not the host name
        in their address. `inherited` is as for `Reloading`. `crl` is the place of a revocation list for the servers'
        certificates, which need not exist, and counts only with `ca`. Raises TlsError."""
        self._ca_certs = None if ca is None else PemFile("ca", Path(ca))
        self._pair = None if cert is None else Pair(PemFile("cert", Path(cert)), PemFile("key", Path(key or cert)))
        self._server_name = server_name
        files = [*(self._pair or ()), *([self._ca_certs] if self._ca_certs else ())]
        earlier = None if inherited is None else inherited._reloading
        self._reloading: Reloading[ssl.SSLContext] = Reloading(self._create, files, inherited=earlier)
        revoked = None if crl is None else PemFile("profile", crl, is_optional=True)
        trust = None if inherited is None else inherited._trust
        self._trust: Trust = Trust(self._reloading, self._ca_certs, revoked, lambda level, line: None, trust)

    @property
    def chain(self) -> tuple[Fields, ...]:
        """The certificates that the client presents."""
        return () if self._pair is None else self._reloading.certificates(self._pair.certificate)

    @property
    def lacks_common_name(self) -> bool:
        """Whether the client presents a certificate that names no user."""
        return any(not has_common_name(own) for own in self.chain[:1])

    @property
    def refusal(self) -> str:
        """Why the newer TLS files are not used; empty if there are no such files."""
        return self._reloading.refusal or self._trust.revoked.refusal

    def refresh(self) -> None:
        """Read the files again if they have changed, and end the connections to servers that are no longer trusted."""
        self._trust.refresh()

    @property
    def files(self) -> tuple[PemFile | None, Pair | None]:
        """The CAs and the client's certificate."""
        return self._ca_certs, self._pair

    def pem_for(self, connection: Severable) -> Pem:
        """Like `secure`, for a transport that does TLS itself."""
        self.refresh()
        return self._reloading.pem(self._ca_certs, self._pair)

    def _create(self) -> ssl.SSLContext:
        context = client_context()
        if self._ca_certs is None:
            context.load_default_certs()
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # SSL_CERT_FILE may name an intermediate CA
        else:
            add_ca_certs(context, self._ca_certs)
        if self._pair is not None:
            add_pair(context, self._pair)
        return context

    def secure(self, connected: socket.socket, host: str) -> SecureSocket:
        self.refresh()
        # A certificate names an IPv6 address without its zone.
        name = self._server_name or host.partition("%")[0]
        return SecureSocket(connected, self._reloading.current, name, check=self._check)

    def _check(self, server: SecureSocket) -> None:
        if self._ca_certs is not None and (reason := self._trust.admit(server, self._trust.peer_of(server))):
            raise refused(reason)

    def may_be_plain(self, address: str, error: OSError) -> bool:
        return False
