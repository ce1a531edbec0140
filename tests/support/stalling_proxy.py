"""A TCP proxy whose connections can go dead, as behind a firewall that has dropped their state.

The proxy still acknowledges what each end sends, and forwards nothing. New connections work."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress


class StallingProxy:
    def __init__(self, target: str, port: int) -> None:
        self.targets = [target]
        """New connections go to each of these addresses in turn, as in a load balancer."""
        self._listener = socket.create_server(("127.0.0.1", port))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.carried_bytes = 0
        self._sockets: list[socket.socket] = []
        self._stalled: set[socket.socket] = set()
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    @property
    def connections(self) -> int:
        """How many connections there have been."""
        return len(self._sockets) // 2

    def stall(self) -> None:
        """Let all present connections go dead."""
        self._stalled.update(self._sockets)

    def disconnect(self) -> None:
        """End all present connections."""
        for each in self._sockets.copy():
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        _close(self._listener)
        self._accepting.join()  # it may be adding a connection
        for each in self._sockets:
            _close(each)

    def _accept(self) -> None:
        with suppress(OSError):  # closed
            while True:
                near, _ = self._listener.accept()
                host, _, port = self.targets[self.connections % len(self.targets)].rpartition(":")
                try:
                    far = socket.create_connection((host, int(port)))
                except OSError:
                    near.close()
                    raise
                self._sockets += [near, far]
                for source, sink in ((near, far), (far, near)):
                    threading.Thread(target=self._carry, args=(source, sink), daemon=True).start()

    def _carry(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if source not in self._stalled:
                    self.carried_bytes += len(data)
                    sink.sendall(data)
            if source not in self._stalled:
                sink.shutdown(socket.SHUT_WR)


def _close(one: socket.socket) -> None:
    with suppress(OSError):
        one.shutdown(socket.SHUT_RDWR)
    one.close()


@contextmanager
def stalling_proxy(target: str, port: int = 0) -> Iterator[StallingProxy]:
    """A proxy to `target` on this port; 0: any free port."""
    proxy = StallingProxy(target, port)
    try:
        yield proxy
    finally:
        proxy.close()
