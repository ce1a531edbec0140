"""A TLS connection that is used like a plain socket: one thread receives, others send without waiting.

`ssl.SSLSocket` does not allow a reader and a writer at the same time. So OpenSSL only encrypts and decrypts in memory
here, under a lock, and this module sends and receives the encrypted bytes.
"""

import socket
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import Final

from raftkv.common.rpc.tls.names import Certificate, common_name
from raftkv.common.system.portable import DONT_WAIT, release_if_held
from raftkv.common.system.sockets import shut_down, shutdown_deferring_close
from raftkv.common.system.unpatched_clock import monotonic

_AT_ONCE: Final = 1 << 16
"""The most bytes that are encrypted or decrypted at once."""
_MAX_ACK_BYTES: Final = 1 << 18
"""The limit on encrypted bytes that wait to be sent. Only a peer that requests new keys again and again and does not
read the responses could exceed it."""
_RECORD_TYPES: Final = range(20, 25)
"""The first byte of a TLS record (RFC 8446, 5.1)."""
_ENDS: Final = (ssl.SSLZeroReturnError, ssl.SSLEOFError)


class Incomplete(BlockingIOError):
    """Bytes have arrived, but no whole record with data yet."""


def peer_host(connected: socket.socket) -> str:
    """The peer's IP address; empty for a Unix socket, or if the connection has ended."""
    with suppress(OSError):
        if isinstance(place := connected.getpeername(), tuple):
            return str(place[0])
    return ""


class SecureSocket:
    def __init__(
        self,
        connected: socket.socket,
        context: ssl.SSLContext,
        server_name: str | None = None,
        is_server: bool = False,
        early: bytes = b"",
        is_member: bool = False,
        check: Callable[[SecureSocket], None] = lambda _: None,
        failed: Callable[[ssl.SSLError], None] = lambda _: None,
    ) -> None:
        """`server_name` is the name that the server's certificate must have, for a client. `early` has the first
        encrypted bytes, if the caller has received them already. `is_member`, only for a server: the client says that
        it is a member, and must prove it with its certificate. `check`, only for a client, raises ssl.SSLError if
        the server is not accepted for a reason that OpenSSL can't see. `failed` gets the errors of `recv`."""
        self._check = check
        self._failed = failed
        self.is_member = is_member
        self._socket = connected
        # On the client's side, `connected` may be a `PolledSocket`.
        self.peer_host = peer_host(connected) if is_server else ""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, is_server, server_name)
        self._early = early
        self._lock = threading.RLock()  # guards `_tls`, its two buffers, and the attributes below
        self._unsent = b""
        """Encrypted bytes that the system has not accepted yet. Those in `_outgoing` come after them."""
        self._is_last_byte_pending = False
        """The system did not accept everything that the last `send` had encrypted. That call returned one byte less
        than it had taken, so that the caller waits for the socket and calls `send` again, beginning with the last
        byte."""
        self._is_established = False
        self._server_has_responded = False
        self._is_shut = False
        """This side has announced that it sends no more."""

    @cached_property
    def common_name(self) -> str:
        """The common name in the peer's verified certificate; empty if it has none."""
        return common_name(self.certificate)

    @property
    def certificate(self) -> Certificate:
        """The peer's verified certificate; empty if it has presented none."""
        return self._tls.getpeercert() or {}

    def chains(self) -> tuple[bytes, bytes]:
        """The certificates that the peer has presented, and those by which this handshake has verified it, in PEM."""
        if self._tls.getpeercert(True) is None:
            return b"", b""  # on the server's side, `ssl` would fail on the chain [None]
        chains = self._tls.get_unverified_chain(), self._tls.get_verified_chain()
        presented, verified = ("".join(map(ssl.DER_cert_to_PEM_cert, chain)).encode() for chain in chains)
        return presented, verified

    @property
    def is_resumed(self) -> bool:
        return bool(self._tls.session_reused)

    @property
    def is_open(self) -> bool:
        return self._socket.fileno() >= 0

    def sever(self) -> None:
        """Make the connection fail. Safe from any thread. The reading thread cleans up."""
        shut_down(self._socket)

    def fileno(self) -> int:
        return self._socket.fileno()

    def setsockopt(self, level: int, option: int, value: int | bytes) -> None:
        self._socket.setsockopt(level, option, value)

    def close(self) -> None:
        self._socket.close()

    def shutdown(self, how: int) -> None:
        """Tell the peer that this side sends no more, and shut down the plain socket. Never waits, even for the
        lock."""
        if self._lock.acquire(blocking=False):
            try:
                self._announce_end()
            finally:
                self._lock.release()
        shutdown_deferring_close(self._socket, how)

    def release_lock(self) -> None:
        """Release the lock if the calling thread still holds it, because a signal handler's exception has interrupted
        another method."""
        release_if_held(self._lock)

    def _announce_end(self) -> None:
        if self._is_established and not self._is_shut:
            self._is_shut = True
            with suppress(OSError, ValueError):  # the other side's announcement has not arrived
                self._tls.unwrap()
            with suppress(OSError):
                self._flush()

    # ---- receiving ---------------------------------------------------------------------------------------------------

    def recv(self, size: int, flags: int = 0) -> bytes:
        """Like `socket.recv`, but return all data that could be decrypted, even if it is a little more than `size`:
        poll() would not report the rest. Raises Incomplete if there is none yet. Once this side has announced that it
        sends no more, it drops the data that arrives, and raises Incomplete too."""
        if flags:
            return self._socket.recv(size, flags)  # the caller only looks whether something has arrived
        if self._early and self._has_peer_left():
            return b""
        data, self._early = self._early or self._socket.recv(size), b""
        if not data:
            return b""
        if self._is_shut:
            raise Incomplete
        with self._lock:
            try:
                return self._decrypt(data)
            except ssl.SSLError as error:
                self._failed(error)
                with suppress(OSError):
                    self._flush()  # the alert that tells the peer why
                raise

    def _has_peer_left(self) -> bool:
        """Whether the client has closed the connection before its handshake began. Under overload, clients give up
        before their turn, and doing their handshakes would make the next ones late too."""
        try:
            return not self._socket.recv(1, socket.MSG_PEEK | DONT_WAIT)
        except BlockingIOError:
            return False

    def _decrypt(self, data: bytes) -> bytes:
        self._incoming.write(data)
        parts = []
        try:
            if not self._is_established:
                self._tls.do_handshake()
                self._is_established = True
            while part := self._tls.read(_AT_ONCE):
                parts.append(part)
                # No decrypted data stays in OpenSSL either: a record has at most 16 KiB, and so fits into one read.
                if not self._incoming.pending:
                    break
            else:
                return self._end(parts)
        except ssl.SSLWantReadError:
            pass
        except _ENDS:
            return self._end(parts)
        if self._outgoing.pending:
            self._flush()  # sends the handshake, or the response to a request for new keys
            if self._outgoing.pending > _MAX_ACK_BYTES:
                raise ConnectionAbortedError("the peer does not read the responses that it requests")
        if not parts:
            raise Incomplete
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _end(self, parts: list[bytes]) -> bytes:
        """Return the last data, after which the peer sends no more."""
        if parts:
            shut_down(self._socket, socket.SHUT_RD)  # so that poll() reports the end after this data
        return b"".join(parts)

    def shake_hands(self, deadline: float) -> None:
        """Do the TLS handshake as a client. Only for a blocking socket. Raises BlockingIOError after `deadline`
        (time.monotonic), or if nothing arrives within the socket's SO_RCVTIMEO. Raises another OSError if the handshake
        fails."""
        while not self._is_established:
            if monotonic() > deadline:
                raise BlockingIOError
            with self._lock:
                try:
                    self._tls.do_handshake()
                    self._check(self)
                    self._is_established = True
                except ssl.SSLWantReadError:
                    pass
                finally:
                    self._flush()
            if not self._is_established:
                data = self._socket.recv(_AT_ONCE)
                if not data:
                    raise ConnectionResetError("the server has closed the connection during the TLS handshake")
                if not self._server_has_responded and data[0] not in _RECORD_TYPES:
                    # Raise an error of our own: OpenSSL's reason for a plain-text response differs between its
                    # versions, and is also used for damaged records.
                    error = ssl.SSLError(ssl.SSL_ERROR_SSL, "it responds in plain text")
                    error.reason = "IT_RESPONDS_IN_PLAIN_TEXT"
                    raise error
                self._server_has_responded = True
                self._incoming.write(data)

    # ---- sending -----------------------------------------------------------------------------------------------------

    def send(self, data: bytes | memoryview, flags: int = 0) -> int:
        """Like `socket.send` with MSG_DONTWAIT, but return 0 in place of BlockingIOError. The next call must begin with
        the first byte that was not accepted."""
        size = 0
        if len(data) > _AT_ONCE:
            data = memoryview(data)
        while True:
            with self._lock:  # released after each piece, since the receiving thread needs it too
                if self._is_last_byte_pending:
                    if not self._flush():
                        return size
                    self._is_last_byte_pending = False
                    size += 1
                if size < len(data):
                    size += self._tls.write(data[size : size + _AT_ONCE])
                self._is_last_byte_pending = not self._flush()
            if self._is_last_byte_pending or size == len(data):
                return size - self._is_last_byte_pending

    def _flush(self) -> bool:
        """Send the encrypted bytes as far as the system accepts them. Returns whether none is left."""
        while self._unsent or self._outgoing.pending:
            data = self._unsent or self._outgoing.read()
            try:
                size = self._socket.send(data, DONT_WAIT)
            except BlockingIOError:
                size = 0
            self._unsent = data[size:]
            if self._unsent:
                return False
        return True
