"""Gets a token for a user's name and password, and sends it with each stream that the client opens.

A token expires some time after its last use, and when the user's password changes. Then a member refuses the next
stream, and the client gets a new token. While authentication is disabled, streams need no token.

A search for the leader calls all members at once, but only one should check the password, which is slow on purpose. So
the client searches with its current token, or without one. If members refuse these calls, it asks one member for a new
token, and the others only if that one does not respond soon.
"""

import threading
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from raftkv.client.failures import FailureKind, is_token_refused, kind_of
from raftkv.client.runtime.interrupts import call_locked
from raftkv.common.protocol import status_login
from raftkv.common.protocol.member_call import MemberCall, OpenedStream
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.stream import Ended, Stream
from raftkv.common.system import timed_waits
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd.rpc_pb2 import AuthenticateRequest, AuthenticateResponse

_AUTHENTICATE: Final = "/etcdserverpb.Auth/Authenticate"
_STATUS: Final = "/RaftNode/Status"
_NO_TOKEN: Final = "none"
"""An invalid token, sent while the client has none. If a stream had no token at all, the member would take the name in
the client's certificate for the user."""
_TOKEN_WAIT_S: Final = 0.3
"""How long a refused stream waits for the first refused stream to ask for a token."""
_LOGIN_WAIT_S: Final = 3.0
"""How long a refused stream waits for a token that has been asked for. The member that was asked has just responded, so
it is more likely busy than down."""
_PROXY_SILENCE_S: Final = 2.0
"""How long a login may take behind a proxy, where a hung member looks like a busy one. Each such failure doubles it."""
_NEW_PASSWORD_S: Final = 120.0
"""How long the password's file may lag behind a change of the password. Kubernetes takes a minute or more to update a
secret."""


class Login:
    """Opens streams with a user's token, and logs in when it needs a new one. Safe from any thread."""

    def __init__(self, user: str, password: Callable[[], str], open_stream: Callable[..., OpenedStream]) -> None:
        """`password` is called each time a token is needed, and may raise ValueError. `open_stream` is an `OpenStream`
        that also takes `metadata`."""
        self._user = user
        self.password = password
        self._open = open_stream
        self._token: str | None = None
        """The user's token. None if the client has to get one; empty if the cluster needs none."""
        self._status_token = ""
        """A token that is valid only for status calls. A member without a leader returns one after checking the
        password."""
        self._refused: set[str] = set()
        """The addresses of members that have refused a call for lack of a valid token, and will be asked for one."""
        self.asked: set[str] = set()
        """The addresses of members that have been asked for a token and have not responded."""
        self._asks_until = 0.0
        """Until this time (time.monotonic), refused streams wait for the token that the first of them asks for."""
        self._has_logged_in = False
        self._proxy_silence_s = _PROXY_SILENCE_S
        self._fails_since: float | None = None
        """Since when the password is wrong, or its file can't be read."""
        self._responded = timed_waits.event()
        self._lock = threading.Lock()  # taken only in `_token_refused`, whose threads are allowed to wait

    @property
    def has_just_changed(self) -> bool:
        """Whether the password worked earlier, and began to fail less than `_NEW_PASSWORD_S` ago."""
        since = self._fails_since
        return self._has_logged_in and since is not None and monotonic() < since + _NEW_PASSWORD_S

    def open(
        self,
        address: str,
        method: str,
        received: Callable[[bytes], None],
        ended: Ended,
        connect_s: float = 2.0,
        *,
        silence_s: float | None = None,
    ) -> OpenedStream:
        """Open a stream with the user's token. If there is none, get one first. Only a status call goes without a
        token, until the member refuses it."""

        def open_with(token: str) -> OpenedStream:
            def ended_with_token(status: RpcError) -> None:
                if is_token_refused(status.details):
                    self._token_refused(token, address, method)
                ended(status)

            metadata = (("token", token or _NO_TOKEN),)
            return self._open(
                address, method, received, ended_with_token, connect_s, silence_s=silence_s, metadata=metadata
            )

        token = self._token
        if token is None and method == _STATUS and address not in self._refused:
            token = self._status_token
        return open_with(token) if token is not None else _StreamAfterLogin(self, address, method, open_with, ended)

    def forget_token(self) -> None:
        """Forget the token, so that the next stream gets a new one."""
        self._token = None

    def _token_refused(self, token: str, address: str, method: str) -> None:
        """Forget a token that the member at `address` has refused.

        The first thread that calls this returns at once, and the client then asks for a new token. Later threads wait
        here a moment for the new token, so that the client does not log in at their members too. Blocking is harmless,
        since each of these threads serves a single stream, which has ended.
        """
        with self._lock:
            if self._token == token:
                self._token = None
            if self._token is not None or (method == _STATUS and not token and self._status_token):
                return  # another stream has got a new one
            self._refused.add(address)
            now = monotonic()
            is_first = now >= self._asks_until
            if is_first:  # the client will open this stream again, and ask for a token first
                self._asks_until = now + _TOKEN_WAIT_S
        while not is_first and monotonic() < now + _LOGIN_WAIT_S:
            self._responded.clear()
            if monotonic() >= self._asks_until or self._responded.wait(_TOKEN_WAIT_S):
                break

    def authenticate(
        self, address: str, method: str, done: Callable[[str | None, RpcError], object]
    ) -> MemberCall | None:
        """Ask the member at `address` for a token that is good for `method`. `done` gets it (empty: the cluster needs
        none), or None with the status of the failure."""
        began = monotonic()
        proxy_silence_s = self._proxy_silence_s

        def open_stream(*arguments: Any, **options: Any) -> OpenedStream:
            if method == _STATUS:
                options["metadata"] = ((status_login.HEADER, "1"),)
            stream = self._open(*arguments, **options)
            if isinstance(stream, Stream):
                stream.proxy_silence_s = proxy_silence_s
            return stream

        def on_response(message: bytes, status: RpcError) -> None:
            token = None
            if status.code is StatusCode.OK:
                token = AuthenticateResponse.FromString(message).token
                if token.startswith(status_login.TOKEN_PREFIX):
                    self._status_token = token
                else:
                    self._token = token
            elif kind_of(status.details) is FailureKind.AUTH_DISABLED:
                token = self._token = ""
            elif kind_of(status.details) is FailureKind.WRONG_PASSWORD:
                status = RpcError(StatusCode.UNAUTHENTICATED, f"wrong name or password of user {self._user!r}")
                self._fails_since = self._fails_since or monotonic()
            if token is not None:
                self._refused.clear()
                self._has_logged_in = True
                self._fails_since = None
                self._proxy_silence_s = _PROXY_SILENCE_S
            elif monotonic() - began > proxy_silence_s / 2:
                self._proxy_silence_s = 2 * proxy_silence_s
            self.asked.discard(address)
            self._asks_until = 0.0
            self._responded.set()
            done(token, status)

        self._refused.discard(address)
        try:
            password = self.password()
        except ValueError as error:
            self._fails_since = self._fails_since or monotonic()
            done(None, RpcError(StatusCode.UNAUTHENTICATED, str(error)))
            return None
        self.asked.add(address)
        self._asks_until = monotonic() + _LOGIN_WAIT_S
        request = AuthenticateRequest(name=self._user, password=password).SerializeToString()
        return MemberCall(address, _AUTHENTICATE, request, on_response, open_stream=open_stream)


class _StreamAfterLogin:
    """A stream that is opened when the client has a token. Until then, messages wait."""

    def __init__(
        self, login: Login, address: str, method: str, open_with: Callable[[str], OpenedStream], ended: Ended
    ) -> None:
        self._lock = threading.RLock()
        self._waiting: list[tuple[bytes, bool]] = []
        self._is_cancelled = False
        self.opened: OpenedStream | None = None
        self._call = login.authenticate(address, method, partial(self._authenticated, open_with, ended))

    def send(self, data: bytes, is_last: bool = False) -> None:
        message = data, is_last
        call_locked(self._lock, lambda: self.opened.send(*message) if self.opened else self._waiting.append(message))

    def cancel(self) -> None:
        self._is_cancelled = True
        if (opened := self.opened or self._call) is not None:
            opened.cancel()

    def _authenticated(
        self, open_with: Callable[[str], OpenedStream], ended: Ended, token: str | None, status: RpcError
    ) -> None:
        if token is not None:
            with self._lock:
                if not self._is_cancelled:
                    self.opened = open_with(token)
                    for message in self._waiting:
                        self.opened.send(*message)
                    self._cancel_if_asked(self.opened)
                    return
            status = RpcError(StatusCode.CANCELLED, "cancelled")
        ended(status)

    def _cancel_if_asked(self, opened: OpenedStream) -> None:
        if self._is_cancelled:  # while the stream was being opened
            opened.cancel()
