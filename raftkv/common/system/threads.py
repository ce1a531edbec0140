"""Creates threads whose unexpected exceptions go to their owner, such as a node that then stops.

A thread inherits the owner's handler from the code that creates it, and passes it on to the threads that it creates
itself. So each node of a process gets the exceptions of all its threads, including those of its connections to peers.
Without a handler, Python prints the exception as usual.
"""

__lazy_modules__ = ["concurrent.futures"]

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, Final

type Fail = Callable[[BaseException], None]

HANDLER: Final[ContextVar[Fail | None]] = ContextVar("handler", default=None)
"""The handler for the threads that the calling code creates."""


@contextmanager
def failures_to(fail: Fail) -> Iterator[None]:
    """Make `fail` the handler of the threads that the block creates. It is called in the thread that has failed."""
    token = HANDLER.set(fail)
    try:
        yield
    finally:
        HANDLER.reset(token)


def new_thread(name: str, function: Callable[..., object], *arguments: Any) -> threading.Thread:
    """Return a daemon thread that calls the function once it is started.

    Its context is empty, also where threads inherit their creator's, as on free-threaded Python. The variables there
    describe the creator, such as whether its coroutines run in an event loop."""
    run = partial(run_with_handler, HANDLER.get(), function, arguments)
    return threading.Thread(name=name, target=run, daemon=True, context=Context())


def new_pool(name: str, size: int) -> ThreadPoolExecutor:
    """Return a pool whose threads pass the handler on. The exception of a task still goes to the task's future."""
    return ThreadPoolExecutor(size, name, HANDLER.set, (HANDLER.get(),))


def run_with_handler(fail: Fail | None, function: Callable[..., object], arguments: tuple[Any, ...]) -> None:
    """The body of a new thread."""
    HANDLER.set(fail)
    try:
        function(*arguments)
    except BaseException as error:
        if fail is None:
            raise
        fail(error)
