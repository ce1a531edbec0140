"""Gives a cache with the option MAX_BYTES an evicting quota."""

import time
from collections.abc import Mapping
from importlib import import_module
from typing import Any, Final
from urllib.parse import quote
from weakref import WeakKeyDictionary

from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from raftkv import Client, Error
from raftkv.contrib.common import LOG
from raftkv.contrib.eviction import removal_command

_CHECK_S: Final = 60.0
"""How often a process checks that the quota exists. The cluster may have been upgraded, or replaced by one without
it."""
_REFUSALS: Final = "FAILED_PRECONDITION", "PERMISSION_DENIED"
_checked_at: Final[WeakKeyDictionary[Client, dict[tuple[str, str], float]]] = WeakKeyDictionary()
"""When each quota was last checked. It is kept for each client, since Django creates a backend for each thread or
request."""


def prefix_of(cache: Mapping[str, Any]) -> str:
    """The beginning of all keys of this entry of CACHES."""
    folder = cache.get("OPTIONS", {}).get("key_prefix", "django/cache/")
    return f"{folder}{quote(str(cache.get('KEY_PREFIX', '')), safe='')}/"


def _protect_sessions(prefix: str, key_prefix: str, backend: type) -> None:
    if _prefix_of_sessions(backend).startswith(prefix):
        raise ImproperlyConfigured(
            f"a cache with MAX_BYTES would evict the sessions, which have the same KEY_PREFIX {key_prefix!r}: keep a "
            "cache with this KEY_PREFIX as SESSION_CACHE_ALIAS, and give the one with MAX_BYTES a new KEY_PREFIX. If "
            f"MAX_BYTES was in use before, also remove its quota with {removal_command(prefix.encode())}"
        )


def _prefix_of_sessions(backend: type) -> str:
    """Return the prefix of the cache that holds the sessions, or "" unless their only copy is in raftkv. LOCATION is
    ignored, since a cluster can be named in many ways."""
    if not settings.configured or not issubclass(import_module(settings.SESSION_ENGINE).SessionStore, SessionStore):
        return ""
    cache = settings.CACHES.get(settings.SESSION_CACHE_ALIAS)
    return prefix_of(cache) if cache and issubclass(import_string(cache["BACKEND"]), backend) else ""


def keep_quota(client: Client, prefix: str, max_bytes: int | str, key_prefix: str, backend: type) -> None:
    """Make sure that the prefix has an evicting quota. Raises ImproperlyConfigured.

    A process sets the quota once, and later only if there is none. Otherwise the old and the new processes of a
    deployment would keep changing it.
    """
    times = _checked_at.setdefault(client, {})
    now = time.monotonic()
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
