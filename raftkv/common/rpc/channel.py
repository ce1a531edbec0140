"""A socket to which any thread can send without blocking."""

import socket
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, Final

from raftkv.common.rpc.frames import Outgoing
from raftkv.common.rpc.tls.secure_socket import SecureSocket
from raftkv.common.system import portable
from raftkv.common.system.sockets import shut_down
from raftkv.compiling import mypyc_attr

_DONT_WAIT: Final = portable.DONT_WAIT


class ConnectionLost(Exception):
    """The connection has ended. The text is the reason."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Channel(ABC):
    """A thread writes data to `out` with the lock held, and then calls `push`. `push` sends everything in `out`, unless
    another thread is already doing so. If the socket's buffer is full, the rest is sent when it has space again."""

    def __init__(self, connected: socket.socket, lock: threading.RLock | None = None) -> None:
        self.socket: socket.socket | SecureSocket = connected
        self.lock: Any = lock or threading.Lock()
        """Guards `out` and the state of the protocol that writes there."""
        self.out = Outgoing()
        self.is_broken = False
        """Nothing more can be sent."""
        self.is_reading = False
        """Whether the reading thread is processing messages. When it has finished, it sends the data that
        `push(may_wait=True)` has left in `out`."""
        self._sender = 0
        """The id of the thread that is sending now (threading.get_ident), or 0. If the channel is closed meanwhile,
        this thread closes the socket when it has finished. If `close` did it at once, a new connection could get the
        same descriptor, and this thread would send the rest of the data there."""
        self._is_closed = False

    def push(self, may_wait: bool = False) -> None:
        """Send the data in `out`. `may_wait`: if the reading thread is processing messages, let it send the data
        afterwards; within a `SentTogether` block, send it at the end of the block."""
        out = self.out
        if out.due:
            # Before sending, call the functions that end the completed calls. As soon as a client has its response, it
            # may begin its next call, and the completed one must no longer count towards the limit on calls.
            self._tell()
        if not out.parts:
            return  # there is no data, or another thread is sending it
        if may_wait:
            if self.is_reading:
                return
            together: set[Channel] | None = getattr(_thread, "together", None)
            if together is not None:
                together.add(self)
                return
        data: bytes | memoryview = b""
        size = 0
        try:
            while True:
                with self.lock:
                    has_other_sender = not data and self._sender != 0
                    if not has_other_sender:
                        if data:
                            out.sent(data, size)
                        is_blocked = size < len(data) and not self.is_broken
                        data = out.next() if out.parts and not (out.is_blocked or self.is_broken) else b""
                        self._sender = threading.get_ident() if data else 0
                if has_other_sender:
                    break  # the other thread sends this data, too
                if not data:
                    if is_blocked:
                        self._await_writable()
                    break
                try:
                    size = 0 if self._is_closed else self.socket.send(data, _DONT_WAIT)
                except BlockingIOError:
                    size = 0
                except OSError as error:
                    if portable.is_from_handler(error):
                        raise
                    size = 0
                    self.break_off()
        except BaseException:  # Ctrl-C: it is unknown how much has been sent
            self.break_off()
            if self._sender == threading.get_ident():
                self._sender = 0
            raise
        finally:
            if self._is_closed and not self._sender:
                self.socket.close()
        if out.due:
            self._tell()

    def resume(self) -> None:
        """Send the data that waits, since the socket's buffer has space again."""
        with self.lock:
            self.out.unblock()
        self.push()

    def break_off(self) -> None:
        """End the connection at once. Safe from any thread. The reading thread cleans up."""
        self.is_broken = True
        shut_down(self.socket)

    def close(self) -> None:
        """Close the socket when the connection has ended. It needs no lock, since `push` first sets `_sender`, and
        then reads `_is_closed`."""
        self.is_broken = self._is_closed = True
        if not self._sender:
            self.socket.close()

    @abstractmethod
    def _await_writable(self) -> None:
        """Arrange that `resume` is called when the socket's buffer has space again."""

    def _tell(self) -> None:
        """Call the functions in `out.due`: their data has been sent, or counts as sent (see `Outgoing.write`)."""
        due = self.out.due
        while due:
            try:
                sent = due.popleft()
            except IndexError:
                return  # another thread was quicker
            self.call(sent)

    def call(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call a function that the channel's user has passed. Subclasses may handle its exceptions."""
        function(*arguments)


# ---- together --------------------------------------------------------------------------------------------------------


_thread: Final = threading.local()
"""Within a `SentTogether` block, the attribute `together` is the set of channels that send data at its end."""


class SentTogether:
    """A `with` block at whose end the calling thread sends all responses that may wait, with one system call for each
    connection. When an entry is committed, many calls get a response at once, and a system call for each would take
    most of the time."""

    __slots__ = ("_channels", "_outer")

    def __enter__(self) -> None:
        self._outer: set[Channel] | None = getattr(_thread, "together", None)
        self._channels: set[Channel] = set()
        _thread.together = self._channels

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        try:
            while error is None and self._channels:  # the functions that `push` calls may write more
                self._channels.pop().push()
        finally:
            _thread.together = self._outer
