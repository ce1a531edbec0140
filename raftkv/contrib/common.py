"""What all adapters need: one client for each cluster in a process, keys of any length, and patience in an outage."""

from __future__ import annotations

import atexit
import hashlib
import logging
import time
from collections.abc import Callable
from typing import Any, Final, TypeVar

from raftkv import Client, Error

T = TypeVar("T")

LOG: Final = logging.getLogger("raftkv.contrib")
PAUSE_S: Final = 0.5
"""Between two attempts during an outage."""
_LONGEST_KEY: Final = 900
"""In bytes. This leaves room for a suffix below the default of MAX_KEY_BYTES."""
_LASTING: Final = ("INVALID_ARGUMENT", "PERMISSION_DENIED", "UNAUTHENTICATED", "RESOURCE_EXHAUSTED", "UNIMPLEMENTED")
"""A full store counts as lasting: it does not drain while its workers wait."""
_clients: Final[dict[object, Client]] = {}


def shared_client(addresses: str | None, **arguments: Any) -> Client:
    """Frameworks create a backend for each thread or request, and close none. So the backends share a client, whose
    calls are batched. Don't keep the result: a function that runs at exit may need a new client."""
    key = addresses, *arguments.items()
    if key not in _clients:
        new = Client(addresses, **arguments)
        if _clients.setdefault(key, new) is not new:
            new.close()
    return _clients[key]


@atexit.register
def close_clients() -> None:
    while _clients:
        _clients.popitem()[1].close()


def fitting(key: str) -> bytes:
    """Encode the key, and replace the end of a long one by a hash. Frameworks build keys from URLs and the like."""
    data = key.encode(errors="surrogatepass")
    return data if len(data) < _LONGEST_KEY else data[: _LONGEST_KEY - 64] + hashlib.sha256(data).hexdigest().encode()


def is_outage(error: BaseException) -> bool:
    return isinstance(error, Error) and error.code not in _LASTING


def outlast(call: Callable[[], T]) -> T:
    """Repeat an idempotent call until the cluster is back."""
    has_warned = False
    while True:
        try:
            return call()
        except Error as error:
            if not is_outage(error):
                raise
            if not has_warned:
                LOG.warning("raftkv: waits for the cluster: %s", error)
            has_warned = True
        time.sleep(PAUSE_S)
