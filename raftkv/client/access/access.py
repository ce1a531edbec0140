"""Checks a client's arguments for TLS and users, and opens its streams accordingly."""

__lazy_modules__ = [
    "raftkv.client.access.login",
    "raftkv.client.access.renewal",
    "raftkv.common.rpc.tls.client",
    "raftkv.common.rpc.tls.files",
]

import _thread
import os
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from raftkv.client.access.layout import revocation_list_for
from raftkv.client.access.login import Login
from raftkv.client.access.relay import open_route
from raftkv.client.access.renewal import Renewal
from raftkv.client.arguments import check_type
from raftkv.client.errors import NotApplied, WrongType, WrongValue
from raftkv.client.failures import NO_COMMON_NAME, is_token_refused
from raftkv.common.protocol.member_call import MemberCall, OpenedStream, OpenStream
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.stream import Ended, Stream
from raftkv.common.rpc.tls.client import ClientTls, Connector
from raftkv.common.rpc.tls.files import HalfCopied
from raftkv.common.rpc.transports import BUILTIN, TRANSPORTS, stream_type
from raftkv.common.system.portable import has_green_threads
from raftkv.common.system.text_file import NotText, first_line

type FilePath = "str | os.PathLike[str]"


class Access:
    """Opens all streams of a client."""

    def __init__(
        self,
        tls: Connector | None = None,
        user: str | None = None,
        password: Callable[[], str] | None = None,
        metadata: Sequence[tuple[str, str]] = (),
        *,
        transport: str = BUILTIN,
        arguments: dict[str, Any] | None = None,
        lacks_common_name: bool = False,
    ) -> None:
        """`metadata` has further headers for all calls. If there is a user, the user's token replaces these headers.
        `lacks_common_name` says that the client's certificate names no user.
        """
        self.arguments = arguments or {}
        """The arguments of `make_access`. The command-line client hands them on to the program that it runs while it
        holds a lock or a lease. If they contain the password, it is kept up to date."""
        self.has_tls = tls is not None
        self.renewal: Renewal | None = None
        """Reads the client's TLS files again when they are renewed; None if the client has no such files."""
        self.login: Login | None = None
        stream = Stream if transport == BUILTIN else stream_type(transport)  # the simulator replaces `Stream` here
        self.open: OpenStream = partial(open_route, stream, tls=tls, metadata=metadata)
        if user is not None and password is not None:
            self.login = Login(user, password, self.open)
            self.open = self.login.open
        elif lacks_common_name:
            self.open = partial(_open_without_name, self.open)
        self.call = partial(MemberCall, open_stream=self.open, needs_login=is_token_refused if self.login else None)
        """Sends one request message to a method of a member (see `MemberCall`)."""

    @property
    def profile(self) -> Path | None:
        """The profile from which the client has its addresses, or None."""
        return None if self.renewal is None else self.renewal.profile

    def successor(self) -> Access:
        """Return a new `Access` with the same arguments, for a forked or patched process, which can't use this one's
        locks."""
        inherited = None if self.renewal is None else self.renewal.tls
        return make_access(**self.arguments, profile=self.profile, inherited=inherited)

    def renew_token(self, reason: str) -> bool:
        """Return whether a member's reason for refusing a call means that the user's token has expired. If so, forget
        the token, so that the next stream gets a new one."""
        if self.login is None or not is_token_refused(reason):
            return False
        self.login.forget_token()
        return True

    @property
    def awaits_password_file(self) -> bool:
        """Whether the password comes from a file and has only just stopped working, so that the file is likely to be
        updated soon."""
        has_file = isinstance(self.arguments.get("password"), os.PathLike)
        return has_file and self.login is not None and self.login.has_just_changed

    def password_changed(self, user: str, password: str) -> None:
        """Log in with the new password from now on, if `user` is the one of this client. A client with a password file
        reads that file at each login instead."""
        is_own = self.arguments.get("user") == user and isinstance(self.arguments["password"], str)
        if self.login is not None and is_own:
            self.login.password = lambda: password
            self.arguments = {**self.arguments, "password": password}


def _open_without_name(
    open_stream: OpenStream,
    address: str,
    method: str,
    received: Callable[[bytes], None],
    ended: Ended,
    *arguments: Any,
    **options: Any,
) -> OpenedStream:
    """Open a stream. If the member refuses it for lack of a user, add to the error that the certificate has no common
    name.
    """

    def explain(status: RpcError) -> None:
        is_anonymous = is_token_refused(status.details)
        ended(status.new(details=f"{status.details}: {NO_COMMON_NAME}") if is_anonymous else status)

    return open_stream(address, method, received, explain, *arguments, **options)


_MAX_PASSWORD_BYTES: Final = 4096
_COPY_S: Final = 3.0
"""How long a new client waits for the rest of its TLS files to be copied, if one of them has just been replaced."""
_COPY_PAUSE_S: Final = 0.125
PLAIN: Final = Access()
"""The `Access` of a client that uses neither TLS nor a login."""


def make_access(
    *,
    ca: FilePath | None = None,
    cert: FilePath | None = None,
    key: FilePath | None = None,
    tls: bool = False,
    user: str | None = None,
    password: FilePath | None = None,
    transport: str | None = None,
    profile: Path | None = None,
    inherited: ClientTls | None = None,
) -> Access:
    """Check the arguments of a client, which `Client` explains. `profile` is the one from which the client has its
    addresses. `inherited` is the `ClientTls` of the parent process. Raises WrongValue and WrongType."""
    if not _thread.daemon_threads_allowed():
        raise NotApplied(
            "the client needs daemon threads, which this subinterpreter does not allow: use it in the main "
            "interpreter, or in a ThreadPoolExecutor or ProcessPoolExecutor",
            "FAILED_PRECONDITION",
        )
    chosen = transport or os.environ.get("RAFTKV_TRANSPORT", "").lower() or BUILTIN
    if chosen not in TRANSPORTS:
        source = "transport" if transport else "RAFTKV_TRANSPORT"
        raise WrongValue(f"{source} must be builtin or grpcio, not {chosen!r}")
    if chosen != BUILTIN and has_green_threads():
        raise WrongValue('the transport grpcio would hang under gevent or eventlet: use transport="builtin"')
    if key is not None and cert is None:
        raise WrongValue("key is given without cert, the certificate that it belongs to")
    files = [_checked_path(name, path) for name, path in (("ca", ca), ("cert", cert), ("key", key))]
    has_tls = tls or any(files)
    if isinstance(password, os.PathLike):
        password = _reusable_password(Path(password).absolute())
    given = {"ca": files[0], "cert": files[1], "key": files[2], "user": user, "password": password}
    # Only the built-in transport can check revocations, since grpcio does not expose the server's certificate.
    crl = revocation_list_for(files[0], files[1]) if chosen == BUILTIN else None
    connector = _make_tls(inherited, crl, *files) if has_tls else None
    login = _checked_login(user, password)
    arguments = {**given, "tls": has_tls, "transport": chosen}
    lacks_common_name = connector is not None and connector.lacks_common_name
    access = Access(connector, *login, transport=chosen, arguments=arguments, lacks_common_name=lacks_common_name)
    if connector is not None and any(files):
        access.renewal = Renewal(connector, access.call, profile)
    return access


def _checked_path(name: str, path: FilePath | None) -> Path | None:
    if path is None:
        return None
    if not isinstance(path, str | os.PathLike):
        raise WrongType(f"{name} must be the path of a file, not {type(path).__name__}")
    if not os.fspath(path):
        raise WrongValue(f"{name} must be the path of a file, not an empty text")
    return Path(path).absolute()  # the file is read again later, when the program may be in another directory


def _make_tls(
    inherited: ClientTls | None, crl: Path | None, ca: Path | None, cert: Path | None, key: Path | None
) -> ClientTls:
    waited_s = 0.0
    while True:
        try:
            return ClientTls(ca, cert, key, inherited=inherited, crl=crl)
        except (OSError, ValueError) as error:
            files = ca, cert, key, crl if crl and os.path.exists(crl) else None
            may_be_copied = isinstance(error, HalfCopied) and any(map(_has_just_changed, filter(None, files)))
            if not may_be_copied or waited_s >= _COPY_S:
                raise WrongValue(str(error)) from None
        time.sleep(_COPY_PAUSE_S)
        waited_s += _COPY_PAUSE_S


def _has_just_changed(path: Path) -> bool:
    try:
        status = path.stat()
    except OSError:
        return True
    # A copy may keep the original's mtime, and on Windows ctime is the time of creation.
    return abs(time.time() - max(status.st_mtime, status.st_ctime)) < _COPY_S


def _checked_login(user: str | None, password: FilePath | None) -> tuple[str | None, Callable[[], str] | None]:
    """Return the user's name and a function that returns the password, or None twice if no user is given."""
    if user is None and password is None:
        return None, None
    if user is None or password is None:
        missing = "user" if user is None else "password"
        raise WrongValue(f"user and password belong together: {missing} is missing")
    check_type("user", user, str)
    if not user:
        raise WrongValue("the name of the user is empty")
    if isinstance(password, str):
        text = _checked_password(password.encode(errors="surrogateescape"), "the password")
        return user, lambda: text
    if isinstance(password, os.PathLike):
        path = Path(password)
        _read_password(path)
        return user, partial(_read_password, path)
    # The message does not show the value: it may be the password, only with a wrong type.
    raise WrongType(f"password must be str, or the Path of a file, not {type(password).__name__}")


def _reusable_password(path: Path) -> Path | str:
    """Return the path of a regular file, or else the password in it. A pipe can be read only once, but later logins and
    the client's copies in other processes need the password too."""
    return path if os.path.isfile(path) else _read_password(path)


def _read_password(path: Path) -> str:
    """Return the first line of the file."""
    try:
        with path.open("rb") as file:
            line = first_line(file, _MAX_PASSWORD_BYTES + 2)
    except NotText as error:
        raise WrongValue(f"the file of the password {error}: {path}") from None
    except OSError as error:
        raise WrongValue(f"the file of the password can't be read: {path}: {error.strerror}") from None
    return _checked_password(line.encode(errors="surrogateescape"), f"the password in {path}")


def _checked_password(password: bytes, name: str) -> str:
    try:
        text = password.decode()
    except UnicodeDecodeError:
        raise WrongValue(f"{name} is not UTF-8") from None
    if not text:
        raise WrongValue(f"{name} is empty")
    return text
