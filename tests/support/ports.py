"""Free ports for tests.

They lie below the range from which the kernel takes ports for outgoing connections, so that none is taken by chance.
Each is locked while this process lives, so that two test runs on one machine get different ones.
"""

import fcntl
import os
import random
import socket
import tempfile
from functools import cache
from pathlib import Path
from typing import Final

_FIRST_PORT: Final = 15000
_END_PORT: Final = 32000
_held_ports: set[int] = set()


def free_port() -> int:
    """A free port of 127.0.0.1 that no other test run takes while this process lives."""
    return free_ports_in_a_row(1)


def free_ports_in_a_row(count: int) -> int:
    """The first of so many such ports."""
    while True:
        first = random.randrange(_FIRST_PORT, _END_PORT + 1 - count)
        ports = range(first, first + count)
        if _held_ports.isdisjoint(ports) and all(map(_take_port, ports)):
            _held_ports.update(ports)
            return first


def _take_port(port: int) -> bool:
    locks = _port_locks()
    try:
        fcntl.lockf(locks, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
    except OSError:
        return False
    try:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
    except OSError:
        fcntl.lockf(locks, fcntl.LOCK_UN, 1, port)
        return False
    return True


@cache
def _port_locks() -> int:
    """One file in which each process locks a byte for each of its ports, since a file for each port would take too many
    descriptors. The locks end when the process closes the file, so it never does."""
    path = Path(tempfile.gettempdir()) / f"raftkv-test-ports-{os.getuid()}.locks"
    return os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)  # a file object would warn at exit


def free_addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{free_port()}" for _ in range(count)]
