"""Controls one node of a test's cluster: its files and its process."""

import socket
from collections.abc import Iterable, Sequence
from pathlib import Path

from raftkv.tools.local.calls import LocalMember
from raftkv.tools.local.forks import private_connection
from raftkv.tools.local.launcher import Program, node_launcher
from raftkv.tools.local.ports import ReservedPort
from raftkv.tools.local.process import START_SECONDS, Process


class Node(LocalMember):
    """A node that a test can kill, stop, pause and disconnect; each of these can be undone. A method returns when it
    has taken effect. It does nothing if the node is already in the wanted state."""

    program = "raftkv.testing.node"
    """The module that the process runs."""

    def __init__(self, node_id: int, directory: Path, founders: Sequence[ReservedPort]) -> None:
        """`directory` has the cluster's files, among them its settings."""
        self._port = founders[node_id - 1]
        super().__init__(node_id, self._port.address, directory / f"node-{node_id}")
        self.port = self._port.number
        self._directory = directory
        self._founders = [port.address for port in founders]
        self._unreachable: frozenset[int] = frozenset()
        """The ports of the members that this node can't reach."""
        self._connection: socket.socket | None = None
        """The connection to the process's standard input (see testing/node.py)."""
        self._unconfirmed = 0
        """How many lines of `_send_faults` the process has not confirmed yet."""

    # ---- the process -------------------------------------------------------------------------------------------------

    def _spawn(self, stdout: int, stderr: int) -> Process:
        self._disconnect()
        self._port.release()
        self._connection, theirs = private_connection()
        self._connection.settimeout(START_SECONDS)
        cwd = self._directory
        words = [self.program, self._faults(), *self._arguments(self._founders, cwd / "config.ini")]
        with theirs:
            return Program(node_launcher(), words, cwd=cwd, stdin=theirs, stdout=stdout, stderr=stderr)

    def kill(self) -> None:
        """End the process at once, as a crash does (`kill -9`)."""
        super().kill()
        self._ended()

    def stop(self) -> None:
        """Stop the process cleanly (SIGTERM). A leader transfers its leadership first."""
        super().stop()
        self._ended()

    def _ended(self) -> None:
        self._disconnect()
        self._port.hold()

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
            self._unconfirmed = 0

    def resume(self) -> None:
        """Continue a paused process. If the cluster's `cut_off` or `reconnect` was called during the pause, wait until
        that change has taken effect on this node."""
        super().resume()
        if self.is_running:
            self._await_faults()

    # ---- its connections ---------------------------------------------------------------------------------------------

    def lose(self, others: Iterable[Node]) -> None:
        """Cut the connections from this node to `others`, and allow all other connections."""
        ports = frozenset(other.port for other in others)
        if ports != self._unreachable:
            self._unreachable = ports
            self._send_faults()

    def _faults(self) -> str:
        """The faults that the process has to simulate, in the form that its program reads."""
        return " ".join(map(str, self._unreachable))

    def _send_faults(self) -> None:
        """Tell the process of changed faults. Unless it is paused, wait until they are in effect."""
        if not self.is_running:
            return
        assert self._connection is not None
        self._connection.sendall(f"{self._faults()}\n".encode())
        self._unconfirmed += 1
        self._await_faults()

    def _await_faults(self) -> None:
        assert self._connection is not None
        while self._unconfirmed and not self.is_paused:
            try:
                confirmation = self._connection.recv(1)
            except ConnectionError:
                confirmation = b""
            except TimeoutError:
                raise TimeoutError(f"node {self.id} has not responded within {START_SECONDS:g} s") from None
            if not confirmation:
                raise self.ended()
            self._unconfirmed -= 1
