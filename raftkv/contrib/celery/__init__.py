"""Importing this package makes `raftkv://` a broker and a result backend of Celery."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from functools import partial

from celery import signals
from celery.app.backends import BACKEND_ALIASES
from kombu.transport import TRANSPORT_ALIASES

from raftkv.contrib.celery.broker import note_next_task
from raftkv.contrib.celery.calls import unless_full
from raftkv.contrib.common import become_worker

TRANSPORT_ALIASES["raftkv"] = "raftkv.contrib.celery.transport:Transport"
BACKEND_ALIASES["raftkv"] = "raftkv.contrib.celery.results:Backend"


def _stop_worker(main_process: int) -> None:
    from celery.worker import state

    if os.getpid() == main_process:
        state.should_stop = 1  # the exit status
    elif os.getppid() == main_process:
        with suppress(OSError):
            os.kill(main_process, signal.SIGTERM)


def _prepare_worker(**_: object) -> None:
    from celery.worker.consumer import Mingle  # here, because only workers need these

    from raftkv.contrib.celery.guard import guard

    become_worker(partial(_stop_worker, os.getpid()))
    signals.task_received.connect(guard)
    # A new worker asks the others which tasks are revoked, but only with the brokers that Celery knows.
    if "raftkv" not in Mingle.compatible_transports:
        Mingle.compatible_transports.add("raftkv")
        Mingle.sync = unless_full("asking the others")(Mingle.sync)  # only workers can empty a full store


def _prepare_child(**_: object) -> None:
    """A process of the pool that is spawned inherits nothing."""
    become_worker()


signals.worker_init.connect(_prepare_worker)
signals.worker_process_init.connect(_prepare_child)
signals.task_prerun.connect(note_next_task)
