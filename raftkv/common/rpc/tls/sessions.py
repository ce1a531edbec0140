"""Limits the memory that OpenSSL's cache of TLS 1.2 sessions takes in a server.

OpenSSL keeps up to 20,480 sessions of ended connections, each with 10 KiB if the client had a certificate, and `ssl`
can neither limit nor clear this cache. But a session is stored in the context that has created its connection, even if
the connection then switches to another context, as it does for SNI. So a disposable context creates the connections,
and is replaced when it has a few sessions. It is freed, with its sessions, when the last of its connections ends.
"""

import ssl
from typing import Any, Final

_MAX_SESSIONS: Final = 4
"""Few, because each open connection may keep another replaced cache alive. TLS 1.3 adds no sessions."""
_COPIED_AT_CREATION: Final = (
    "options",
    "minimum_version",
    "maximum_version",
    "num_tickets",
    "verify_flags",
    "verify_mode",
)
"""The settings that a connection takes from the context that creates it. Its certificate, CAs, cipher suites and ALPN
protocols are those of the context to which it switches."""


class ServerContext(ssl.SSLContext):
    """A server's context whose session cache does not grow with the number of past connections."""

    _cache: ssl.SSLContext | None = None
    """The context that stores new sessions; None while this one does."""

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        if (self._cache or self).session_stats()["number"] >= _MAX_SESSIONS:
            self._cache = self._new_cache()
        if self._cache is None:
            return super().wrap_bio(*arguments, **options)
        connection = self._cache.wrap_bio(*arguments, **options)
        connection.context = self
        return connection

    def _new_cache(self) -> ssl.SSLContext:
        cache = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        for name in _COPIED_AT_CREATION:
            setattr(cache, name, getattr(self, name))
        return cache
