"""Gives a cache with the option MAX_BYTES an evicting quota."""

from __future__ import annotations

import time
from importlib import import_module
from typing import Final
from weakref import WeakKeyDictionary

from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from raftkv import Client, Error
from raftkv.contrib.common import LOG

_CHECK_S: Final = 60.0
"""The cluster may have been upgraded, or replaced by one without the quota."""
_REFUSALS: Final = "FAILED_PRECONDITION", "PERMISSION_DENIED"
_checked_at: Final[WeakKeyDictionary[Client, dict[tuple[str, str], float]]] = WeakKeyDictionary()
"""Django creates a backend for each thread or request, but they share their client."""


def _protect_sessions(prefix: str, key_prefix: str, backend: type) -> None:
    if key_prefix == _key_prefix_of_sessions(backend):
        raise ImproperlyConfigured(
            f"a cache with MAX_BYTES would evict the sessions, which have the same KEY_PREFIX {key_prefix!r}: keep a "
            "cache with this KEY_PREFIX as SESSION_CACHE_ALIAS, and give the one with MAX_BYTES a new KEY_PREFIX. If "
            f"MAX_BYTES was in use before, also remove its quota: raftkv QUOTA {prefix} none"
        )


def _key_prefix_of_sessions(backend: type) -> str | None:
    """None unless their only copy is in raftkv. LOCATION is ignored, since a cluster can be named in many ways."""
    if not settings.configured or not issubclass(import_module(settings.SESSION_ENGINE).SessionStore, SessionStore):
        return None
    cache = settings.CACHES.get(settings.SESSION_CACHE_ALIAS)
    return str(cache.get("KEY_PREFIX", "")) if cache and issubclass(import_string(cache["BACKEND"]), backend) else None


def keep_quota(client: Client, prefix: str, max_bytes: int | str, key_prefix: str, backend: type) -> None:
    """A process sets the quota once, and later only if there is none. Otherwise the old and the new processes of a
    deployment would keep changing it. Raises ImproperlyConfigured."""
    times, now = _checked_at.setdefault(client, {}), time.monotonic()
    last = times.get((prefix, repr(max_bytes)))
    if last is not None and now - last < _CHECK_S:
        return
    _protect_sessions(prefix, key_prefix, backend)
    try:
        if last is None or prefix.encode() not in [quota.prefix for quota in client.quotas()]:
            client.set_quota(prefix, max_bytes, evict=True)
    except Error as error:
        if error.code == "INVALID_ARGUMENT":
            raise ImproperlyConfigured(f"MAX_BYTES: {error}") from None
        if error.code not in _REFUSALS:
            raise
        if last is None:
            LOG.warning("raftkv: MAX_BYTES has no effect on %s: %s", prefix, error)
    times[prefix, repr(max_bytes)] = now
