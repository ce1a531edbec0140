"""raft_node.py on a machine that the nemesis controls: with proxies, slow syncs, or a quota of CPU time.

All of it happens in the node's own process, so it needs no rights, lasts across restarts, and leaves strace and SIGSTOP
to the faults.
"""

import ctypes
import json
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

PROGRAM: Final = ("-m", "tests.harness.nemesis.node_program")
PROXIES: Final = "RAFTKV_NEMESIS_PROXIES"
"""The environment variable with a JSON object for a node: the proxy's address for each address."""
MACHINE: Final = "RAFTKV_NEMESIS_MACHINE"
"""The environment variable with the path of a file that may change while the node runs: a JSON object with `sync`, the
seconds that each sync takes, and `quota`, the node's share of one processor. 0 means no limit."""
_PERIOD_S: Final = 0.1
"""Linux's default period for the quota of a control group."""


class Machine:
    def __init__(self, path: Path) -> None:
        self._file = os.open(path, os.O_RDONLY)  # once, since a fault may exhaust the descriptors
        self._read_limits()

    def _read_limits(self) -> None:
        with suppress(ValueError):  # the nemesis is writing it
            self._limits = json.loads(os.pread(self._file, 1000, 0))

    def slowed(self, sync: Callable[[int], None]) -> Callable[[int], None]:
        def slow_sync(descriptor: int) -> None:
            began = time.monotonic()
            sync(descriptor)
            while (left := began + self._limits["sync"] - time.monotonic()) > 0:
                time.sleep(left)

        return slow_sync

    def throttle(self) -> None:
        """In each period, stop all threads once the quota is used up. A function of PyDLL sleeps with the interpreter's
        lock held."""
        freeze = ctypes.PyDLL(None).usleep
        while True:
            self._read_limits()
            quota, began, used_before = self._limits["quota"], time.monotonic(), time.process_time()
            while time.monotonic() < began + _PERIOD_S:
                time.sleep(_PERIOD_S / 20 if quota else _PERIOD_S)
                used = time.process_time() - used_before
                if quota and used >= quota * _PERIOD_S:
                    freeze(int(max(0.0, began + used / quota - time.monotonic()) * 1e6))


def _use_proxies(proxies: dict[str, str]) -> None:
    """The addresses stay the same, since members compare them. Only the target of each connection changes."""
    from raftkv.common.rpc import stream

    def through_proxy(place: tuple[str, int], seconds: float) -> socket.socket:
        target = "{}:{}".format(*place)
        host, _, port = proxies.get(target, target).rpartition(":")
        return socket.create_connection((host, int(port)), seconds)

    stream.connect = through_proxy
    stream.route = lambda address, seconds, call: proxies.get(address, address)


def main() -> int:
    if MACHINE in os.environ:
        machine = Machine(Path(os.environ.pop(MACHINE)))
        os.fsync, os.fdatasync = machine.slowed(os.fsync), machine.slowed(os.fdatasync)
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # signals are for the node's threads
        threading.Thread(target=machine.throttle, name="quota", daemon=True).start()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    if PROXIES in os.environ:
        _use_proxies(json.loads(os.environ[PROXIES]))
    from raftkv.tools.daemon import main as node  # only now, since it keeps references to the functions that sync

    return node.main()


if __name__ == "__main__":
    sys.exit(main())
