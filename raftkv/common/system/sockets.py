"""The differences between the sockets of Linux, macOS and Windows: options, errors, limits and polling.

This module is never compiled, so that the compiled ones need not ask where they run.
"""

# ruff: noqa: RET505 (mypy skips the code of another platform only in an `else`)

import errno
import math
import os
import select
import socket
import sys
import weakref
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, Final, Protocol

from raftkv.common.system.unpatched_clock import monotonic

AF_UNIX: Final[int | None] = getattr(socket, "AF_UNIX", None)
READABLE: Final[int] = getattr(select, "POLLIN", 1)
WRITABLE: Final[int] = getattr(select, "POLLOUT", 4)

TIME_WAIT: Final = "TIME-WAIT" if sys.platform == "linux" else "TIME_WAIT"
"""How this system's tools spell the state of a recently closed connection."""

_TCP_NOTSENT_LOWAT: Final = 25
"""Linux's number of this option. Some builds of Python lack the constant."""
_MOST_DESCRIPTORS: Final = 10_240 if sys.platform in ("darwin", "win32") else 1 << 20
"""On macOS, poll() fails with more than OPEN_MAX descriptors, and setrlimit() may refuse a higher limit. Windows has no
limit, but each select() takes time for every socket."""
_WSAEACCES: Final = 10013
_WSAEMFILE: Final = 10024
OUT_OF_FILES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, _WSAEMFILE)
_TEXTS: Final[dict[int | None, str]] = {
    errno.ECONNREFUSED: "Connection refused",
    errno.ECONNRESET: "Connection reset by peer",
    errno.ECONNABORTED: "Software caused connection abort",
    errno.ENETUNREACH: "Network is unreachable",
    errno.EHOSTUNREACH: "No route to host",
    errno.ESHUTDOWN: "the connection was closed",
}
type _Events = list[tuple[int, int]]
"""Pairs of a descriptor and READABLE or WRITABLE."""


class _HasDescriptor(Protocol):
    def fileno(self) -> int: ...


if sys.platform == "win32":
    import ctypes

    from raftkv.common.system import winsock

    REFUSAL_DELAY_S = 2.0
    """How much longer than a round trip it takes until another machine's refusal of a connection is reported."""
    LIST_SOCKETS = "netstat -ano"
    FORBIDDEN_PORT = (
        "Windows has reserved this port, perhaps for Hyper-V, WSL or Docker (see netsh interface ipv4 show "
        "excludedportrange protocol=tcp), or another process holds it exclusively; choose another port below 49152"
    )

    _SHUTDOWN_CHECK_S: Final = 0.05
    _shut_down: Final[dict[int, weakref.ref[_HasDescriptor]]] = {}
    """Descriptor -> the last socket with this descriptor that was passed to `shut_down`."""

    def _wait(select_for: Callable[[float], _Events], descriptors: Collection[int], seconds: float) -> _Events:
        """Call `select_for` until it has events, or one of these sockets has been shut down."""
        deadline = monotonic() + seconds
        while True:
            ended = [(each, READABLE) for each in descriptors if each in _shut_down and _is_shut_down(each)]
            events = select_for(0.0 if ended else min(seconds, _SHUTDOWN_CHECK_S)) + ended
            if events or (seconds := deadline - monotonic()) <= 0:
                return events

    def _is_shut_down(descriptor: int) -> bool:
        connected = _shut_down[descriptor]()
        return connected is not None and connected.fileno() == descriptor  # otherwise the descriptor has been reused

    class _Select:
        """Has the methods of `select.poll()`."""

        def __init__(self) -> None:
            self._reading: set[int] = set()
            self._writing: set[int] = set()

        def register(self, watched: _HasDescriptor, events: int) -> None:
            self._reading.add(watched.fileno())
            self.modify(watched, events)

        def modify(self, watched: _HasDescriptor, events: int) -> None:
            (self._writing.add if events & WRITABLE else self._writing.discard)(watched.fileno())

        def unregister(self, watched: _HasDescriptor) -> None:
            self._reading.remove(watched.fileno())
            self._writing.discard(watched.fileno())

        def poll(self, timeout_ms: float | None) -> _Events:
            return _wait(self._select, self._reading, math.inf if timeout_ms is None else timeout_ms / 1000)

        def _select(self, seconds: float) -> _Events:
            readable, writable = winsock.select(self._reading, self._writing, seconds)
            return [(each, WRITABLE) for each in writable] + [(each, READABLE) for each in readable]

else:
    REFUSAL_DELAY_S = 0.0
    LIST_SOCKETS = "ss -tanp" if sys.platform == "linux" else "lsof -nP -iTCP"
    FORBIDDEN_PORT = "not permitted; choose a port from 1024 on"


def new_poll() -> Any:
    """Return an object like `select.poll()`, for any number of sockets."""
    if sys.platform == "win32":
        return _Select()
    else:
        return select.poll()


def select_ready(descriptors: Collection[int], seconds: float, to_write: bool) -> list[int]:
    """Implements `portable.wait_for` without poll()."""

    def select_for(timeout: float) -> _Events:
        reading, writing = ([], [*descriptors]) if to_write else ([*descriptors], [])
        # Windows reports a refused connection only in the third list.
        readable, writable, failed = select.select(reading, writing, writing, timeout)
        return [(each, READABLE) for each in readable] + [(each, WRITABLE) for each in (*writable, *failed)]

    if sys.platform == "win32":
        return [*dict(_wait(select_for, descriptors, seconds))]
    else:
        return [*dict(select_for(seconds))]


def shutdown_deferring_close(connected: Any, how: int) -> None:
    """Call a socket's `shutdown`, and defer another thread's `close` until it returns. Winsock forbids closing a socket
    during another call on it, and a shutdown wakes the very thread that closes it."""
    if sys.platform == "win32" and isinstance(connected, socket.socket):
        with connected.makefile("rb", buffering=0):  # Python closes a socket only after its last file object
            connected.shutdown(how)
    else:
        connected.shutdown(how)


def shut_down(connected: Any, how: int = socket.SHUT_RDWR) -> None:
    """End the receiving side of a connection, or both sides, and wake the threads that wait for it. Windows does not
    wake them until the peer reacts, so there they check at short intervals."""
    with suppress(OSError):  # it may no longer be connected
        shutdown_deferring_close(connected, how)
        if sys.platform == "win32":
            _shut_down[connected.fileno()] = weakref.ref(connected)


def tune(connected: Any, level: int, name: str, value: int) -> None:
    """Set an option without which the connection works too. The system may lack it, or refuse it."""
    if hasattr(socket, name):
        with suppress(OSError):
            connected.setsockopt(level, getattr(socket, name), value)


def limit_unsent(connected: Any, size: int) -> None:
    """Let Linux buffer only about `size` bytes that it can't send yet. Unlike SO_SNDBUF, this does not limit the bytes
    in flight, so it does not slow down a long link."""
    if sys.platform == "linux":
        with suppress(OSError):  # a Unix socket
            connected.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, size)


def allow_rebinding(opened: socket.socket) -> None:
    """Let a server listen on this socket's port while old connections remain. That is the default on Windows, where
    SO_REUSEADDR would let two servers listen on the same port."""
    if sys.platform != "win32":
        tune(opened, socket.SOL_SOCKET, "SO_REUSEADDR", 1)


def prepare_to_connect(attempt: socket.socket, ip_address: str) -> None:
    """On Windows, make a refused connection to a loopback address fail at once. Windows would retry for two seconds,
    although no packet is lost on loopback."""
    if sys.platform == "win32" and (ip_address == "::1" or ip_address.removeprefix("::ffff:").startswith("127.")):
        winsock.disable_syn_retransmissions(attempt)


def socket_error(code: int) -> OSError:
    """Return the exception for a value of SO_ERROR."""
    if sys.platform == "win32":  # on Windows, `os.strerror` does not know the error codes of sockets
        return OSError(code, _TEXTS.get(code) or ctypes.FormatError(code))
    else:
        return OSError(code, os.strerror(code))


def describe(error: OSError) -> str:
    """Return the reason for a failed call's details, or an empty text. The common reasons are chosen by the error's
    code, since clients recognize them, and the system's own text depends on the user's language."""
    return _TEXTS.get(error.errno) or error.strerror or ""


def is_forbidden(error: OSError) -> bool:
    """Whether `bind` has failed for the reason in FORBIDDEN_PORT."""
    return error.errno in (errno.EACCES, _WSAEACCES)


def descriptor_limit() -> int:
    """How many sockets and files this process may have open."""
    if sys.platform == "win32":
        return _MOST_DESCRIPTORS
    else:
        import resource

        return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def raise_descriptor_limit() -> int:
    """Raise the limit on file descriptors as far as the system allows, since each connection needs one. (The default is
    low only because select() can't handle more.) Returns the new limit."""
    if sys.platform == "win32":
        return _MOST_DESCRIPTORS
    else:
        import resource

        limit, highest = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = _MOST_DESCRIPTORS if highest == resource.RLIM_INFINITY else min(highest, _MOST_DESCRIPTORS)
        if limit == resource.RLIM_INFINITY or limit >= wanted:
            return wanted
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, highest))
            return wanted
        return limit
