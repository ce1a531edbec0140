"""Makes calls that the client sends in one message."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

from raftkv.client.client import Client
from raftkv.client.pipeline.calls import GET
from raftkv.client.pipeline.futures import FutureCall

LONG = 60.0
"""Seconds; nothing takes so long."""


@contextmanager
def in_one_message(client: Client) -> Iterator[None]:
    """What is submitted in here is sent together."""
    worker = client._pipeline.worker
    with worker.lock:
        yield
    worker.wake()


def submit(client: Client, code: int, key: bytes, value: bytes = b"", seconds: float = LONG) -> FutureCall:
    """A call that has so much time."""
    pipeline = client._pipeline
    call = FutureCall(code, key, value, b"", time.monotonic() + seconds, client._cluster.worker)
    pipeline.submit(call)
    pipeline.sender.notify(call)
    return call


def read_together(client: Client, *keys: bytes) -> list[FutureCall]:
    with in_one_message(client):
        return [submit(client, GET, key) for key in keys]
