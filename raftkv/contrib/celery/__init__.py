"""Importing this package makes `raftkv://` a broker and a result backend of Celery."""

from __future__ import annotations

from celery import signals
from celery.app.backends import BACKEND_ALIASES
from kombu.transport import TRANSPORT_ALIASES

from raftkv.contrib.celery.calls import unless_full

TRANSPORT_ALIASES["raftkv"] = "raftkv.contrib.celery.transport:Transport"
BACKEND_ALIASES["raftkv"] = "raftkv.contrib.celery.results:Backend"


def _enable_mingle(**_: object) -> None:
    """Let a new worker ask the others which tasks are revoked. Celery does so only for brokers that it knows."""
    from celery.worker.consumer import Mingle  # here, because only workers need it

    if "raftkv" not in Mingle.compatible_transports:
        Mingle.compatible_transports.add("raftkv")
        Mingle.sync = unless_full("asking the others")(Mingle.sync)  # only workers can empty a full store


signals.worker_init.connect(_enable_mingle)
