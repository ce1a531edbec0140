"""Lets a client go on in a forked process, and after gevent or eventlet has patched the program.

After a fork, the client's threads are gone, and its session, connections and leases are the parent's. After a patch,
its locks would block all greenlets. In both cases the client replaces these parts when it is next used. It can't do so
at the fork, since gunicorn patches its workers afterwards. The program's objects, such as locks and mirrors, stay.

A fork is detected from the change of the process id, since uWSGI does not tell Python about its forks. Under uWSGI, a
mirror calls `on_change` only after the worker has first used the client. If a worker is patched after the fork, as with
`gunicorn --preload`, it does so only after the first use of the client or of a mirror.

With gevent's `patch_all(thread=False)`, the client's threads remain native threads, and calls still let other greenlets
run. Only a wait for a future blocks all greenlets.
"""

import os
import threading
import time
from contextlib import suppress
from typing import Any, ClassVar, Final, Protocol
from weakref import WeakSet

from raftkv.client.errors import Error
from raftkv.common.system.portable import start_thread

_UNUSED_S: Final = 1.0
"""If a forked process has not used a client with callbacks for this long, the client renews its parts by itself."""

_process = os.getpid(), 0
_kept: Final[list[object]] = []
_locks: Final[dict[object, threading.RLock]] = {}
WITH_CALLBACKS: Final = WeakSet["Inheritable"]()
"""The clients that have had mirrors with `on_change`. A program may rely on these without calling the client."""


class Inheritable(Protocol):
    """A client."""

    _is_blocking: ClassVar[bool]

    def _renew(self) -> None: ...

    def _follow_tests(self) -> None: ...

    def _call(self, code: int, key: bytes, value: bytes, expected: bytes, kind: Any) -> Any: ...


def forks() -> int:
    """The number of forks that have led to this process. uWSGI forks without telling Python, so this goes by the
    process id."""
    global _process
    id, count = _process
    if id != (own := os.getpid()):
        _process = own, (count := count + 1)
    return count


def keep(inherited: object) -> None:
    """Keep the present attributes of an object for ever, before they are replaced. If the parent's unfinished
    coroutines were garbage-collected, their `finally` blocks would run in this process."""
    _kept.append(vars(inherited).copy())


def renewal_lock() -> threading.RLock:
    """Return the process-wide lock under which objects replace the state that they have inherited. There is a new lock
    after each fork, and after gevent or eventlet has patched `threading`."""
    return _locks.setdefault((os.getpid(), threading.Lock), threading.RLock())


def _copy(kind: Any, *state: object) -> Any:
    """Unpickle a client. Pickles from release 9add7d6282dd name this function, and may still be in a queue of jobs."""
    client = kind.__new__(kind)
    client.__setstate__(state)
    return client


def _renew_unused(process: int, make_lock: object) -> None:
    time.sleep(_UNUSED_S)
    # Do nothing if gevent or eventlet has patched the program meanwhile. This thread is still a native one, and the
    # greenlets that it would start would end with it.
    if os.getpid() == process and make_lock is threading.Lock:
        for client in [*WITH_CALLBACKS]:
            with suppress(Error):  # the next call raises it again
                client._renew()


def _after_fork() -> None:
    forks()  # count this fork now: a grandchild may get the process id of its grandparent
    if WITH_CALLBACKS:
        with suppress(RuntimeError):  # the system cannot start a thread
            start_thread("renew", _renew_unused, os.getpid(), threading.Lock)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
