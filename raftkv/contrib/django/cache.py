"""A backend for Django's cache. Its keys are `django/cache/<KEY_PREFIX>/<Django's key>`, and its values are pickles.

With the option MAX_BYTES, each process sets the cache's quota at its first call. If the cluster refuses, for example
because root has set another quota, the process logs a warning and continues. The cache raises ImproperlyConfigured if
it has this option and the same KEY_PREFIX as the sessions.

Without a quota, `set`, `set_many` and `get_or_set` store only sessions and integers once the store is three quarters
full (cache_space.py). If a value is not stored for that reason, or because the cluster refuses it as too large or for
lack of space, `set` deletes the key's old value, which would be outdated, and logs a warning. `set_many` does the same,
and returns the keys that it could not store. `get_or_set` still returns its value. If the cluster refuses an `add`, it
returns False in a cache with MAX_BYTES, and otherwise raises `raftkv.Error`. If the cluster refuses a changed session,
the old session stays, and saving raises the error. This does not apply to the engine `cached_db`, which also keeps the
sessions in the database.
"""

import math
import pickle
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import wraps
from itertools import batched
from typing import Any, Final, NamedTuple, cast

from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from raftkv import Client, Error, Exists, NotApplied, Put
from raftkv.client.internal import checked_ttl, delete_keys
from raftkv.contrib.common import LOG, SharedClient, fitting, is_outage, storable, warn_once
from raftkv.contrib.django.cache_quota import keep_quota, prefix_of
from raftkv.contrib.django.cache_space import admit
from raftkv.contrib.django.checks import SENTRY_HINT, SENTRY_PROBLEM, breaks_sentry

_STEP_KEYS: Final = 500
"""The most keys that are sent at once, so that a huge batch does not delay other clients."""
_TOO_LARGE: Final = "RESOURCE_EXHAUSTED", "INVALID_ARGUMENT"
_SESSION: Final = re.compile(r"django\.contrib\.sessions\.cache(?!d_db)")
"""Matches the start of the key of a session whose only copy is in the cache."""
_COUNTER: Final = b"I%d\n."
"""An integer in pickle's protocol 0. The cluster can add to it, and `pickle.loads` reads it."""


class _Entry(NamedTuple):
    key: Any
    name: bytes
    """The key in the store."""
    data: bytes
    is_essential: bool
    """Whether it is a session or a counter, which a program cannot compute again."""


def _is_counter(value: Any) -> bool:
    return type(value) is int and value.bit_length() < 64


def _pickled(value: Any) -> bytes:
    return _COUNTER % value if _is_counter(value) else pickle.dumps(value)


def _in_outage[Method: Callable[..., Any]](
    fallback: Callable[..., Any] = lambda *_, **__: None,
) -> Callable[[Method], Method]:
    """With IGNORE_EXCEPTIONS, a method that can't reach the cluster returns the result of `fallback` for the same
    arguments.
    """

    def decorate(method: Method) -> Method:
        @wraps(method)
        def call(self: Cache, *arguments: Any, **options: Any) -> Any:
            try:
                return method(self, *arguments, **options)
            except Error as error:
                if not (self._ignores_outages and is_outage(error)):
                    raise
                LOG.warning("raftkv: cache.%s has failed: %s", method.__name__, error)
                return fallback(*arguments, **options)

        return cast(Method, call)

    return decorate


class Cache(BaseCache):
    def __init__(self, location: str | Iterable[str], params: dict[str, Any]) -> None:
        """`OPTIONS` other than those below are arguments of `Client`."""
        super().__init__(params)
        # Warn here too: the system check needs INSTALLED_APPS, and a WSGI server runs no checks.
        if breaks_sentry(location):
            warn_once(f"{SENTRY_PROBLEM}: {SENTRY_HINT}")
        options = dict(params.get("OPTIONS", {}))
        self._ignores_outages = options.pop("IGNORE_EXCEPTIONS", options.pop("ignore_exceptions", False))
        self._max_bytes = options.pop("MAX_BYTES", options.pop("max_bytes", None))
        options.pop("key_prefix", None)
        self._shared = SharedClient(location, options, fail_fast=True)
        self._prefix = prefix_of(params)

    @property
    def _client(self) -> Client:
        client = self._shared.get()
        if self._max_bytes is not None:
            keep_quota(client, self._prefix, self._max_bytes, str(self.key_prefix), Cache)
        return client

    def _key(self, key: Any, version: int | None) -> bytes:
        return fitting(self._prefix + self.make_and_validate_key(key, version=version))

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float | None:
        """Return the time to live in seconds. None means that the key never expires, and 0 that it expires at once."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else storable(max(float(seconds), 0))

    @_in_outage()
    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            return not self.has_key(key, version)
        client = self._client
        ttl = ttl and math.ceil(ttl)
        try:
            return client.set_if_absent(self._key(key, version), _pickled(value), ttl)
        except NotApplied as error:
            if self._max_bytes is None or error.code not in _TOO_LARGE:
                raise
            LOG.warning("raftkv: a value is not cached: %s", error)
            return False

    @_in_outage(lambda key, default=None, version=None: default)
    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        data = self._client.get(self._key(key, version))
        return default if data is None else pickle.loads(data)

    @_in_outage()
    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            self.delete(key, version)
            return
        # These two lines are outside the `try` block: their errors do not mean that the value was refused.
        client = self._client
        ttl = ttl and math.ceil(ttl)
        entry = self._entry(key, value, version)
        try:
            if self._without_space([entry]):
                client.delete(entry.name)
            else:
                client.set(entry.name, entry.data, ttl)
        except NotApplied as error:
            self._drop_refused([(entry, error)])

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        if (value := self.get(key, self._missing_key, version)) is not self._missing_key:
            return value
        value = default() if callable(default) else default
        self._add_if_it_fits(key, value, timeout, version)
        return self.get(key, value, version)  # another caller may have added the key first

    @_in_outage()
    def _add_if_it_fits(self, key: Any, value: Any, timeout: Any, version: int | None) -> None:
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            return
        entry = self._entry(key, value, version)
        try:
            if not self._without_space([entry]):
                self._client.set_if_absent(entry.name, entry.data, ttl)
        except NotApplied as error:
            if error.code not in _TOO_LARGE:
                raise
            LOG.warning("raftkv: a value is not cached: %s", error)

    def _entry(self, key: Any, value: Any, version: int | None) -> _Entry:
        is_essential = _is_counter(value) or _SESSION.match(str(key)) is not None
        return _Entry(key, self._key(key, version), _pickled(value), is_essential)

    def _without_space(self, entries: Iterable[_Entry]) -> list[_Entry]:
        """Return the entries that are refused because they would use the last quarter of the store."""
        if not (optional := [entry for entry in entries if not entry.is_essential]):
            return []
        admitted = admit(self._client, self._prefix, [len(entry.name) + len(entry.data) for entry in optional])
        if not all(admitted):
            warn_once(f"the store is three quarters full, so the cache {self._prefix} skips entries: set its MAX_BYTES")
        return [entry for entry, is_admitted in zip(optional, admitted, strict=True) if not is_admitted]

    @_in_outage()
    def set_if_exists(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool | None:
        """Set the key atomically if it exists, and return whether it did. A refused value raises the error.

        With IGNORE_EXCEPTIONS, an outage has the same effect as on a `get` followed by a `set`: a key that cannot be
        read counts as missing, and a write that fails is skipped, which returns None."""
        if self._ignores_outages and not self.has_key(key, version):  # the write checks again, atomically
            return False
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            return self.delete(key, version)
        name = self._key(key, version)
        return self._client.transaction(Exists(name), Put(name, _pickled(value), ttl=ttl)).succeeded

    def _drop_refused(self, failures: Iterable[tuple[_Entry, Error]]) -> None:
        """Delete the outdated value of each key whose new value did not fit. Then raise any other error, and any error
        for a session.
        """
        outdated = []
        others = []
        for entry, error in failures:
            if isinstance(error, NotApplied) and error.code in _TOO_LARGE and not _SESSION.match(str(entry.key)):
                LOG.warning("raftkv: a value is not cached: %s", error)
                outdated.append(entry.name)
            else:
                others.append(error)
        if outdated:
            delete_keys(self._client, outdated)
        if others:
            raise others[0]

    @_in_outage()
    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            return self.delete(key, version)
        return self._client.expire(self._key(key, version), ttl)

    @_in_outage()
    def delete(self, key: Any, version: int | None = None) -> bool:
        return self._client.delete(self._key(key, version))

    @_in_outage()
    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self._client.exists(self._key(key, version))

    @_in_outage()
    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        if _is_counter(delta):
            try:
                number = self._client.incr_existing(self._key(key, version), delta, template=_COUNTER)
            except NotApplied as error:
                # These two codes mean that the value is a pickle of another form, or that the sum is too large.
                # `update` below handles both cases.
                if error.code not in ("FAILED_PRECONDITION", "OUT_OF_RANGE"):
                    raise
            else:
                if number is None:
                    raise ValueError(f"Key '{key}' not found")
                return number

        def add(data: bytes | None) -> bytes:
            if data is None:
                raise ValueError(f"Key '{key}' not found")
            return _pickled(pickle.loads(data) + delta)

        return pickle.loads(cast(bytes, self._client.update(self._key(key, version), add)))

    @_in_outage(lambda keys, version=None: {})
    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        keys = list(keys)
        steps = batched((self._key(key, version) for key in keys), _STEP_KEYS)
        found = [data for some in steps for data in self._client.get_many(some)]
        return {key: pickle.loads(data) for key, data in zip(keys, found, strict=True) if data is not None}

    @_in_outage(lambda data, *_, **__: [*data])
    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            self.delete_many(data, version)
            return []
        if ttl is not None:
            checked_ttl(ttl)  # its error would otherwise be taken for that of a value that is too large
        entries = [self._entry(key, value, version) for key, value in data.items()]
        return [entry.key for some in batched(entries, _STEP_KEYS) for entry in self._set_entries(some, ttl)]

    def _set_entries(self, entries: Sequence[_Entry], ttl: float | None) -> list[_Entry]:
        """Store the entries, and return those that do not fit."""
        client = self._client
        missing = {entry.name for entry in self._without_space(entries)}
        if missing:
            delete_keys(client, missing)
        try:
            client.set_many({entry.name: entry.data for entry in entries if entry.name not in missing}, ttl)
        except Error as error:
            if not (errors := {**error.refused, **error.unknown}):
                raise
            self._drop_refused([(entry, errors[entry.name]) for entry in entries if entry.name in errors])
            missing.update(errors)
        return [entry for entry in entries if entry.name in missing]

    @_in_outage()
    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        for some in batched(keys, _STEP_KEYS):
            delete_keys(self._client, [self._key(key, version) for key in some])

    @_in_outage()
    def clear(self) -> None:
        self._client.delete_prefix(self._prefix)
