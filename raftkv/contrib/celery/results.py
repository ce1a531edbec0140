"""Celery's result backend. Results are keys under `celery/results/`, with `result_expires` as their time to live."""

import re
import time
from collections import UserList
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from itertools import batched
from typing import Any, Final

from celery import exceptions, states
from celery.backends.base import KeyValueStoreBackend
from kombu.utils.encoding import ensure_bytes

from raftkv import Absent, Client, Delete, Put, Unchanged
from raftkv.client.internal import make_leases, run_on_store
from raftkv.contrib.celery import pieces
from raftkv.contrib.celery.calls import Purpose, await_client, call, ends_task, write
from raftkv.contrib.celery.chords import Chord
from raftkv.contrib.celery.redis_settings import options_of_backend
from raftkv.contrib.common import is_outage, storable
from raftkv.contrib.eviction import warn_of_eviction

_POLL_S: Final = 0.05
"""How often `result.get()` reads a result that is not ready, at first."""
_READ_AT_ONCE: Final = 64
"""The most results that one read asks for. A response has room for this many values of the largest size."""
_SMALL_BYTES: Final = 64 << 10
_LAST_POINTER: Final[ContextVar[bytes | None]] = ContextVar("last_pointer", default=None)
"""The pointer that the last `get` has found, if the value was large. Celery reads a task's state before it stores a new
one, so this tells which pieces to delete then."""
_RESULT_OF_PART: Final[ContextVar[dict[bytes, str | bytes] | None]] = ContextVar("result_of_part", default=None)
"""Holds the result of a chord's part, if it is small, until the transaction that counts the part writes it."""


class Backend(KeyValueStoreBackend):
    supports_autoexpire = supports_native_join = supports_result_compression = supports_failure_expires = True

    mark_as_failure = ends_task(KeyValueStoreBackend.mark_as_failure)
    mark_as_retry = ends_task(KeyValueStoreBackend.mark_as_retry)
    mark_as_revoked = ends_task(KeyValueStoreBackend.mark_as_revoked)

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        if re.search(r"://.*[/?#].*@", self.url or ""):  # `celery report` and `inspect conf` would show the password
            raise ValueError("in the user and password of the URL, write / as %2F, ? as %3F, and # as %23")
        self.prefix: bytes = self.app.conf.result_backend_transport_options.get("key_prefix", "celery/").encode()
        self.prefix += b"results/"
        self._options = options_of_backend(self.url, self.app.conf)
        self.pieces: bytes = self.prefix + b"pieces/"
        failure_expires = self.app.conf.get("result_failure_expires")
        self._failure_expires = None if failure_expires is None else self.prepare_expires(failure_expires) or 0
        """None if failures expire like other results, and 0 if they never do."""
        self.chord_lease = "", 0, 0.0
        """The id of a chord, the lease of its latest part, and until when further parts may share that lease
        (time.monotonic)."""
        self._lazy_headers: dict[str, Any] = {}

    def __reduce__(self, args: Any = (), kwargs: Any = None) -> Any:
        return super().__reduce__(args, {**(kwargs or {}), "url": self.url, "expires": self.expires})

    @property
    def client(self) -> Client:
        return await_client(self.url, self._options)

    def as_uri(self, include_password: bool = False) -> str:
        return str(self.url) if include_password else re.sub(r"(://[^:]*:).*@", r"\1**@", self.url)

    def prepare_expires(self, *arguments: Any, **options: Any) -> Any:
        return storable(super().prepare_expires(*arguments, **options))

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return is_outage(exc)

    # ---- values ------------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        value = call(lambda: self.client.get(self.prefix + key))
        _LAST_POINTER.set(value if pieces.name_of(value) else None)
        return self._whole(key, value)

    def mget(self, keys: Sequence[bytes]) -> list[bytes | None]:
        values = []
        for some in batched(keys, _READ_AT_ONCE):
            values += call(self.client.get_many, [self.prefix + key for key in some])
        return [*map(self._whole, keys, values, strict=True)]

    def _whole(self, key: bytes, value: bytes | None) -> bytes | None:
        """Return the value, joined from its pieces if `value` is a pointer. If pieces are missing, read the key again,
        since its value may just have been replaced."""
        while names := pieces.keys(self._pieces_of(key), value):
            if whole := pieces.join([call(self.client.get, name) for name in names]):
                return whole
            again = call(self.client.get, self.prefix + key)
            value = None if again == value else again
        return value

    def _pieces_of(self, key: bytes) -> bytes:
        return self.pieces + key + b"/."

    def write(
        self, purpose: Purpose, key: bytes, value: str | bytes, ttl: float | None, put: Callable[[bytes, int], Any]
    ) -> Any:
        """Write a value of any size by calling `put`, which gets the value or the pointer to its pieces, and the level
        of the reserve."""
        data = ensure_bytes(value)
        prefix = self._pieces_of(key)

        def attempt(reserve: int) -> Any:
            return pieces.store(self.client, prefix, data, len(data), ttl, reserve, lambda data: put(data, reserve))

        outcome = write(purpose, attempt)
        warn_of_eviction(self.client, self.prefix.decode().removesuffix("results/"), "results/")
        return outcome

    def put(self, key: bytes, value: str | bytes, ttl: float | None) -> None:
        def put(data: bytes, reserve: int) -> None:
            if reserve:
                self.client.transaction(then=Put(self.prefix + key, data, ttl=ttl), reserve=reserve)
            else:
                self.client.set(self.prefix + key, data, ttl)

        self.write(Purpose.WORK, key, value, ttl, put)

    def set(self, key: bytes, value: str | bytes) -> None:
        self.put(key, value, self.expires or None)

    def _set_with_state(self, key: bytes, value: str | bytes, state: str) -> None:
        """Store a task's state. Only SUCCESS replaces a final state: Celery sends a retry before it stores RETRY, so
        the next attempt may have ended by then."""
        name = self.prefix + key
        has_own_expiry = state == states.FAILURE and self._failure_expires is not None
        ttl = (self._failure_expires if has_own_expiry else self.expires) or None

        def put_unless_final(data: bytes, reserve: int) -> bool:
            while True:
                old = self.client.entry(name)
                if old and (meta := self._whole(key, old.value)) and self._is_final(meta):
                    return False
                if not (old or reserve) and self.client.set_if_absent(name, data, ttl):  # cheaper than a transaction
                    return True
                then: list[Put | Delete] = [Put(name, data, ttl=ttl)]
                then += map(Delete, pieces.keys(self._pieces_of(key), old.value) if old else ())
                if self.client.transaction(Unchanged(old) if old else Absent(name), then, reserve=reserve):
                    return True

        if state != states.SUCCESS:
            purpose = Purpose.WORK if state in states.EXCEPTION_STATES else Purpose.PROGRESS
            self.write(purpose, key, value, ttl, put_unless_final)
        elif replaced := _LAST_POINTER.get():
            self.set(key, value)
            call(pieces.discard, self.client, self._pieces_of(key), replaced)
        elif (unwritten := _RESULT_OF_PART.get()) is not None and len(value) < _SMALL_BYTES:
            unwritten[name] = value
        else:
            self.set(key, value)

    def _is_final(self, value: bytes) -> bool:
        """Whether the task has ended.
        NotRegistered does not count: such a task is only set aside, and may still run."""
        meta = self.decode_result(value)
        return meta["status"] in states.READY_STATES and not isinstance(meta["result"], exceptions.NotRegistered)

    def delete(self, key: bytes) -> None:
        call(self.client.transaction, then=[Delete(self.prefix + key), Delete(prefix=self._pieces_of(key))])

    def expire(self, key: bytes, value: float | None) -> None:
        def prolong(_: int) -> None:
            for name in pieces.keys(self._pieces_of(key), self.client.get(self.prefix + key)):
                self.client.expire(name, storable(value + pieces.MARGIN_S) if value else None)
            self.client.expire(self.prefix + key, storable(value) or None)

        write(Purpose.WORK, prolong)

    def keep_through_outages(self, keys: Sequence[bytes]) -> None:
        """Make the TTL of these keys and their pieces pause while the cluster is down."""
        for some in batched(keys, _READ_AT_ONCE):
            names = [self.prefix + key for key in some]
            for key, value in zip(some, call(self.client.get_many, names), strict=True):
                names += pieces.keys(self._pieces_of(key), value)
            call(run_on_store, self.client, make_leases, names)

    def wait_for(
        self, task_id: str, timeout: Any = None, interval: float = 0.5, no_ack: bool = True, on_interval: Any = None
    ) -> Any:
        """Poll until the task has ended, and return its state.

        `on_interval` reads each parent of the task, and a chord has many parents. So `on_interval` gets at most a tenth
        of the waiting time, and its calls count towards the timeout.
        """
        began = time.monotonic()
        next_call = 0.0
        while (meta := self.get_task_meta(task_id))["status"] not in states.READY_STATES:
            waited = time.monotonic() - began
            if on_interval and waited >= next_call:
                on_interval()
                next_call = waited + 10 * (time.monotonic() - began - waited)
            if timeout is not None and waited >= timeout:
                raise exceptions.TimeoutError("The operation timed out.")
            time.sleep(min(interval, max(_POLL_S, waited / 10), interval if timeout is None else timeout - waited))
        if on_interval and meta["status"] != "SUCCESS":
            on_interval()  # raises the error of a failed parent, as with Redis, and not the ChordError that follows
        return meta

    # ---- chords ------------------------------------------------------------------------------------------------------

    def apply_chord(self, header_result_args: Any, body: Any, **_: Any) -> None:
        group_id, results = header_result_args
        # The list wraps a generator, and Celery sends the tasks as they are yielded. `set_chord_size` saves this header
        # later.
        if isinstance(results, UserList):
            self._lazy_headers[group_id] = results
        else:
            Chord(self, group_id).save_header(self.app.GroupResult(group_id, results))

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        """Store the chord's size, and its header if that was lazy. Celery calls this before it sends the last part."""
        chord = Chord(self, group_id)
        if (results := self._lazy_headers.pop(group_id, None)) is not None:
            chord.save_header(self.app.GroupResult(group_id, list(results)))
        chord.set_size(chord_size)

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        Chord(self, chord_id).add(result.id)

    def mark_as_done(self, task_id: str, result: Any, request: Any = None, *arguments: Any, **options: Any) -> None:
        _RESULT_OF_PART.set({} if request and request.chord and request.group and request.id else None)
        try:
            super().mark_as_done(task_id, result, request, *arguments, **options)
        finally:
            _RESULT_OF_PART.set(None)

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        unwritten = _RESULT_OF_PART.get() or {}
        _RESULT_OF_PART.set(None)
        if request.group and request.id:
            Chord(self, request.group).end_part(request, state, result, unwritten)
