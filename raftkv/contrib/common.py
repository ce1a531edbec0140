"""What all adapters need: one client for each cluster in a process, keys of any length, and patience in an outage."""

from __future__ import annotations

import atexit
import hashlib
import time
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from raftkv import Client, Error
from raftkv.contrib.settings import LOG as LOG
from raftkv.contrib.settings import Location, client_settings

T = TypeVar("T")

PAUSE_S: Final = 0.5
"""Between two attempts during an outage."""
_LONGEST_KEY: Final = 900
"""In bytes. This leaves room for a suffix below the default of MAX_KEY_BYTES."""
_LASTING: Final = ("INVALID_ARGUMENT", "PERMISSION_DENIED", "UNAUTHENTICATED", "RESOURCE_EXHAUSTED", "UNIMPLEMENTED")
"""A full store counts as lasting: it does not drain while its workers wait."""
_clients: Final[dict[object, Client]] = {}


class SharedClient:
    """Frameworks create a backend for each thread or request, and close none. So the backends with the same settings
    share a client, whose calls are batched.

    Error reports show the local variables of each frame, and the frames that create a backend have its password. So
    wrong settings raise only in `get`, without the frames that have read them."""

    def __init__(self, location: Location, options: Mapping[str, Any], **defaults: Any) -> None:
        self._location, self._options, self._defaults = location, options, defaults
        self._key = repr((location, options, defaults))

    def get(self) -> Client:
        """Don't keep the result: a function that runs at exit may need a new client."""
        if self._key not in _clients:
            new = self._create(self._options)
            if isinstance(new, Error):
                raise new
            if _clients.setdefault(self._key, new) is not new:
                new.close()
        return _clients[self._key]

    def _create(self, options: Mapping[str, Any]) -> Client | Error:
        try:
            addresses, arguments = client_settings(self._location, options)
            return Client(addresses, **self._defaults | arguments)
        except Error as error:
            return type(error)(str(error), error.code)


def shared_client(location: Location, **options: Any) -> Client:
    return SharedClient(location, options).get()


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
