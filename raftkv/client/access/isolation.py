"""The state that all processes of a pytest run share under the option `raftkv_isolated`.

The state is a directory, which child processes find through an environment variable. It consists of files, since a
socket would need a thread in pytest's process, and tests may fork that process or block its sockets. The process that
runs the session's cluster (testing/session.py) deletes the directory when the session ends.

A test may fake the file system, as pyfakefs does by replacing `open`, `pathlib` and the modules' references to `os`.
So this module uses only `FileIO` and the functions in `_REAL`.
"""

import os
import time
from contextlib import suppress
from io import FileIO
from types import SimpleNamespace
from typing import Final

from raftkv.client.errors import NOT_DONE, NotApplied
from raftkv.common.system.unpatched_clock import monotonic

VARIABLE: Final = "_RAFTKV_ISOLATION"
"""Its value is the address of the session's cluster and the directory. A node refuses unknown variables that begin with
RAFTKV_."""
START_REQUEST: Final = "start"
"""The file that asks for the session's cluster."""
START_RESULT: Final = "started"
"""The file that appears when the start has ended. It is empty, or has the reason of a failure."""
POLL_S: Final = 0.05
_START_S: Final = 120.0
_REAL: Final = SimpleNamespace(stat=os.stat, unlink=os.unlink)
_STOPPED: Final = f"the pytest session has ended, and raftkv_isolated allows no other cluster than its own; {NOT_DONE}"


class Isolation:
    def __init__(self, value: str) -> None:
        """`value` is that of `VARIABLE`."""
        self.address, _, self._directory = value.partition(" ")
        self.url = f"raftkv://{self.address}"
        self._history = self._path("urls")
        """The last line has the URL of the current cluster. Windows cannot replace a file that another process reads,
        so lines are appended."""
        self._last_read = 0, self.url
        self._has_started = False

    def switch_to(self, url: str) -> None:
        """Make this the current cluster of all processes."""
        with FileIO(self._history, "a") as history:
            history.write(f"{url}\n".encode())

    def current(self) -> tuple[int, str]:
        """Return a number that grows with each `switch_to`, and the current cluster's URL. Raises NotApplied once the
        session has ended."""
        try:
            if _REAL.stat(self._history).st_size != self._last_read[0]:
                lines = _read(self._history).rpartition(b"\n")[0]
                self._last_read = len(lines) + 1, lines.rpartition(b"\n")[2].decode()
        except FileNotFoundError:
            raise NotApplied(_STOPPED, "CANCELLED") from None
        return self._last_read

    def has_named(self, url: str) -> bool:
        """Whether this is the URL of a present or former cluster of the session, with any further options."""
        with suppress(FileNotFoundError):  # the session has ended
            known = _read(self._history).decode().splitlines()
            return any(is_url_of(url, each) for each in known)
        return False

    def await_cluster(self) -> None:
        """Have the session's cluster started, and wait until it serves. Raises NotApplied."""
        self.current()
        if self._has_started:
            return
        result = self._path(START_RESULT)
        deadline = monotonic() + _START_S
        with suppress(FileNotFoundError):  # `current` reports the end of the session
            FileIO(self._path(START_REQUEST), "a").close()
        while not _exists(result) and monotonic() < deadline:
            time.sleep(POLL_S)
            self.current()
        failure = _read(result).decode() if _exists(result) else f"no response within {_START_S:g} s"
        if failure:
            raise NotApplied(f"the cluster for raftkv_isolated has not started: {failure}", "FAILED_PRECONDITION")
        self._has_started = True

    def exempt(self, addresses: list[str], is_exempt: bool) -> None:
        """Record whether these are the addresses of a `RaftCluster` that a test runs itself."""
        for marker in map(self._marker, addresses):
            with suppress(FileNotFoundError):  # there is no marker, or the session has ended
                FileIO(marker, "a").close() if is_exempt else _REAL.unlink(marker)

    def are_exempt(self, addresses: list[str]) -> bool:
        return bool(addresses) and all(_exists(self._marker(address)) for address in addresses)

    def _marker(self, address: str) -> str:
        return self._path(f"exempt-{address.encode(errors='replace').hex()}")

    def _path(self, name: str) -> str:
        return f"{self._directory}/{name}"


def is_url_of(url: str, cluster_url: str) -> bool:
    """Whether `url` is `cluster_url`, with any further options."""
    return url == cluster_url or url.startswith((f"{cluster_url}?", f"{cluster_url}&"))


def _read(path: str) -> bytes:
    with FileIO(path) as file:
        return file.readall()


def _exists(path: str) -> bool:
    try:
        _REAL.stat(path)
    except OSError:
        return False
    return True


def inherited_isolation() -> Isolation | None:
    """Return the isolation of the pytest run that has started this process, if there is one."""
    return Isolation(value) if (value := os.environ.get(VARIABLE)) else None
