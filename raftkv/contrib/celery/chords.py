"""Counts the parts of a chord, keeps their results, and sends its body after the last one.

A part runs again if its worker dies before the acknowledgement, and must not count twice. So each part has a key
`part/<id>` with its result, and only the first write of this key also writes `count`, whose version is the count. The
value of `count` is the id of that part, so that only the last one sends the body. `add_to_chord` raises `added`.

These keys expire when no part has ended for a while. No part can end in an outage, so they have leases.
"""

import math
import time
from contextlib import suppress
from functools import partial
from typing import Any

from celery import states
from celery.canvas import maybe_signature
from celery.exceptions import ChordError
from celery.result import GroupResult, allow_join_result

from raftkv import Absent, Client, Delete, Entry, Get, NotApplied, Outcome, Put, Unchanged
from raftkv.contrib.celery import pieces
from raftkv.contrib.celery.calls import Purpose, Refused, StoreFull, call, write
from raftkv.contrib.common import LOG, storable


class Chord:
    def __init__(self, backend: Any, group_id: str) -> None:
        """`backend` is the result backend, a `results.Backend`."""
        self._backend = backend
        self._id = group_id
        self._client: Client = backend.client
        self._name: bytes = backend.get_key_for_chord(group_id) + b"/"
        """The prefix of the chord's keys, as the backend's methods take it: without the backend's own prefix."""
        self._prefix = backend.prefix + self._name
        # Older releases of Celery lack `_chord_result_expires`.
        self._ttl = storable(getattr(backend, "_chord_result_expires", backend.expires)) or None
        self._keys_with_ttl: list[bytes] = []
        """The keys that `_count` has written with a time to live, and not with a shared lease."""

    def save_header(self, header: Any) -> None:
        value = self._backend.encode({"result": header.as_tuple()})
        self._backend.put(self._backend.get_key_for_group(self._id), value, self._ttl)
        self._keep_through_outages(self._backend.get_key_for_group(self._id))

    def set_size(self, size: int) -> None:
        self._backend.put(self._name + b"size", str(size), self._ttl)
        self._keep_through_outages(self._name + b"size")

    def add(self, task_id: str) -> None:
        marker = self._prefix + f"added/{task_id}".encode()
        added = self._prefix + b"added"

        def count(reserve: int) -> None:
            while not self._client.exists(marker):
                old = self._client.entry(added)
                puts = [
                    Put(marker, "", ttl=self._ttl),
                    Put(added, str(int(old.value if old else 0) + 1), ttl=self._ttl),
                ]
                when: list[Any] = [Absent(marker), Unchanged(old) if old else Absent(added)]
                self._client.transaction(when, puts, reserve=reserve)

        write(Purpose.WORK, count)
        self._keep_through_outages(*(key.removeprefix(self._backend.prefix) for key in (marker, added)))

    def end_part(self, request: Any, state: str, result: Any, values: dict[bytes, str | bytes]) -> None:
        """Count a part that has ended, and finish the chord if it was the last. `values` are further keys to write in
        the same transaction."""
        backend = self._backend
        ttl = self._ttl
        id = str(request.id).encode()
        if not values and ttl != (backend.expires or None):
            backend.expire(backend.get_key_for_task(request.id), ttl)
        count = partial(self._count, id, values)
        value = backend.encode([request.group_index, str(request.id), state, backend.encode_result(result, state)])
        try:
            counts, sizes, added = backend.write(Purpose.WORK, self._name + b"part/" + id, value, ttl, count)
        except ValueError:  # with a high MAX_VALUE_BYTES, the task's own key may hold what is too large here
            counts, sizes, added = backend.write(Purpose.WORK, self._name + b"part/" + id, b"", ttl, count)
        self._keep_through_outages(*self._keys_with_ttl)
        size = sum(int(each.value) for each in sizes + added) if sizes else None
        if counts and (counts[0].version, counts[0].value) == (size, id):
            self._finish(maybe_signature(request.chord, app=backend.app), counts[0].version)
        elif ttl and sizes and (left := call(self._client.ttl, self._prefix + b"size")) is not None and left < ttl / 2:
            self._prolong()

    def _count(self, id: bytes, values: dict[bytes, str | bytes], value: bytes, reserve: int) -> list[list[Entry]]:
        """Store a part's result and count it. Returns the entries of the keys `count`, `size` and `added`.

        A transaction with a time to live needs a lease. To avoid a grant for each part, the parts that end within one
        second share the lease of the first of them.
        """
        backend = self._backend
        part = self._prefix + b"part/" + id
        now = time.monotonic()

        def transact(**expiry: Any) -> Outcome:
            always: list[Put | Get] = [Put(*item, **expiry) for item in values.items()]
            always += [Get(self._prefix + key) for key in (b"count", b"size", b"added")]
            first = [Put(part, value, **expiry), Put(self._prefix + b"count", id, **expiry)]
            return self._client.transaction(Absent(part), [*first, *always], always, reserve=reserve)

        group_id, lease, until = backend.chord_lease
        if lease and group_id == self._id and now < until and not pieces.name_of(value):
            with suppress(NotApplied):  # the lease has ended with its last key
                return transact(lease=lease).reads
        if outcome := transact(ttl=self._ttl and storable(self._ttl + 1)):
            backend.chord_lease = self._id, outcome.reads[0][0].lease, now + 1
            self._keys_with_ttl = [self._name + b"part/" + id, self._name + b"count"]
        return outcome.reads

    def _keep_through_outages(self, *keys: bytes) -> None:
        if self._ttl:
            self._backend.keep_through_outages(keys)

    def _keys(self, below: bytes) -> list[bytes]:
        return [key.removeprefix(self._backend.prefix) for key in call(self._client.keys, self._prefix + below)]

    def _finish(self, body: Any, size: int) -> None:
        backend = self._backend
        parts = [value for value in backend.mget(self._keys(b"part/")) if value is not None]
        if not call(self._client.exists, self._prefix + b"size"):  # another run of the last part has finished the chord
            return
        try:
            if len(parts) < size:
                raise ChordError("results of the header have expired: raise result_expires")
            body.delay(self._results(parts))
        except StoreFull, Refused:  # the caller repeats the end of this part
            raise
        except Exception as error:
            LOG.error("Chord %r raised: %r", self._id, error)
            failure = error if isinstance(error, ChordError) else ChordError(f"Callback error: {error!r}")
            backend.chord_error_from_stack(body, failure)
        call(self._client.transaction, then=[Delete(prefix=self._prefix), Delete(prefix=backend.pieces + self._name)])

    def _results(self, values: list[bytes]) -> Any:
        backend = self._backend
        parts = sorted(map(backend.decode, filter(None, values)), key=lambda p: math.inf if p[0] is None else p[0])
        for _, id, state, result in parts:
            if state in states.PROPAGATE_STATES:
                cause = backend.exception_to_python(result)
                raise ChordError(f"Dependency {id} raised {cause!r}") from cause
        header = backend.restore_group(self._id, cache=False)
        # Collect the results through the chord's header if it has nested groups, since only the header knows the
        # nesting, or if a result is missing, since a worker of 1.1.0 leaves the key of its part empty.
        if len(parts) < len(values) or (header and any(isinstance(each, GroupResult) for each in header.results)):
            try:
                with allow_join_result():
                    return header.join_native(timeout=backend.app.conf.result_chord_join_timeout)
            except Exception as error:
                raise ChordError(f"Join error: {error!r}") from error
        return [result for *_, result in parts]

    def _prolong(self) -> None:
        """Renew the time to live of the chord's keys. As with Redis, a chord whose parts keep ending does not expire.

        The key `size` is renewed last, since `end_part` decides by its time to live whether to call this again.
        """
        backend = self._backend
        parts = self._keys(b"part/")
        results = [backend.get_key_for_task(key.removeprefix(self._name + b"part/")) for key in parts]
        own = [*parts, *self._keys(b"added"), backend.get_key_for_group(self._id), self._name + b"size"]
        for key in (*results, *own):
            backend.expire(key, self._ttl)
        self._keep_through_outages(*own)
