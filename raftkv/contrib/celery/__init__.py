"""Importing this package makes `raftkv://` a broker and a result backend of Celery. `Scheduler` is for `celery beat`.

Celery also imports it by itself: for the setting `broker_transport` before the signal `worker_init`, but for the
backend's entry point only when it first needs a result. So a worker is also prepared if that signal has passed.
"""

__lazy_modules__ = [
    "celery.worker",
    "celery.worker.consumer",
    "raftkv.contrib.celery.guard",
    "raftkv.contrib.celery.task_consumer",
    "raftkv.contrib.celery.unusable",
]

import os
import signal
import sys
from contextlib import suppress
from functools import partial
from typing import Any

from celery import signals
from celery.app.backends import BACKEND_ALIASES
from celery.utils.log import current_process, current_process_index
from celery.worker import state
from celery.worker.consumer import Mingle
from kombu.transport import TRANSPORT_ALIASES

from raftkv.contrib.celery import transport  # noqa: F401 - now, or each fork would import it before its first send
from raftkv.contrib.celery.beat import Scheduler as Scheduler
from raftkv.contrib.celery.broker import note_next_task
from raftkv.contrib.celery.calls import unless_full
from raftkv.contrib.celery.guard import guard
from raftkv.contrib.celery.task_consumer import prepare_task_consumers
from raftkv.contrib.celery.unusable import keep_unusable_tasks
from raftkv.contrib.common import become_worker, is_worker
from raftkv.contrib.error_reports import hide_passwords_from_django

TRANSPORT_ALIASES["raftkv"] = "raftkv.contrib.celery.transport:Transport"
BACKEND_ALIASES["raftkv"] = "raftkv.contrib.celery.results:Backend"
hide_passwords_from_django()


def _stop_worker(main_process: int) -> None:
    if os.getpid() == main_process:
        state.should_stop = 1  # the exit status
    elif os.getppid() == main_process:
        with suppress(OSError):
            os.kill(main_process, signal.SIGTERM)


def _main_process() -> int:
    return os.getpid() if current_process_index() is None else current_process()._parent_pid  # noqa: SLF001


def _prepare_worker() -> None:
    become_worker(partial(_stop_worker, _main_process()))
    signals.task_received.connect(guard)
    keep_unusable_tasks()
    prepare_task_consumers()
    hide_passwords_from_django()  # a worker may import Django after this package
    # At its start, a worker asks the others which tasks are revoked, but only with the brokers in this set. Add raftkv.
    if "raftkv" not in Mingle.compatible_transports:
        Mingle.compatible_transports.add("raftkv")
        # Go on if the store is full: only workers can empty it.
        Mingle.sync = unless_full("asking the others")(Mingle.sync)


def _on_worker_init(sender: Any, **_: object) -> None:
    _prepare_worker()
    # If the pool spawns its processes instead of forking them, they have to import this package too.
    if __name__ not in (settings := sender.app.conf).include:
        settings.include = (*settings.include, __name__)


def _on_task_received(**_: object) -> None:
    """Prepare a worker at its first task. This covers an embedded worker, which `_has_worker_begun` does not detect."""
    if not is_worker():
        _prepare_worker()


def _has_worker_begun() -> bool:
    return bool(getattr(sys.modules.get("celery.app.trace"), "_localized", None))


def _prepare_child(**_: object) -> None:
    """Prepare a process of the pool. If it is spawned instead of forked, it inherits nothing from the worker."""
    become_worker(partial(_stop_worker, _main_process()))


signals.worker_init.connect(_on_worker_init)
signals.task_received.connect(_on_task_received)
signals.worker_process_init.connect(_prepare_child)
signals.task_prerun.connect(note_next_task)
if _has_worker_begun():
    _prepare_worker()
