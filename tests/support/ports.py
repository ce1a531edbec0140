"""Free ports, and paths of Unix sockets, for tests.

Ports lie below the range from which the kernel takes ports for outgoing connections, so that none is taken by chance.
Each is locked while this process lives, so that two test runs on one machine get different ones.
"""

import os
import random
import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final

_FIRST_PORT: Final = 15000
_END_PORT: Final = 32000
_held_ports: set[int] = set()

if sys.platform == "win32":
    import msvcrt

    _USER = "user"  # each user has a temporary directory of their own

    def _set_lock(port: int, is_locked: bool) -> None:
        os.lseek(_port_locks(), port, os.SEEK_SET)
        msvcrt.locking(_port_locks(), msvcrt.LK_NBLCK if is_locked else msvcrt.LK_UNLCK, 1)

else:
    import fcntl

    _USER = str(os.getuid())

    def _set_lock(port: int, is_locked: bool) -> None:
        fcntl.lockf(_port_locks(), fcntl.LOCK_EX | fcntl.LOCK_NB if is_locked else fcntl.LOCK_UN, 1, port)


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
    _port_locks()  # an error in opening the file must not count as a locked port
    try:
        _set_lock(port, is_locked=True)
    except OSError:
        return False
    try:
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
    except OSError:
        _set_lock(port, is_locked=False)
        return False
    return True


@cache
def _port_locks() -> int:
    """One file in which each process locks a byte for each of its ports, since a file for each port would take too many
    descriptors. The locks end when the process closes the file, so it never does."""
    path = Path(tempfile.gettempdir()) / f"raftkv-test-ports-{_USER}.locks"
    return os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)  # a file object would warn at exit


def free_addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{free_port()}" for _ in range(count)]


@contextmanager
def socket_directory() -> Iterator[Path]:
    """A temporary directory for Unix sockets. macOS limits their paths to 103 bytes, which `tmp_path` exceeds there."""
    with tempfile.TemporaryDirectory(prefix="raftkv-", dir="/tmp") as directory:
        yield Path(directory)
