"""Importing this package makes `raftkv://` a broker and a result backend of Celery."""

from __future__ import annotations

from celery import signals
from celery.app.backends import BACKEND_ALIASES
from kombu.transport import TRANSPORT_ALIASES

from raftkv.contrib.celery.broker import note_next_task
from raftkv.contrib.celery.calls import unless_full

TRANSPORT_ALIASES["raftkv"] = "raftkv.contrib.celery.transport:Transport"
BACKEND_ALIASES["raftkv"] = "raftkv.contrib.celery.results:Backend"


def _prepare_worker(**_: object) -> None:
    from celery.worker.consumer import Mingle  # here, because only workers need these

    from raftkv.contrib.celery.guard import guard

    signals.task_received.connect(guard)
    # A new worker asks the others which tasks are revoked, but only with the brokers that Celery knows.
    if "raftkv" not in Mingle.compatible_transports:
        Mingle.compatible_transports.add("raftkv")
        Mingle.sync = unless_full("asking the others")(Mingle.sync)  # only workers can empty a full store


signals.worker_init.connect(_prepare_worker)
signals.task_prerun.connect(note_next_task)
