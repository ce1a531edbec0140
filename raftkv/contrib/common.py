"""What all adapters need: one client for each cluster in a process, keys of any length, and retries in an outage."""

import atexit
import hashlib
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import timedelta
from functools import lru_cache
from typing import Any, Final

from raftkv import Client, Error, NotApplied, WrongValue
from raftkv.client import internal
from raftkv.contrib.redirection import fixture_url, redirected
from raftkv.contrib.settings import LOG as LOG
from raftkv.contrib.settings import Location, client_settings

PAUSE_S: Final = 0.5
"""The pause between two attempts during an outage."""
REFUSED_PAUSE_S: Final = 2.0
"""The pause after a refusal. It is longer, since each attempt may cost the members a handshake or a password check."""
_REMIND_S: Final = 60.0
_LONGEST_KEY: Final = 900
"""The length in bytes from which `fitting` shortens a key. It leaves room for a suffix within the default
MAX_KEY_BYTES."""
INCURABLE: Final = ("INVALID_ARGUMENT", "OUT_OF_RANGE", "ALREADY_EXISTS", "UNIMPLEMENTED")
"""The codes of errors that the same call gets again, however long the caller waits."""
_LASTING: Final = (*INCURABLE, "PERMISSION_DENIED", "UNAUTHENTICATED", "RESOURCE_EXHAUSTED")
"""The codes of errors that do not mean an outage. A full store is among them: it does not drain while its workers
wait."""
type _Key = tuple[str, str | None]
"""Identifies a shared client: a hash of its settings (which may include a password), and the URL of a test's cluster if
that URL replaces the settings."""
_clients: Final[dict[_Key, Client]] = {}
_task_clients: Final[set[_Key]] = set()
"""The keys in `_clients` of the clients that are used for tasks or their results."""
_is_worker = False
_next_refusal_note = 0.0
_stop_worker: Callable[[], None] | None = None


class ClusterReplaced(NotApplied):
    """An unrelated cluster has taken the addresses of a worker's cluster, so waiting does not help."""


class SharedClient:
    """Gives all backends with the same settings one client.

    Frameworks create a backend for each thread or request, and close none. A shared client also batches their calls.

    Error reports show the local variables of each frame, and the frames that create a backend have its password. So
    wrong settings raise only in `get`, without the frames that have read them.
    """

    def __init__(self, location: Location, options: Mapping[str, Any], role: str = "", **defaults: Any) -> None:
        """Backends with different roles do not share a client."""
        self._location = location
        self._options = options
        self._defaults = defaults
        self._settings = hashlib.sha256(ascii((location, options, role, defaults)).encode()).hexdigest()

    def get(self) -> Client:
        """Return the client. Don't keep it: a function that runs at exit may need a new one."""
        return self._get((self._settings, fixture_url(self._location)))

    def _get(self, key: _Key) -> Client:
        if (client := _clients.get(key)) is None:
            new = self._create(self._options, key[1])
            if isinstance(new, Error):
                raise new
            if (client := _clients.setdefault(key, new)) is not new:
                new.close()
        if _is_worker:
            # The caller's next call shows whether the unrelated cluster is still there.
            with suppress(NotApplied):
                internal.follow_restore(client)
        return client

    def close_former(self) -> None:
        """Close the clients of the test clusters that are no longer current, which ends the calls that wait there."""
        keys = [*_clients]  # first: a client that is created later may be a later test's
        url = fixture_url(self._location)
        _close([key for key in keys if key[0] == self._settings and key[1] != url])

    def _create(self, options: Mapping[str, Any], test_url: str | None) -> Client | Error:
        try:
            addresses, arguments = redirected(test_url, *client_settings(self._location, options))
            return Client(addresses, **self._defaults | arguments)
        except Error as error:
            return type(error)(str(error), error.code)


class TaskClient(SharedClient):
    """A client without which a worker can't go on."""

    def _get(self, key: _Key) -> Client:
        _task_clients.add(key)
        return super()._get(key)


def shared_client(location: Location, **options: Any) -> Client:
    return TaskClient(location, options).get()


def become_worker(stop: Callable[[], None] | None = None) -> None:
    """Mark this process and its children as a worker. `stop` begins the worker's shutdown.

    From now on, all their clients follow a restored cluster. The client that waits for jobs follows one in any case. If
    the other clients did not, the worker would take tasks that it can't finish.
    """
    global _is_worker, _stop_worker
    _is_worker = True
    _stop_worker = stop or _stop_worker


def follow_restore() -> None:
    """Let a worker's task clients follow a restored cluster. Call this after a call has found no cluster.

    If an unrelated cluster has the addresses, this stops the worker and raises ClusterReplaced.
    """
    for client in filter(None, map(_clients.get, [*_task_clients])) if _is_worker else ():
        try:
            internal.follow_restore(client)
        except NotApplied as error:
            if _stop_worker is not None:
                text = "an unrelated cluster has taken the addresses of this worker's: start the worker again to use it"
                warn_once(text)
                _stop_worker()
                raise ClusterReplaced(text, error.code) from None


@lru_cache(1024)
def warn_once(text: str) -> None:
    LOG.warning("raftkv: %s", text)


@atexit.register
def close_clients() -> None:
    while _clients:
        internal.close_quietly(_clients.popitem()[1])


def _close_clients_of_test(url: str) -> None:
    _close([key for key in [*_clients] if key[1] == url])


def _close(keys: list[_Key]) -> None:
    for key in keys:
        _task_clients.discard(key)
        if (client := _clients.pop(key, None)) is not None:
            internal.close_quietly(client)


internal.FIXTURES.at_end.append(_close_clients_of_test)


def fitting(key: str) -> bytes:
    """Encode the key, and replace the end of a long one by a hash. Frameworks build keys from URLs and the like."""
    data = key.encode(errors="surrogatepass")
    return data if len(data) < _LONGEST_KEY else data[: _LONGEST_KEY - 64] + hashlib.sha256(data).hexdigest().encode()


def storable[T](ttl: T) -> T | int:
    """Shorten a time to live to the longest that the cluster stores. Programs for Redis write ten nines for "for ever".
    Any other value is returned as it is, for the client to check."""
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    return internal.MAX_TTL_S if isinstance(seconds, int | float) and seconds > internal.MAX_TTL_S else ttl


def is_outage(error: BaseException) -> bool:
    if not isinstance(error, Error) or isinstance(error, ClusterReplaced | WrongValue):
        return False
    return error.code not in _LASTING and not has_test_ended(error)


def has_test_ended(error: Error) -> bool:
    """Whether an isolated session's worker has outlived a test, whose end has closed its client for good."""
    return error.code == "CANCELLED" and internal.FIXTURES.isolation is not None


def is_refusal(error: BaseException) -> bool:
    """Whether the client lacks a login or a right. An operator can correct that while a worker waits."""
    return isinstance(error, Error) and error.code in ("PERMISSION_DENIED", "UNAUTHENTICATED")


def is_worker() -> bool:
    return _is_worker


def note_refusal(error: BaseException) -> None:
    """Warn that the worker waits for a login or a right. Only an operator can end the wait, so the warning repeats."""
    global _next_refusal_note
    if time.monotonic() >= _next_refusal_note:
        _next_refusal_note = time.monotonic() + _REMIND_S
        LOG.warning("raftkv: the worker waits until its profile is renewed, or its user gets the right: %s", error)


def retry_while_refused[T](call: Callable[[], T]) -> T:
    """Repeat an idempotent call until the cluster is back and accepts it."""
    while True:
        try:
            return retry_in_outage(call)
        except Error as error:
            if not is_refusal(error):
                raise
            note_refusal(error)
        time.sleep(REFUSED_PAUSE_S)


def retry_in_outage[T](call: Callable[[], T]) -> T:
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
        follow_restore()
        time.sleep(PAUSE_S)
