"""The modules that `Client` and `AsyncClient` import only when a program first uses their feature.

An import is not reentrant. A signal handler that interrupts it finds a partial module, and a process that is forked
during it waits for the module's lock for ever. So these modules are imported before a fork, and in a program that has
signal handlers when it creates a client. `get`, `set` and `close` must not need any of them, so that they also work in
handlers that are installed later.
"""

import logging  # noqa: F401  its own hook for forks takes a lock that imports need, so it has to run after ours
import os
import signal
from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import Final

FEATURES: Final = [
    "raftkv.client.coordination.holds.elections",
    "raftkv.client.coordination.holds.leases",
    "raftkv.client.coordination.holds.locks",
    "raftkv.client.coordination.holds.once",
    "raftkv.client.coordination.holds.semaphores",
    "raftkv.client.coordination.holds.waiting",
    "raftkv.client.coordination.queues.acking",
    "raftkv.client.coordination.queues.consumers",
    "raftkv.client.coordination.queues.jobs",
    "raftkv.client.coordination.queues.options",
    "raftkv.client.coordination.queues.queue",
    "raftkv.client.coordination.schedules.cron",
    "raftkv.client.coordination.schedules.schedule",
    "raftkv.client.coordination.schedules.schedule_status",
    "raftkv.client.copies",
    "raftkv.client.keys.codecs",
    "raftkv.client.keys.entries",
    "raftkv.client.keys.many_keys",
    "raftkv.client.keys.many_writes",
    "raftkv.client.keys.scan",
    "raftkv.client.keys.space",
    "raftkv.client.keys.transactions",
    "raftkv.client.keys.updates",
    "raftkv.client.keys.views",
    "raftkv.client.portal",
    "raftkv.client.users",
    "raftkv.client.watches.feed",
    "raftkv.client.watches.mirror",
    "raftkv.client.watches.watch",
    "raftkv.wire.etcd.rpc_pb2",
]
LAZY_MODULES: Final = [*FEATURES, "raftkv.client.backup_file"]
"""All lazily imported modules. backup_file is never imported in advance, since it needs the node's large storage code.
"""


@cache
def _import_all() -> None:
    for name in FEATURES:
        import_module(name)


def _try_to_import_all() -> None:
    with suppress(Exception):  # the caller may itself have interrupted an import; a feature's first use tries again
        _import_all()


def prepare_for_signals() -> None:
    """Import all features if the program has a signal handler, which may use them."""
    if any(_is_of_program(signal.getsignal(number)) for number in signal.valid_signals()):
        _try_to_import_all()


def _is_of_program(handler: object) -> bool:
    """Whether this is a signal handler other than those of Python and of raftkv's commands, which use no client."""
    is_ours = str(getattr(handler, "__module__", "")).startswith("raftkv.")
    return callable(handler) and handler is not signal.default_int_handler and not is_ours


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_try_to_import_all)  # the hook that is registered last runs first
