"""Passes a restored cluster's id and bump from the restore of its first member to those of the others (--together).

The first member's command listens at that member's address. Each of the other commands sends a line with its member's
id, gets the cluster's id and the bump of the revision, and confirms when it has written its directory. Each member gets
the cluster's id only once, so a later restore cannot obtain the same id.

The connection needs no TLS: the id is no secret, and its checksum can't be made without the backup file (restore.py).
"""

import re
import socket
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

from raftkv.common.protocol.addresses import is_loopback
from raftkv.common.rpc.sockets.connecting import system_host
from raftkv.common.rpc.sockets.listening import bind_everywhere, show_host
from raftkv.tools.console.program import Failed

EXCHANGE_TIMEOUT_S: Final = 900
"""How long the commands wait for each other."""
_RESPONSE_S: Final = 10.0
_RETRY_PAUSE_S: Final = 0.2
_REQUEST: Final = b"raftkv restore of member %d\n"
_CONFIRMATION: Final = b"fits\n"
_REFUSAL: Final = b"no\n"
_LINE_BYTES: Final = 64
_WITHOUT: Final = "or restore without --together"


def _host_and_port(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return system_host(host), int(port)


def listen(address: str) -> socket.socket:
    """Return a socket that listens at the first member's address. Raises Failed."""
    try:
        host, port = _host_and_port(address)
        family, *_, place = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        if is_loopback(f"{show_host(place)}:{port}") and not is_loopback(address):
            # Debian resolves a machine's own name to 127.0.1.1. The other machines get another address for it.
            return bind_everywhere(port)
        return socket.create_server(place, family=family)
    except OSError as error:
        reason = str(error.strerror).partition(" (while")[0]
        advice = f"run this on that machine, with its old server stopped, {_WITHOUT}"
        raise Failed(f"cannot listen at {address}: {reason}; {advice}") from None


def hand_out(listener: socket.socket, cluster_id: bytes, bump: int, members: Collection[int]) -> list[int]:
    """Give the id and the bump to these members. Returns those that have not taken them in time."""
    response = f"{cluster_id.hex()} {bump}\n" if bump else f"{cluster_id.hex()}\n"
    waiting = {_REQUEST % member: member for member in members}
    deadline = time.monotonic() + EXCHANGE_TIMEOUT_S
    while waiting and (left := deadline - time.monotonic()) > 0:
        listener.settimeout(left)
        with suppress(OSError), listener.accept()[0] as connection, connection.makefile("rb") as lines:
            connection.settimeout(_RESPONSE_S)
            request = lines.readline(_LINE_BYTES)
            connection.sendall(response.encode() if request in waiting else _REFUSAL)
            # Allow a long time for the confirmation, since the member first writes its directory.
            connection.settimeout(EXCHANGE_TIMEOUT_S if request in waiting else _RESPONSE_S)
            if request in waiting and lines.readline(_LINE_BYTES) == _CONFIRMATION:
                del waiting[request]
    return sorted(waiting.values())


def fetch[T](address: str, member: int, use: Callable[[bytes, int], T]) -> T:
    """Get the id and the bump from the command that listens at `address`, and return what `use` makes of them. If that
    raises, the other command goes on waiting for this member. Raises Failed."""
    deadline = time.monotonic() + EXCHANGE_TIMEOUT_S
    while time.monotonic() < deadline:
        with (
            suppress(OSError),
            socket.create_connection(_host_and_port(address), _RESPONSE_S) as connection,
            connection.makefile("rb") as lines,
        ):
            if connection.getsockname() == connection.getpeername():
                # While nothing listens at a local port, the system may give that port to this socket, which then
                # connects to itself.
                continue
            # The first member's command responds only after it has written its own directory.
            connection.settimeout(EXCHANGE_TIMEOUT_S)
            connection.sendall(_REQUEST % member)
            response = lines.readline(_LINE_BYTES)
            if response == _REFUSAL:
                advice = "give all the same addresses; to restore a member again, use --cluster-id and --bump-revision"
                raise Failed(f"the restore at {address} does not wait for member {member}; {advice}")
            # Any other response means that the old cluster's server still listens at this address.
            if found := re.fullmatch(rb"([0-9a-f]{32})( [0-9]{1,16})?\n", response):
                result = use(bytes.fromhex(found[1].decode()), int(found[2] or 0))
                with suppress(OSError):
                    connection.sendall(_CONFIRMATION)
                return result
        time.sleep(_RETRY_PAUSE_S)
    raise Failed(
        f"no restore has responded at {address} for {EXCHANGE_TIMEOUT_S} s; run both at the same time, {_WITHOUT}"
    )
