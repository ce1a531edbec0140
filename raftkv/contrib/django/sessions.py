"""A SESSION_ENGINE with the keys of Django's engine `cache`.

That engine takes an error of the cache for a missing session, so an outage would log out everybody who loads a page.
It also saves a session with a read followed by a write, which undoes a logout that is committed between the two.

Like Django's database engine, this one saves a session only if it still exists, and otherwise raises UpdateError. The
check and the write are atomic, except on another cache backend, or on a subclass of raftkv's that overrides `set`.
"""

from typing import Any

from asgiref.sync import sync_to_async
from django.contrib.sessions.backends import cache
from django.contrib.sessions.backends.base import UpdateError

from raftkv import Error
from raftkv.contrib.django.cache import Cache


class SessionStore(cache.SessionStore):
    def load(self) -> Any:
        try:
            data = self._cache.get(self.cache_key)
        except Error:
            raise
        except Exception:  # for example the pickle of a class that no longer exists
            data = None
        if data is None:
            self._session_key = None
        return data or {}

    async def aload(self) -> Any:
        return await sync_to_async(self.load)()

    def save(self, must_create: bool = False) -> None:
        if must_create or not self._can_replace():
            super().save(must_create)
        else:
            self._replace(self.cache_key, self._get_session(), self.get_expiry_age())

    async def asave(self, must_create: bool = False) -> None:
        if must_create or not self._can_replace():
            await super().asave(must_create)
        else:
            arguments = await self.acache_key(), await self._aget_session(), await self.aget_expiry_age()
            await sync_to_async(self._replace)(*arguments)

    def _can_replace(self) -> bool:
        """Whether the session can be saved with `Cache.set_if_exists`.

        Other backends have no conditional write, and a subclass with its own `set` may store values in another format.
        Tracing libraries wrap methods in place, so this compares classes and not methods.
        """
        owner = next((each for each in type(self._cache).__mro__ if "set" in vars(each)), None)
        return self.session_key is not None and owner is Cache

    def _replace(self, key: str, data: Any, seconds: int) -> None:
        if self._cache.set_if_exists(key, data, seconds) is False:  # None: IGNORE_EXCEPTIONS has skipped the write
            raise UpdateError
