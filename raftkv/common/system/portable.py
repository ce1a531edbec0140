"""Sockets and threads for outgoing connections on macOS and Windows, and under gevent and eventlet.

These two libraries replace threads by greenlets, and sockets by ones that switch to other greenlets while they wait. A
program may do this after it has imported raftkv, so nothing here may be decided or looked up at import.
"""

import _thread
import errno
import os
import select
import socket
import sys
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from types import BuiltinFunctionType, ModuleType
from typing import Any, Final

from raftkv.common.system.sockets import select_ready, shutdown_deferring_close
from raftkv.common.system.threads import HANDLER, new_thread, run_with_handler

DONT_WAIT: Final = int(getattr(socket, "MSG_DONTWAIT", 0))
"""The flag for a `send` that must not block. Windows has none, and macOS ignores it: they get a `PolledSocket`."""
_GREEN: Final = ("gevent", "eventlet")


def has_green_threads() -> bool:
    """Whether gevent or eventlet has replaced threads by greenlets."""
    return not isinstance(threading.get_ident, BuiltinFunctionType)


def has_greenlets() -> bool:
    """Whether a wait for a socket may switch to another greenlet, even if the threads are those of the system."""
    return socket.socket.__module__.startswith(_GREEN) or has_green_threads()


def green_library() -> str:
    """Return "gevent" or "eventlet" if it has patched sockets but not threads, and otherwise an empty text."""
    module = socket.socket.__module__
    return module.partition(".")[0] if module.startswith(_GREEN) and not has_green_threads() else ""


def thread_has_hub(library: str) -> bool:
    """Whether the calling thread runs greenlets of this library."""
    if library == "gevent":
        return sys.modules["gevent._hub_local"].get_hub_if_exists() is not None
    return hasattr(sys.modules["eventlet.hubs"]._threadlocal, "hub")


def for_this_thread(module: ModuleType, name: str) -> Any:
    """Return an attribute of `socket` or `select`, or None. A real thread without greenlets gets the unpatched one: the
    patched one would create a hub, whose descriptors stay open when the thread ends."""
    if not (library := green_library()) or thread_has_hub(library):
        return getattr(module, name, None)
    if library == "eventlet":
        return getattr(sys.modules["eventlet.patcher"].original(module.__name__), name, None)
    with suppress(AttributeError):
        return sys.modules["gevent.monkey"].get_original(module.__name__, name)
    return None


def current_caller() -> int:
    """The id of the calling thread, or greenlet."""
    if green_library():
        return id(sys.modules["greenlet"].getcurrent())
    return threading.get_ident()


def start_thread(name: str, function: Callable[..., object], *arguments: Any) -> None:
    """Run the function in a daemon thread. Raises RuntimeError if the system cannot start one."""
    if has_green_threads():
        # `Thread.start` would switch to other greenlets, while the caller holds a lock or runs in an event loop.
        _thread.start_new_thread(run_with_handler, (HANDLER.get(), function, arguments))
        return
    try:
        new_thread(name, function, *arguments).start()
    except BaseException:
        # A signal handler's exception may leave this lock held, and then no other thread could start a thread.
        release_if_held(getattr(threading, "_active_limbo_lock", threading.RLock()))
        raise


def release_if_held(lock: threading.RLock) -> None:
    """Release the lock if the calling thread holds it. `with` does not, if a signal handler raises an exception just
    after `__enter__` (CPython issue 148874)."""
    with suppress(RuntimeError):
        lock.release()


def wait_for(descriptors: Collection[int], seconds: float, to_write: bool = False) -> list[int]:
    """Wait until some of these sockets can be read (or written), or have failed. Returns those; none after
    `seconds`."""
    new_poll = getattr(select, "poll", None)  # select() can't handle descriptors above 1023, except on Windows
    if type(new_poll) is not BuiltinFunctionType:
        new_poll = for_this_thread(select, "poll")
    if new_poll is not None:
        poll = new_poll()
        for descriptor in descriptors:
            poll.register(descriptor, select.POLLOUT if to_write else select.POLLIN)
        return [descriptor for descriptor, _ in poll.poll(seconds * 1000)]
    return select_ready(descriptors, seconds, to_write)


def take_interrupts() -> None:
    """Let compiled code run pending signal handlers. The body is empty, since the interpreter runs the handlers
    whenever a Python function begins."""


def needs_polling(connected: socket.socket) -> bool:
    """Whether the socket ignores or lacks SO_RCVTIMEO and MSG_DONTWAIT."""
    return sys.platform != "linux" or not DONT_WAIT or is_green(connected)


def is_from_handler(error: OSError) -> bool:
    """Whether a signal handler has raised the error, as for an alarm, and not the socket."""
    return error.errno is None and isinstance(error, TimeoutError | InterruptedError)


def is_green(connected: socket.socket) -> bool:
    return type(connected).__module__.startswith(_GREEN)


class PolledSocket:
    """Wraps a non-blocking socket so that `recv` blocks with a timeout, as with SO_RCVTIMEO, and `send` never blocks,
    as with MSG_DONTWAIT.

    Unlike threads, greenlets go on in a forked process. There they must not use or end their parent's connection."""

    def __init__(self, connected: socket.socket, receive_timeout_s: float) -> None:
        connected.setblocking(False)
        self._socket = connected
        self._timeout_s = receive_timeout_s
        self._blocks = True
        self._process = os.getpid()
        self.fileno = connected.fileno
        self.setsockopt = connected.setsockopt
        self.close = connected.close

    def setblocking(self, blocks: bool) -> None:
        self._blocks = blocks

    def recv(self, size: int) -> bytes:
        """Like `socket.recv`. Raises BlockingIOError if nothing arrives in time."""
        if self._blocks:
            wait_for([self._own().fileno()], self._timeout_s)
        return self._own().recv(size)

    def send(self, data: bytes | memoryview, flags: int = 0) -> int:
        return self._own().send(data)

    def shutdown(self, how: int) -> None:
        shutdown_deferring_close(self._own(), how)

    def _own(self) -> socket.socket:
        if os.getpid() != self._process:
            raise OSError(errno.ENOTCONN, "the connection belongs to the parent process")
        return self._socket
