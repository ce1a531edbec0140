"""Opens the sockets on which a server listens."""

import errno
import os
import socket
import stat
from contextlib import suppress
from typing import Any, Final, NamedTuple

from raftkv.common.rpc.sockets.connecting import close_after_fork, system_host
from raftkv.common.rpc.sockets.ports import SHARED, Port
from raftkv.common.system.sockets import AF_UNIX, FORBIDDEN_PORT, LIST_SOCKETS, TIME_WAIT, allow_rebinding, is_forbidden

_BACKLOG: Final = 1024
"""The most connections that may wait to be accepted."""
_MAPPED: Final = "::ffff:"
"""The prefix with which an IPv6 socket shows an IPv4 address."""


class CannotListen(Exception):
    """The server can't listen on an address. The text has the address, the reason and what to do."""


class BoundSocket(NamedTuple):
    socket: socket.socket
    port: Port
    path: str = ""
    """The file of a Unix socket; empty for TCP."""

    def close(self) -> None:
        if self.path:
            with suppress(OSError):
                # Unlink before closing: once the socket is closed, another process may take the path.
                os.unlink(self.path)
        self.socket.close()


class ServerSockets:
    """The addresses of a server, which are bound before the server is built. Clients that connect wait until it starts.
    The server closes the sockets; `close` is for the case that there will be none."""

    def __init__(self) -> None:
        self.bound: list[BoundSocket] = []
        self.hosts: list[tuple[str, Port]] = []
        """The IP addresses that are bound. A host name may have several."""

    def listen(self, address: str, port: Port = SHARED) -> int:
        """Bind one more address (`host:port`), and return its port's number. Raises CannotListen."""
        sockets = bind(address)
        for opened in sockets:
            self._add(BoundSocket(opened, port))
            self.hosts.append((show_host(opened.getsockname()), port))
        return int(sockets[0].getsockname()[1])

    def listen_unix(self, path: str, port: Port) -> None:
        """Like `listen`, for a Unix socket."""
        self._add(BoundSocket(bind_unix(path), port, os.path.abspath(path)))

    def _add(self, bound: BoundSocket) -> None:
        # Otherwise a process forked by a program with an embedded node would keep the address in use.
        close_after_fork(bound.socket)
        self.bound.append(bound)

    def close(self) -> None:
        while self.bound:
            self.bound.pop().close()


def bind(address: str) -> list[socket.socket]:
    """Listen on `host:port`; `:port` means all addresses of this machine. If a name has several addresses, return a
    socket for each that can be used. Raises CannotListen if there is none, or if another process uses one."""
    host, _, port = address.rpartition(":")
    try:
        places = socket.getaddrinfo(
            system_host(host) or None, int(port), type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    except (OSError, UnicodeError) as error:
        fix = "correct the name, or give an address of this machine in its place"
        why = f"{host} is no known host ({getattr(error, 'strerror', error)}); {fix}"
        raise CannotListen(f"cannot listen on {address}: {why}") from None
    listening: list[socket.socket] = []
    failures: list[OSError] = []
    has_both = len({family for family, *_ in places}) > 1
    for place in dict.fromkeys(places):  # /etc/hosts may name an address twice
        try:
            listening.append(_bind(*place, ipv6_only=has_both))
        except OSError as error:
            failures.append(error)
    in_use = [failure for failure in failures if failure.errno == errno.EADDRINUSE]
    if in_use or not listening:
        for opened in listening:
            opened.close()
        failure = (in_use or failures)[0]
        raise CannotListen(f"cannot listen on {address}: {_explain(failure)}") from failure
    return listening


def _bind(family: int, kind: int, protocol: int, _: str, place: Any, *, ipv6_only: bool) -> socket.socket:
    """`ipv6_only`: accept no IPv4 connections, so that a separate socket for IPv4 can use the same port."""
    listening = socket.socket(family, kind, protocol)
    try:
        # SO_REUSEPORT is not set: with it, two servers could listen on the same port, and share the connections.
        allow_rebinding(listening)
        if family == socket.AF_INET6:
            listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, ipv6_only)
        listening.bind(place)
        listening.listen(_BACKLOG)
        listening.setblocking(False)
    except BaseException:
        listening.close()
        raise
    return listening


def bind_everywhere(port: int) -> socket.socket:
    """Listen on all addresses of this machine with a single, blocking socket. Raises OSError."""
    if socket.has_dualstack_ipv6():
        return socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
    return socket.create_server(("", port))


def bind_unix(path: str) -> socket.socket:
    """Listen on a Unix socket, in the place of one that a stopped process has left. Raises CannotListen."""
    if AF_UNIX is None:
        raise CannotListen(f"cannot listen on {path}: this system has no Unix sockets; give host:port in its place")
    listening = socket.socket(AF_UNIX)
    try:
        if _is_abandoned(path):
            os.unlink(path)
        listening.bind(path)
        listening.listen(_BACKLOG)
    except OSError as error:
        listening.close()
        is_taken = error.errno == errno.EADDRINUSE
        why = "another process uses it, or it is not a socket" if is_taken else error.strerror or error
        raise CannotListen(f"cannot listen on {path}: {why}; choose another path") from None
    listening.setblocking(False)
    return listening


def _is_abandoned(path: str) -> bool:
    with suppress(FileNotFoundError), socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return stat.S_ISSOCK(os.lstat(path).st_mode) and probe.connect_ex(path) == errno.ECONNREFUSED
    return False


def show_host(place: tuple[Any, ...]) -> str:
    """The host of a socket's address, as it stands in `host:port`."""
    host: str = place[0].removeprefix(_MAPPED) if "." in place[0] else place[0]
    return f"[{host}]" if ":" in host else host


def _explain(error: OSError) -> str:
    match error.errno:
        case errno.EADDRINUSE:
            return (
                f"another process uses it, perhaps a node that runs already (see {LIST_SOCKETS}); stop that "
                f"process, wait a minute if the connection is in the state {TIME_WAIT}, or choose another address"
            )
        case errno.EADDRNOTAVAIL:
            return "it is not an address of this machine; choose one that is"
        case _ if is_forbidden(error):
            return FORBIDDEN_PORT
        case _:
            return f"{error.strerror}; choose another address"
