"""Celery's result backend. Results are keys under `celery/results/`, with `result_expires` as their time to live."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from typing import Any, Final

from celery import exceptions, states
from celery.backends.base import KeyValueStoreBackend

from raftkv import Absent, Client, Delete, Get, Put, Unchanged
from raftkv.contrib.celery.calls import call, patiently
from raftkv.contrib.common import is_outage, shared_client

_POLL_S: Final = 0.05
"""How often `result.get()` reads a result that is not ready, at first."""


class Backend(KeyValueStoreBackend):
    supports_autoexpire = supports_native_join = supports_result_compression = implements_incr = True

    # A worker's main process calls these too. After an error it would reconnect, and give back the tasks that it runs.
    mark_as_failure = patiently()(KeyValueStoreBackend.mark_as_failure)
    mark_as_revoked = patiently()(KeyValueStoreBackend.mark_as_revoked)

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        if re.search(r"://.*[/?#].*@", self.url or ""):  # `celery report` and `inspect conf` would show the password
            raise ValueError("in the user and password of the URL, write / as %2F, ? as %3F, and # as %23")
        self._prefix: bytes = self.app.conf.result_backend_transport_options.get("key_prefix", "celery/").encode()
        self._prefix += b"results/"

    def __reduce__(self, args: Any = (), kwargs: Any = None) -> Any:
        return super().__reduce__(args, {**(kwargs or {}), "url": self.url, "expires": self.expires})

    @property
    def _client(self) -> Client:
        return shared_client(self.url)

    def as_uri(self, include_password: bool = False) -> str:
        return str(self.url) if include_password else re.sub(r"(://[^:]*:).*@", r"\1**@", self.url)

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return is_outage(exc)

    def get(self, key: bytes) -> bytes | None:
        return call(lambda: self._client.get(self._prefix + key))

    def mget(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return call(self._client.get_many, [self._prefix + key for key in keys])

    def set(self, key: bytes, value: str | bytes) -> None:
        call(self._client.set, self._prefix + key, value, self.expires or None)

    def _set_with_state(self, key: bytes, value: str | bytes, state: str) -> None:
        """A success is final, but Celery's check of that is not atomic. And it sends a retry before it stores RETRY."""
        if state == states.SUCCESS:
            self.set(key, value)
            return
        key = self._prefix + key
        while (old := call(self._client.entry, key)) is None or self.decode(old.value)["status"] != states.SUCCESS:
            condition = Absent(key) if old is None else Unchanged(old)
            if call(self._client.transaction, condition, Put(key, value, ttl=self.expires or None)):
                return

    def delete(self, key: bytes) -> None:
        call(self._client.delete, self._prefix + key)

    def expire(self, key: bytes, value: float | None) -> None:
        call(self._client.expire, self._prefix + key, value or None)

    def wait_for(
        self, task_id: str, timeout: Any = None, interval: float = 0.5, no_ack: bool = True, on_interval: Any = None
    ) -> Any:
        """Celery's own loop counts only its pauses, although `on_interval` reads each parent, and a chord has many."""
        began = time.monotonic()
        while (meta := self.get_task_meta(task_id))["status"] not in states.READY_STATES:
            waited = time.monotonic() - began
            if on_interval:
                on_interval()
            if timeout is not None and waited >= timeout:
                raise exceptions.TimeoutError("The operation timed out.")
            time.sleep(min(interval, max(_POLL_S, waited / 10), interval if timeout is None else timeout - waited))
        if on_interval and meta["status"] != "SUCCESS":
            on_interval()  # raises the error of a failed parent, as with Redis, and not the ChordError that follows
        return meta

    # Celery's own counter would count a part of a chord twice if its worker dies before the acknowledgement. Here each
    # part has a key, and the first write of this key also writes the counter, whose version is the count. Its
    # value is the id of that part, so that only the last one sends the body.

    @property
    def _chord_ttl(self) -> float | None:
        return getattr(self, "_chord_result_expires", self.expires) or None  # older releases of Celery lack it

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        """Celery calls this before it sends the last part."""
        size = self._prefix + self.get_key_for_chord(group_id) + b"/size"
        call(self._client.set, size, str(chord_size), self._chord_ttl)

    def on_chord_part_return(self, request: Any, state: str, result: Any, **options: Any) -> None:
        if not request.group:
            return
        chord, ttl = self._prefix + self.get_key_for_chord(request.group), self._chord_ttl
        id = str(request.id).encode()
        part, count, size = chord + b"/part/" + id, chord + b"/count", chord + b"/size"
        if ttl != (self.expires or None):
            self.expire(self.get_key_for_task(request.id), ttl)
        reads = [Get(count), Get(size)]
        writes = [Put(part, "", ttl=ttl), Put(count, id, ttl=ttl)]
        counts, sizes = call(self._client.transaction, Absent(part), [*writes, *reads], reads).reads
        if counts and sizes and counts[0].version == int(sizes[0].value) and counts[0].value == id:
            request.chord["chord_size"] = counts[0].version
            super().on_chord_part_return(request, state, result, **options)
        elif ttl and (left := call(self._client.ttl, size)) is not None and left < ttl / 2:
            self._prolong_chord(request.group, ttl)

    def _prolong_chord(self, group_id: str, ttl: float) -> None:
        """As with Redis, a chord whose parts keep ending does not expire. The size comes last: it shows the need."""
        chord = self.get_key_for_chord(group_id)
        parts = self._prefix + chord + b"/part/"
        for id in (key.removeprefix(parts) for key in call(self._client.keys, parts)):
            self.expire(self.get_key_for_task(id), ttl)
            self.expire(chord + b"/part/" + id, ttl)
        for key in (self.get_key_for_group(group_id), chord + b"/size"):
            self.expire(key, ttl)

    def _delete_group(self, group_id: str) -> None:
        """The count goes in the same step. Else a last part that runs again would miss the group, and fail the body."""
        group, chord = (self._prefix + key(group_id) for key in (self.get_key_for_group, self.get_key_for_chord))
        call(self._client.transaction, then=[Delete(group), Delete(prefix=chord + b"/")])

    def incr(self, key: bytes) -> int:
        """Celery calls this only for a chord, whose part has been counted above."""
        entry = call(self._client.entry, self._prefix + key + b"/count")
        return entry.version if entry else 0
