"""What a blocking call of the broker or the result backend does when it fails."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeVar

from celery import current_task
from kombu.exceptions import OperationalError

from raftkv import Error
from raftkv.contrib.common import LOG, outlast

T = TypeVar("T")

_IS_PATIENT: Final = ContextVar("is_patient", default=False)


class StoreFull(OperationalError):
    """Not an `Error`, which kombu takes for a lost connection: a worker would retry for ever, and run no task."""


def call(function: Callable[..., T], *arguments: Any, **options: Any) -> T:
    """Make an idempotent call. Within a task it outlasts an outage, since Celery would drop the task's result, its
    retry or the rest of its chain. Elsewhere it raises, and Celery's settings decide whether it is repeated."""
    is_patient = current_task or _IS_PATIENT.get()
    try:
        return outlast(lambda: function(*arguments, **options)) if is_patient else function(*arguments, **options)
    except Error as error:
        if error.code == "INVALID_ARGUMENT":  # kombu would take an `Error` for a lost connection, and retry for ever
            raise ValueError(str(error)) from None
        if error.code == "RESOURCE_EXHAUSTED":
            raise StoreFull(str(error)) from None
        raise


@contextmanager
def unless_full(what: str) -> Iterator[None]:
    try:
        yield
    except StoreFull as error:
        LOG.error("raftkv: the store is full, so the worker goes on without %s: %s", what, error)


@contextmanager
def patiently() -> Iterator[None]:
    """Let calls outlast an outage, as within a task."""
    token = _IS_PATIENT.set(True)
    try:
        with unless_full("storing a task's state"):
            yield
    except ValueError as error:  # it would end the worker, and then each other one that gets this message
        if current_task:  # Celery then stores this error instead
            raise
        LOG.error("raftkv: the worker goes on without storing a task's state: %s", error)
    finally:
        _IS_PATIENT.reset(token)
