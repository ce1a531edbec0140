"""An event loop in a thread of the operating system, also under gevent and eventlet.

A green thread would not do: a task that computes would keep it from renewing the leases, and asyncio allows only one
loop in a real thread. Green locks don't work between real threads, so a caller waits at a socket.
"""

import _thread
import asyncio
import socket
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any


class LoopThread:
    loop: asyncio.AbstractEventLoop
    _stopped: Callable[[], None]

    def __init__(self) -> None:
        _wait(lambda done: _start_real_thread(self._serve, done))

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        tasks: list[asyncio.Task[T]] = []

        def begin(done: Callable[..., None]) -> None:
            tasks.append(self.loop.create_task(coroutine))
            tasks[0].add_done_callback(done)

        _wait(lambda done: self.loop.call_soon_threadsafe(begin, done))
        return tasks[0].result()

    def stop(self) -> None:
        def stop(done: Callable[[], None]) -> None:
            self._stopped = done
            self.loop.call_soon_threadsafe(self.loop.stop)

        _wait(stop)

    def _serve(self, started: Callable[[], None]) -> None:
        try:
            self.loop = asyncio.new_event_loop()
        finally:
            started()
        self.loop.run_forever()
        self.loop.close()
        self._stopped()


def _wait(begin: Callable[[Callable[..., None]], object]) -> None:
    """Pass a callback to `begin`, and wait until another thread has called the callback."""
    reader, writer = socket.socketpair()

    def done(*_: object) -> None:
        with suppress(OSError):  # a signal has interrupted the caller
            writer.send(b"!")

    with reader, writer:
        reader.settimeout(None)
        begin(done)
        reader.recv(1)


def _start_real_thread(function: Callable[..., None], *arguments: Any) -> None:
    start = _thread.start_new_thread
    if (gevent := sys.modules.get("gevent.monkey")) and gevent.is_module_patched("threading"):
        start = gevent.get_original("_thread", "start_new_thread")
    elif (eventlet := sys.modules.get("eventlet.patcher")) and eventlet.is_monkey_patched("thread"):
        start = eventlet.original("_thread").start_new_thread
    start(function, arguments)
