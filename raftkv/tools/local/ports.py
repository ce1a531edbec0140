"""Reserves ports for nodes, so that no other process can take them, even while a node is stopped."""

import socket
import sys
from contextlib import suppress
from typing import Final

from raftkv.tools.local.forks import close_in_forks

HOST: Final = "127.0.0.1"


def can_share() -> bool:
    """Whether a node can listen on a port while another socket reserves it without listening. Linux allows this if both
    sockets have SO_REUSEADDR, and never chooses a reserved port for another process."""
    return sys.platform == "linux"


class ReservedPort:
    """A port that the system has chosen, and that this process holds until `close`."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = _bind(0)
        self.number: int = self._socket.getsockname()[1]
        self.address = f"{HOST}:{self.number}"

    def release(self) -> None:
        """Let a node listen on the port. On systems that can't share a port, another process could take it now. That is
        unlikely, because the system gives out other ports first for a while."""
        if not can_share():
            self.close()

    def hold(self) -> None:
        """Reserve the port again, after the node has ended."""
        if self._socket is None:
            # Windows may close a killed process's listener a little later. The port then stays without a reservation.
            with suppress(PermissionError):
                self._socket = _bind(self.number)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None


def _bind(port: int) -> socket.socket:
    holder = socket.socket()
    close_in_forks(holder)
    try:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((HOST, port))
    except BaseException:
        holder.close()
        raise
    return holder
