"""Names the keys with which clients wait for a lock or an election, as etcd's Go package `concurrency` does.

Each client has a *ticket*: a key `<name>/<lease in hex>` with that lease. The oldest ticket holds the lock. Other keys
may begin with `<name>/` too: a program's data, or the tickets of a lock with a longer name.

A *shared* lock, which is a semaphore or a lock for readers and writers, has tickets under two names. Clients wait in
`<name>/queue`, and move to `<name>/holders` in turn. The value of a waiting ticket is a claim, and that of a holder the
kind of its claim. Clients of 1.0.0 wait with just the kind, and have to move by themselves.
"""

import re
from collections.abc import Iterable
from enum import Enum, auto
from typing import Final, NamedTuple

QUEUE, HOLDERS = b"/queue", b"/holders"
READER, WRITER, PERMIT = b"read", b"write", b""
SCHEDULE_MARK: Final = b"/tick"
"""The suffix, after a lock's name, of the marker by which a schedule claims a run."""
SCHEDULE_START: Final = b"/.start" + SCHEDULE_MARK
"""The suffix of the key with the start and the progress of a schedule of `cron`."""
SCHEDULE_RECORD: Final = b"/.schedule"
"""The suffix of a schedule's record (schedule_records.py). It contains `IN_QUEUES`, so the store updates its indexes
for such a key without a further test on each write."""
DONE_MARK: Final = b"/done"
"""The suffix, after a lock's name, of the key by which `run_once` records that its function has returned."""
_CLAIM: Final = re.compile(rb"(read|write|) ([1-9][0-9]{0,18})")
_DUE_TIME: Final = re.compile(rb"[0-9]{8}T[0-9]{6}Z")


class KeyKind(Enum):
    """What a key under `<name>/` is for."""

    TICKET = auto()
    RUN_CLAIM = auto()
    """The marker of `every`, or the claim of a due time of `cron`."""
    SCHEDULE_START = auto()
    SCHEDULE_RECORD = auto()
    OTHER = auto()


def kind_of_key(key: bytes, lease: int = 0) -> tuple[KeyKind, bytes]:
    """Return what a key with this lease is for, and the name of the lock or schedule to which it belongs."""
    name = name_of(key)
    if lease and key == key_of(name, lease):
        return KeyKind.TICKET, name
    if key.endswith(SCHEDULE_RECORD):
        return KeyKind.SCHEDULE_RECORD, name
    if key.endswith(SCHEDULE_START):
        return KeyKind.SCHEDULE_START, name_of(name)
    if key.endswith(SCHEDULE_MARK):
        outer, _, segment = name.rpartition(b"/")
        return KeyKind.RUN_CLAIM, outer if outer and _DUE_TIME.fullmatch(segment) else name
    return KeyKind.OTHER, name


class Claim(NamedTuple):
    kind: bytes
    limit: int
    """The most clients that may hold the lock at the same time. The limit does not apply to readers."""

    def encode(self) -> bytes:
        return b"%s %d" % self

    def has_capacity(self, count: int, values: Iterable[bytes]) -> bool:
        """Whether the client may hold the lock beside `count` others, whose tickets have these values."""
        if self.kind == READER:
            return not any(value.startswith(WRITER) for value in values)
        return count < self.limit


def decode_claim(value: bytes) -> Claim | None:
    found = _CLAIM.fullmatch(value)
    return Claim(found[1], int(found[2])) if found else None


def key_of(name: bytes, lease: int) -> bytes:
    """Return the key of the client with this lease."""
    return b"%s/%x" % (name, lease)


def name_of(key: bytes) -> bytes:
    """Return the name to which a ticket belongs."""
    return key.rpartition(b"/")[0]


def bounds(name: bytes) -> tuple[bytes, bytes]:
    """Return the start and the exclusive end of the range of all keys that begin with `name/`. In ASCII, `0` follows
    `/`."""
    return name + b"/", name + b"0"
