"""Routes this process's connections to the members through ssh.

A tunnel replaces only the TCP connection. The client still verifies the certificate against the member's own address.
No local port stays open, so other users of this computer cannot use a tunnel.
"""

import argparse
import errno
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Final

from raftkv.client.runtime.threads import start
from raftkv.common.protocol.addresses import is_loopback, is_numeric
from raftkv.common.rpc import stream
from raftkv.common.rpc.sockets import connecting
from raftkv.common.system import timed_waits
from raftkv.common.system.platforms import Unsupported, require_posix
from raftkv.tools.console.arguments import WrongUsage, ssh_options
from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.ssh.connections import Connection, Connections, SshFailed, spawn
from raftkv.tools.doctor.remedies import commands_with_route

type Place = tuple[str, int]
_PROBE_S: Final = 2.0
_START_S: Final = 5.0
"""The time for starting ssh. It is added to the caller's timeout, which does not allow for that."""
_IS_OPEN: Final = b"master session id"
"""The text that `ssh -v -W` prints when the server has connected. There is no other sign that a tunnel is open."""
_TRANSPORT: Final = "RAFTKV_TRANSPORT"


class Tunnels:
    """Chooses the route of each connection that this process opens, until it is closed."""

    def __init__(self, machines: Mapping[str, Connection | None], warn: Callable[[str], None]) -> None:
        """`machines` has the members' addresses, with the ssh connection to each one's machine if there is one."""
        self._machines = {_place(address): connection for address, connection in machines.items()}
        self._warn = warn
        self._direct: set[Place] = set()
        self._forbidden: set[tuple[Connection, Place]] = set()
        """The tunnels that a server has forbidden, by destination: PermitOpen may allow one port and forbid another."""
        self.is_used = False
        """Whether any connection has gone through ssh."""
        self._former_dialer = stream.connect, stream.route
        self._former_transport = os.environ.pop(_TRANSPORT, None)  # grpcio would open its own sockets
        stream.set_dialer(self.connect, None)

    def prefer_direct_routes(self) -> None:
        """Find the members that this computer reaches by itself. These need no TCP forwarding on their machines."""
        is_indirect = any(each and each.is_indirect for each in self._machines.values())
        places = [place for place, own in self._machines.items() if not (own.is_indirect if own else is_indirect)]
        probes = {place: start(_responds, place) for place in places}
        self._direct = {place for place, probe in probes.items() if probe.result()}

    def connect(self, place: Place, seconds: float) -> socket.socket:
        """Return a non-blocking connection, as `connecting.connect` does. Raises OSError."""
        if is_loopback(_address(place)):
            return connecting.connect(place, seconds)
        if place in self._direct or (self._direct and place not in self._machines):
            # Fall back to a tunnel, since a firewall that rejects connections looks like a stopped node.
            with suppress(OSError):
                return connecting.connect(place, seconds)
        own = self._machines.get(place)
        # The machines can reach each other's client ports, so any of them can forward to one whose ssh is down.
        for connection in dict.fromkeys([own, *self._machines.values()]):
            if connection and (connection, place) not in self._forbidden and connection.reopen_if_lost():
                try:
                    return self._connect_through(connection, place, seconds)
                except PermissionError:
                    self._note_prohibition(connection, place)
        return connecting.connect(place, seconds)

    def close(self) -> None:
        """Let later connections take their usual route."""
        stream.set_dialer(*self._former_dialer)
        if self._former_transport is not None:
            os.environ[_TRANSPORT] = self._former_transport

    def _connect_through(self, connection: Connection, place: Place, seconds: float) -> socket.socket:
        tunnel = None
        if connection is self._machines.get(place) and not is_numeric(_address(place)):
            # Try loopback first. A node with a host name listens on all addresses by default, and behind NAT its
            # machine may not reach its own name.
            with suppress(ConnectionRefusedError):
                tunnel = _open_tunnel(connection, ("127.0.0.1", place[1]), seconds)
        tunnel = tunnel or _open_tunnel(connection, place, seconds)
        self.is_used = True
        return tunnel

    def _note_prohibition(self, connection: Connection, place: Place) -> None:
        is_new = (connection, place) not in self._forbidden
        self._forbidden.add((connection, place))
        # Warn only if the forbidden destination is the machine's own client port. Other destinations may be forbidden
        # too: the client tries a new member's peer address until that member has advertised its client address.
        if is_new and connection is self._machines.get(place) and place not in self._direct:
            self._warn(
                f"the ssh server of {connection.host} forbids TCP forwarding; allow it (AllowTcpForwarding, "
                f"PermitOpen), unless this computer can reach port {place[1]} in another way"
            )


@contextmanager
def through_ssh(program: str, arguments: argparse.Namespace, addresses: Iterable[str]) -> Iterator[None]:
    """Reach these members through ssh, if the options of `add_ssh` ask for it. Raises Failed or WrongUsage."""

    def warn(text: str) -> None:
        print(f"{program}: warning: {text}", file=sys.stderr)

    if not (arguments.ssh or arguments.ssh_user):
        yield
        return
    try:
        require_posix("--ssh")
    except Unsupported:
        raise WrongUsage("--ssh needs connection sharing, which OpenSSH lacks on Windows; use WSL") from None
    with closing(Connections(arguments.ssh_user)) as connections:
        machines: dict[str, Connection | None] = {each: None for each in addresses if not is_loopback(each)}
        problems = []
        for address in machines:
            if (host := _place(address)[0]).startswith("-"):
                raise WrongUsage(f"{host!r} is not a host name")
            try:
                machines[address] = connections.log_in(host)
            except SshFailed as error:
                problems.append(f"{host} cannot be reached: {error}")
        if problems and not any(machines.values()):
            raise Failed(problems[0])
        for problem in problems:
            warn(problem)
        with closing(Tunnels(machines, warn)), commands_with_route(ssh_options(True, arguments.ssh_user)):
            yield


def _place(address: str) -> Place:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def _address(place: Place) -> str:
    host, port = place
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _responds(place: Place) -> bool:
    try:
        connecting.connect(place, _PROBE_S).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return True


def _open_tunnel(connection: Connection, place: Place, seconds: float) -> socket.socket:
    """Return a socket that ssh connects to `place`.

    Raises PermissionError if the server forbids forwarding, and another OSError if it cannot connect.
    """
    earlier = len(connection.log())
    is_open = Future[bool]()
    near, far = _tcp_pair()
    with far, ExitStack() as on_failure:
        on_failure.enter_context(near)
        try:
            # ssh runs in its own session, since Ctrl-C at the client's prompt must not end it.
            words = connection.tunnel_command(*place)
            process = spawn(words, stdin=far, stdout=far, stderr=subprocess.PIPE, start_new_session=True)
        except Failed as error:
            raise OSError(errno.EAGAIN, str(error)) from None
        on_failure.callback(process.terminate)
        start(_watch, process, is_open)
        if not timed_waits.is_done(is_open, seconds + _START_S):
            raise TimeoutError
        if not is_open.result():
            reason = connection.forwarding_failure(earlier) or "Connection refused"
            codes = {"administratively prohibited": errno.EPERM, "Connection refused": errno.ECONNREFUSED}
            raise OSError(codes.get(reason, errno.EHOSTUNREACH), reason)
        on_failure.pop_all()
    near.setblocking(False)
    return near


def _watch(process: subprocess.Popen[bytes], is_open: Future[bool]) -> None:
    with process:
        assert process.stderr is not None
        is_open.set_result(any(_IS_OPEN in line for line in process.stderr))
        process.stderr.read()


def _tcp_pair() -> tuple[socket.socket, socket.socket]:
    """Return two connected TCP sockets. Unlike those of `socket.socketpair`, they accept the client's TCP options."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        near = socket.create_connection(server.getsockname())
        while True:
            far, peer = server.accept()
            if peer == near.getsockname():
                far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return near, far
            far.close()
