"""What a blocking call of the broker or the result backend does when it fails."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from celery import current_task

from raftkv import Error
from raftkv.contrib.common import outlast

T = TypeVar("T")


def call(function: Callable[..., T], *arguments: Any, **options: Any) -> T:
    """Make an idempotent call. Within a task it outlasts an outage, since Celery would drop the task's result, its
    retry or the rest of its chain. Elsewhere it raises, and Celery's settings decide whether it is repeated."""
    try:
        return outlast(lambda: function(*arguments, **options)) if current_task else function(*arguments, **options)
    except Error as error:
        if error.code == "INVALID_ARGUMENT":  # kombu would take an `Error` for a lost connection, and retry for ever
            raise ValueError(str(error)) from None
        raise
