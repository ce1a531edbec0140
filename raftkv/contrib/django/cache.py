"""A backend for Django's cache. Its keys are `django/cache/<KEY_PREFIX>/<Django's key>`, and its values are pickles."""

from __future__ import annotations

import pickle
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, Final, cast
from urllib.parse import quote

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from raftkv import Client
from raftkv.contrib.common import fitting, shared_client

_STEP_KEYS: Final = 500


def _in_steps(items: Iterable[Any]) -> Iterator[list[Any]]:
    """The calls of other clients would queue behind a hundred thousand keys that are sent at once."""
    rest = iter(items)
    while some := list(islice(rest, _STEP_KEYS)):
        yield some


class Cache(BaseCache):
    def __init__(self, location: str | Iterable[str], params: dict[str, Any]) -> None:
        """`OPTIONS` in lower case are arguments of `Client`."""
        super().__init__(params)
        self._location = (location if isinstance(location, str) else ",".join(location)) or None
        self._options = {name: value for name, value in params.get("OPTIONS", {}).items() if name.islower()}
        self._prefix = f"django/cache/{quote(str(self.key_prefix), safe='')}/"

    @property
    def _client(self) -> Client:
        return shared_client(self._location, **self._options)

    def _key(self, key: Any, version: int | None) -> bytes:
        return fitting(self._prefix + self.make_and_validate_key(key, version=version))

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float | None:
        """The time to live; None: for ever; 0: the key expires at once."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else max(float(seconds), 0)

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            return not self.has_key(key, version)
        return self._client.set_if_absent(self._key(key, version), pickle.dumps(value), ttl)

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        data = self._client.get(self._key(key, version))
        return default if data is None else pickle.loads(data)

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            self.delete(key, version)
        else:
            self._client.set(self._key(key, version), pickle.dumps(value), ttl)

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            return self.delete(key, version)
        return self._client.expire(self._key(key, version), ttl)

    def delete(self, key: Any, version: int | None = None) -> bool:
        return self._client.delete(self._key(key, version))

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self._client.exists(self._key(key, version))

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        def add(data: bytes | None) -> bytes:  # not `Client.incr`, which would create a key that has just expired
            if data is None:
                raise ValueError(f"Key '{key}' not found")
            return pickle.dumps(pickle.loads(data) + delta)

        return pickle.loads(cast(bytes, self._client.update(self._key(key, version), add)))

    async def aincr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """Before Django 6.1, the inherited method reads and then writes."""
        return await sync_to_async(self.incr)(key, delta, version)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        keys = list(keys)
        steps = _in_steps(self._key(key, version) for key in keys)
        found = [data for some in steps for data in self._client.get_many(some)]
        return {key: pickle.loads(data) for key, data in zip(keys, found, strict=True) if data is not None}

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        if (ttl := self.get_backend_timeout(timeout)) == 0:
            self.delete_many(data, version)
            return []
        items = [(self._key(key, version), pickle.dumps(value)) for key, value in data.items()]
        for some in _in_steps(items):
            for write in [self._client.set_async(key, value, ttl=ttl) for key, value in some]:
                write.result()
        return []

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        for some in _in_steps(keys):
            for write in [self._client.delete_async(self._key(key, version)) for key in some]:
                write.result()

    def clear(self) -> None:
        self._client.delete_prefix(self._prefix)
