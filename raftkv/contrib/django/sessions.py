"""A SESSION_ENGINE with the keys of Django's engine `cache`.

That engine takes an error of the cache for a missing session, so an outage would log out everybody who loads a page.
"""

from __future__ import annotations

from typing import Any

from asgiref.sync import sync_to_async
from django.contrib.sessions.backends import cache

from raftkv import Error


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
