"""Decides which calls the client sends in one message, and tells when a message has arrived."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager

from raftkv.client.client import Client
from tests.modules.client.timeouts import timeout_of
from tests.support.fake_cluster import FakeCluster, Step, then

LONG = 60.0
"""Seconds; nothing takes so long."""


@contextmanager
def in_one_message(client: Client) -> Iterator[None]:
    """What is submitted in here is sent together, and does not time out."""
    worker = client._driver.worker
    with timeout_of(client, LONG), worker.lock:
        yield
    worker.wake()


def read_together(client: Client, *keys: bytes) -> list[Future[bytes | None]]:
    with in_one_message(client):
        return [client.get_async(key) for key in keys]


def script(cluster: FakeCluster, *steps: Step) -> Callable[[], bool]:
    """Like `next_calls`. Returns a function that tells whether the request for the last step has arrived."""
    arrived = threading.Event()
    cluster.next_calls(*steps[:-1], then(arrived.set, steps[-1]))
    return arrived.is_set
