"""Keeps deadlines in etcd's database. etcd sees leases with the time that was left, and ignores the bucket of this
module, from which raftkv restores the deadlines."""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from raftkv.api.etcd.database.bolt_file import Database
from raftkv.protocol.json_fields import MALFORMED, number
from raftkv.state.deadlines.clock import Clock, clock_from_json

BUCKET: Final = b"raftkv_deadlines"
_CLOCK: Final = b"\0clock"
"""Sorts before all ids."""
_NUMBER: Final = struct.Struct(">q")


class Deadlines(NamedTuple):
    ttls: Mapping[int, int]
    """The id of each deadline -> the seconds for which its key was written."""
    time_ms: int
    clock: Clock

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        yield _CLOCK, json.dumps([self.time_ms, self.clock]).encode()
        for id in sorted(self.ttls):
            yield _NUMBER.pack(id), _NUMBER.pack(self.ttls[id])


def read_deadlines(database: Database) -> Deadlines | None:
    """None if there are none. Also if etcd has served the database, and so has noted its version in `cluster`: its
    clients may have renewed the leases. Raises ValueError."""
    if BUCKET not in database.buckets or any(database.items(b"cluster")):
        return None
    try:
        items = dict(database.items(BUCKET))
        time_ms, clock = json.loads(items.pop(_CLOCK))
        ttls = {_NUMBER.unpack(id)[0]: _NUMBER.unpack(ttl)[0] for id, ttl in items.items()}
        return Deadlines(ttls, number(time_ms), clock_from_json(clock))
    except (struct.error, *MALFORMED):
        raise ValueError("its deadlines are damaged") from None
