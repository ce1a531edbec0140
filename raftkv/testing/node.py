"""Runs a node for a test, like `raftkv-node`, but the test can cut its connections to other members.

The first argument lists the ports that this node can't reach at first. Standard input is a socket on which the test
sends commands. Each is a line with the new list of ports, which the node confirms with one byte once it is in effect.
The node exits when the socket is closed.
"""

import os
import socket
import sys
import threading
import weakref
from contextlib import suppress
from typing import Any

from raftkv.common.rpc import stream
from raftkv.common.rpc.sockets import connecting
from raftkv.common.system import timed_waits
from raftkv.common.system.sockets import shut_down
from raftkv.tools.daemon import main as node
from raftkv.tools.local.launcher import input_socket


class Links:
    """The connections from this node to other members."""

    def __init__(self) -> None:
        self._changed = timed_waits.condition()
        self._cut: frozenset[int] = frozenset()
        """The ports that can't be reached."""
        self._connections: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()
        """Socket, or stream on grpcio -> its port."""

    def connect(self, place: tuple[str, int], seconds: float) -> socket.socket:
        """Like `connecting.connect`, but first wait until the port is no longer cut. Raises TimeoutError."""
        self._await_link(place[1], seconds)
        connection = connecting.connect(place, seconds)
        self._add(connection, place[1])
        return connection

    def route(self, address: str, seconds: float, call: Any) -> str:
        """Like `connect`, for a stream on grpcio, which makes its own connection. Returns the address unchanged."""
        port = int(address.rpartition(":")[2])
        self._await_link(port, seconds)
        self._add(call, port)
        return address

    def _await_link(self, port: int, seconds: float) -> None:
        with self._changed:
            if not self._changed.wait_for(lambda: port not in self._cut, seconds):
                raise TimeoutError

    def _add(self, connection: Any, port: int) -> None:
        with self._changed:
            self._connections[connection] = port
            if port in self._cut:
                _break(connection)

    def cut(self, ports: frozenset[int]) -> None:
        """Break the connections to these ports, and allow those to all others."""
        with self._changed:
            self._cut = ports
            for connection, port in self._connections.items():
                if port in ports:
                    _break(connection)
            self._changed.notify_all()

    def carry_out(self, command: str) -> None:
        """Bring about the faults that the command names, and end all others."""
        self.cut(frozenset(map(int, command.split())))

    def read_commands(self) -> None:
        """Carry out the commands on standard input until it is closed, then exit."""
        with suppress(ConnectionError), input_socket() as test, test.makefile("rb", buffering=0) as commands:
            for command in commands:
                self.carry_out(command.decode())
                sys.orig_argv[-len(sys.argv)] = command.decode()  # the first argument, if the node restarts itself
                test.sendall(b".")
        os._exit(1)


def _break(connection: Any) -> None:
    if isinstance(connection, socket.socket):
        shut_down(connection)
    else:
        connection.break_off()


def run(links: Links) -> int:
    """Run the node. Returns its exit status."""
    links.carry_out(sys.argv.pop(1))
    stream.set_dialer(links.connect, links.route)
    threading.Thread(target=links.read_commands, name="test", daemon=True).start()
    return node.main()


if __name__ == "__main__":
    sys.exit(run(Links()))
