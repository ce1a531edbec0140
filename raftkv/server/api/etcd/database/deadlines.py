"""Keeps deadlines in etcd's database. To etcd, each deadline looks like a lease whose TTL is the time that was left.
raftkv restores the deadlines from additional buckets, which etcd ignores."""

import json
import struct
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from raftkv.common.protocol.json_fields import MALFORMED, number
from raftkv.core.state.deadlines.clock import FIELDS_OF_VERSION_9, Clock, clock_from_json
from raftkv.server.api.etcd.database.bolt_file import Buckets, Database

BUCKET: Final = b"raftkv_deadlines"
_WALL_CLOCKS: Final = b"raftkv_wall_clocks"
"""The bucket for the fields that the clock has from version 10 on. Release 1.2.0 would take them for damage if they
were in `BUCKET`."""
_CLOCK: Final = b"\0clock"
"""The key of the clock in both buckets. It sorts before all ids."""
_NUMBER: Final = struct.Struct(">q")


class Deadlines(NamedTuple):
    ttls: Mapping[int, int]
    """The id of each deadline -> the seconds for which its key was written."""
    time_ms: int
    clock: Clock

    def buckets(self) -> Buckets:
        if not self.ttls:
            return {}
        later_fields = [(_CLOCK, json.dumps(self.clock[FIELDS_OF_VERSION_9:]).encode())]
        return {BUCKET: self._items(), _WALL_CLOCKS: later_fields}

    def _items(self) -> Iterator[tuple[bytes, bytes]]:
        yield _CLOCK, json.dumps([self.time_ms, self.clock[:FIELDS_OF_VERSION_9]]).encode()
        for id in sorted(self.ttls):
            yield _NUMBER.pack(id), _NUMBER.pack(self.ttls[id])


def read_deadlines(database: Database) -> Deadlines | None:
    """Return the deadlines; None if there are none. Also None if etcd has served the database, since its clients may
    have renewed the leases; etcd then has noted its version in the bucket `cluster`. Raises ValueError."""
    if BUCKET not in database.buckets or any(database.items(b"cluster")):
        return None
    try:
        items = dict(database.items(BUCKET))
        time_ms, clock = json.loads(items.pop(_CLOCK))
        if _WALL_CLOCKS in database.buckets:
            clock += json.loads(dict(database.items(_WALL_CLOCKS))[_CLOCK])
        ttls = {_NUMBER.unpack(id)[0]: _NUMBER.unpack(ttl)[0] for id, ttl in items.items()}
        return Deadlines(ttls, number(time_ms), clock_from_json(clock))
    except (struct.error, *MALFORMED):
        raise ValueError("its deadlines are damaged") from None
