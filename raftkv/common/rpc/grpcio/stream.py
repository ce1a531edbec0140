"""The client side of a long bidirectional gRPC call on grpcio, with the interface of
`raftkv.common.rpc.stream.Stream`."""

import errno
import re
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any, Final

import grpc

from raftkv.common.rpc import StatusCode, stream
from raftkv.common.rpc.errors import TRAILER, RpcError
from raftkv.common.rpc.grpcio import LARGEST_MESSAGE
from raftkv.common.rpc.headers import attachment_in, proxy_error
from raftkv.common.rpc.messages import MAX_HEADER_BYTES
from raftkv.common.rpc.sockets import connecting
from raftkv.common.rpc.stream import Ended
from raftkv.common.rpc.tls.client import ClientTls
from raftkv.common.rpc.tls.members import CLAIM_HEADER, MemberTls
from raftkv.common.rpc.tls.names import host_of
from raftkv.common.system import timed_waits
from raftkv.common.system.portable import start_thread
from raftkv.common.system.unpatched_clock import monotonic

_PING_AFTER_MS: Final = 2000
_PING_TIMEOUT_MS: Final = 10_000
_LATE_PING_TIMEOUT_MS: Final = 120_000
"""The ping timeout for a server that may be too busy to respond to a ping (`responds_late`)."""
_NO_CONNECTION: Final = "failed to connect to all addresses"
_UNRESOLVED: Final = "cannot resolve the host"
_FAILURES: Final = (
    # grpcio reports only a text, which has the system's error code in parentheses, or after " -- " on Windows.
    (rf"(?i)connection refused|(\(|-- ){errno.ECONNREFUSED}\)", StatusCode.UNAVAILABLE, "Connection refused"),
    ("(?i)resolving|resolution|DNS", StatusCode.UNAVAILABLE, _UNRESOLVED),
    (
        "CERTIFICATE_VERIFY_FAILED|[Pp]eer name|Hostname Verification",
        StatusCode.PERMISSION_DENIED,
        "the server's certificate is not accepted",
    ),
)
"""How grpcio reports that it has no connection -> the status and the details that `Stream` has for this."""


class GrpcioStream:
    """A call on a channel of its own. One thread receives; grpcio starts another that takes the messages to send."""

    def __init__(
        self,
        address: str,
        method: str,
        received: Callable[[bytes], None],
        ended: Ended,
        connect_s: float = 2.0,
        max_message_bytes: int = LARGEST_MESSAGE,
        silence_s: float | None = None,
        tls: ClientTls | MemberTls | None = None,
        metadata: Sequence[tuple[str, str]] = (),
        responds_late: bool = False,
    ) -> None:
        """The arguments are those of `Stream`."""
        self._connect_s = connect_s
        self._address = address
        self._received = received
        self._ended = ended
        self.silence_s = silence_s
        self._tls = tls
        ping_timeout = _LATE_PING_TIMEOUT_MS if responds_late else _PING_TIMEOUT_MS
        self._options: dict[str, int | str] = {
            "grpc.use_local_subchannel_pool": 1,  # else channels share a connection, and the pause after its failure
            "grpc.enable_http_proxy": 0,
            "grpc.enable_retries": 0,
            "grpc.min_reconnect_backoff_ms": max(int(connect_s * 1000), 100),  # the timeout for connecting
            "grpc.max_receive_message_length": min(max_message_bytes, LARGEST_MESSAGE),
            "grpc.max_metadata_size": MAX_HEADER_BYTES,  # a refusal's attachment may exceed the default
            "grpc.keepalive_time_ms": _PING_AFTER_MS,
            "grpc.keepalive_timeout_ms": ping_timeout,
            "grpc.http2.ping_timeout_ms": ping_timeout,
        }
        if isinstance(tls, MemberTls):
            metadata = *metadata, (CLAIM_HEADER, "1")
        self._unsent: SimpleQueue[tuple[bytes, bool] | None] = timed_waits.simple_queue()
        self._call: Any = None
        self._status: RpcError | None = None
        """Set if this side has ended the call."""
        self._response_count = 0
        self._heard_at = 0.0
        try:
            start_thread("stream", self._run, method, tuple(metadata))
        except RuntimeError as error:  # the system cannot start another thread
            self._received = self._ended = stream.ignore
            ended(RpcError(StatusCode.UNAVAILABLE, str(error)))

    def send(self, data: bytes, is_last: bool = False) -> None:
        """Send a message, after those that wait. If the call has ended, the message is dropped."""
        if self._status is None:
            self._unsent.put((data, is_last))

    def cancel(self) -> None:
        """End the call. `ended` will be called."""
        self._end(RpcError(StatusCode.CANCELLED, "cancelled"))

    @property
    def delivered_frames(self) -> int:
        """Always 0: grpcio does not show how much of a message has arrived."""
        return 0

    def unseen_s(self, size: int) -> float:
        return stream.unseen_s(size, hides_progress=True)

    def break_off(self) -> None:
        """End the call as if its connection had failed."""
        self._end(RpcError(StatusCode.UNAVAILABLE, "the connection carries nothing any more"))

    @property
    def is_open(self) -> bool:
        return self._status is None

    def sever(self) -> None:
        self._end(RpcError(StatusCode.UNAVAILABLE, "a CA is no longer trusted"))

    def _end(self, status: RpcError) -> None:
        self._status = self._status or status
        if self._call is None:  # the call has not begun; `_carry_out` will see the status, and cancel it
            return
        # Do not cancel in the main thread: grpcio's `cancel` takes a lock, which a signal handler's exception could
        # leave held.
        if threading.get_ident() == threading.main_thread().ident:
            with suppress(RuntimeError):  # the system cannot start another thread
                start_thread("cancel", self._call.cancel)
                return
        self._call.cancel()

    def _run(self, method: str, metadata: tuple[tuple[str, str], ...]) -> None:
        status = RpcError(StatusCode.UNKNOWN, "")
        try:
            with self._channel() as channel:
                self._carry_out(channel, method, metadata)
            status = RpcError(StatusCode.OK, "")
        except grpc.RpcError as failed_call:
            failed_call.__traceback__ = None  # grpcio raises the call itself, which makes a reference cycle
            status = _status_of(self._call)
        except connecting.Blocked as blocked:
            status = RpcError(StatusCode.PERMISSION_DENIED, str(blocked.strerror))
        except socket.gaierror:
            status = RpcError(StatusCode.UNAVAILABLE, _UNRESOLVED)
        except (OSError, RuntimeError, UnicodeError) as error:  # RuntimeError: the system cannot start grpcio's threads
            status = RpcError(StatusCode.UNAVAILABLE, str(error))
        finally:
            self._status = status = self._status or status
            self._unsent.put(None)
            ended = self._ended
            self._received = self._ended = stream.ignore
            ended(status)

    def _channel(self) -> grpc.Channel:
        address = stream.route(self._address, self._connect_s, self) if stream.route else self._address
        if connecting.is_guarded():  # grpcio connects in C, where the guard would not see it
            host, _, port = address.rpartition(":")
            connecting.connect((host.strip("[]"), int(port)), self._connect_s).close()
        target = self._target(address)
        if self._tls is None:
            return grpc.insecure_channel(target, [*self._options.items()])
        if isinstance(self._tls, MemberTls):
            self._options["grpc.ssl_target_name_override"] = _name_in_certificate(self._address)
        ca_certs, key, certificate = self._tls.pem_for(self)
        if ca_certs is None and (system_file := ssl.get_default_verify_paths().cafile):
            ca_certs = Path(system_file).read_bytes()
        credentials = grpc.ssl_channel_credentials(ca_certs, key, certificate)
        return grpc.secure_channel(target, credentials, [*self._options.items()])

    def _target(self, address: str) -> str:
        """Return grpcio's URL for `host:port`. A name is resolved here, since grpcio's own resolver has no addresses to
        fall back on while the name server is down."""
        host, _, port = address.rpartition(":")
        if host.startswith("[") or _is_ip_address(host) or not port.isdecimal():
            return "dns:///" + re.sub(r"%(?!25\D)", "%25", address)  # in a URL, an IPv6 zone begins with %25
        places = [place[4] for place in connecting.resolve((host, int(port)), self._connect_s)]
        if not isinstance(self._tls, MemberTls):  # for a member, `ssl_target_name_override` sets it
            self._options["grpc.default_authority"] = f"{_name_in_certificate(address)}:{port}"
        if all(len(place) == 2 for place in places):
            return "ipv4:" + ",".join(f"{place[0]}:{port}" for place in places)
        return "ipv6:" + ",".join(f"[{_as_ipv6(place)}]:{port}" for place in places)

    def _carry_out(self, channel: grpc.Channel, method: str, metadata: tuple[tuple[str, str], ...]) -> None:
        begin: Any = channel.stream_stream(method)
        self._call = begin(self._requests(), metadata=metadata)
        if self._status is not None:
            self._call.cancel()
        for message in self._call:
            self._response_count += 1
            self._heard_at = monotonic()
            self._received(message)

    def _requests(self) -> Iterator[bytes]:
        """Yield the messages to grpcio, which closes the sending side of the call when this iterator ends. grpcio's
        thread then no longer checks for a late response, so a new thread takes over that check."""
        for data, is_last in (messages := self._messages()):
            yield data
            if is_last:
                if self.silence_s is not None:
                    try:
                        start_thread("silence", list, messages)
                    except RuntimeError as error:  # the system cannot start another thread
                        self._end(RpcError(StatusCode.UNAVAILABLE, str(error)))
                return

    def _messages(self) -> Iterator[tuple[bytes, bool]]:
        """Yield the messages to send. While waiting for the next message, break off the call if a response is late."""
        sent = 0
        asked_at = 0.0
        sizes = deque[int]()
        while self._status is None:
            seconds = None
            while len(sizes) > max(sent - self._response_count, 0):
                sizes.popleft()
            if self.silence_s is not None and sizes:
                allowed = self.silence_s + sizes[0] / stream.SLOWEST_BYTES_PER_S
                seconds = max(asked_at, self._heard_at) + allowed - monotonic()
                if seconds <= 0:
                    self.break_off()
                    return
            try:
                message = self._unsent.get(timeout=seconds)
            except Empty:
                continue
            if message is not None:
                if self._response_count >= sent:
                    sent = self._response_count
                    asked_at = monotonic()
                sent += 1
                sizes.append(len(message[0]))
                yield message


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def _as_ipv6(place: tuple[Any, ...]) -> str:
    """Spell the host of a socket address for a URL of IPv6 addresses. A URL cannot mix the two versions."""
    if len(place) == 2:
        return f"::ffff:{place[0]}"
    host, _, _, zone = place
    return f"{host}%25{zone}" if zone else str(host)


def _name_in_certificate(address: str) -> str:
    """Return the address's host, spelled as grpcio reads it from a certificate. grpcio compares even IP addresses as
    text."""
    host = host_of(address)
    try:
        return str(ip_address(host))
    except ValueError:
        return host.encode("idna").decode()


def _status_of(call: grpc.Call) -> RpcError:
    code, details = StatusCode[call.code().name], call.details() or ""
    if code is StatusCode.UNAVAILABLE and details.startswith((_NO_CONNECTION, "errors resolving", "DNS resolution")):
        for pattern, known, text in _FAILURES:
            if re.search(pattern, details):
                return RpcError(known, text)
    if found := re.search(r"Received http2 header with status: (\d+)", details):
        return proxy_error(found[1])
    pairs: Any = call.trailing_metadata() or ()
    trailers = dict(pairs)
    status = RpcError(code, details, had_no_effect=trailers.get(TRAILER) == "none")
    status.attachment = attachment_in(trailers)
    return status
