"""Computes the hash by which members compare their states (replica/comparison.py).

It covers keys, values and their revisions, leases, alarms, quotas, users and roles. It leaves out the history and the
sessions: they follow from the same writes, and a member must not be stopped for a difference that no read shows.

The order of the keys differs between processes, and sorting them would take too long. So the checksums of the records
are added up. They are squared first: a CRC is linear, so two keys that swap their records could keep the plain sum.
"""

from collections.abc import Callable, Generator, Iterator
from hashlib import blake2b
from itertools import islice
from operator import mul
from typing import Final

from raftkv.common.protocol.checksum import crc32c
from raftkv.core.state.auth.auth_format import encode_auth
from raftkv.core.state.machine import FrozenState

HASH_VERSION: Final = 1
"""Must be increased whenever the same state gets another hash. Members compare only hashes of the same version."""

_STEP_RECORDS: Final = 1000
_STEP_BYTES: Final = 1 << 20
"""The limits of a step, which takes less than a millisecond. A single record may be larger."""


def _ignore(count: int) -> None: ...


def hash_state(state: FrozenState, progress: Callable[[int], None] = _ignore) -> Generator[None, None, bytes]:
    """Return the hash. Works in short steps, with a `yield` between them. `progress` gets the number of keys that are
    done so far."""
    of_records = yield from _sum_of(iter(state.records), state.records.values(), progress)
    ids = (b"%d:" % id for id in state.leases)
    ttls = (b"%d" % lease.ttl for lease in state.leases.values())
    of_leases = yield from _sum_of(ids, ttls, _ignore)
    summary = f"{state.revision} {of_records} {of_leases} {sorted(state.alarms)} ".encode()
    if state.quotas:
        summary += repr([*map(tuple, state.quotas)]).encode()
    return blake2b(summary + encode_auth(state.auth), digest_size=8).digest()


def _sum_of(
    keys: Iterator[bytes], records: Iterator[bytes], progress: Callable[[int], None]
) -> Generator[None, None, int]:
    total = done = 0
    while some := list(islice(keys, _STEP_RECORDS)):
        total += yield from _sum_of_some(some, list(islice(records, _STEP_RECORDS)))
        done += len(some)
        progress(done)
    return total


def _sum_of_some(keys: list[bytes], records: list[bytes]) -> Generator[None, None, int]:
    half = len(keys) // 2
    if half and sum(map(len, keys)) + sum(map(len, records)) > _STEP_BYTES:
        first = yield from _sum_of_some(keys[:half], records[:half])
        return first + (yield from _sum_of_some(keys[half:], records[half:]))
    yield
    checksums = list(map(crc32c, records, map(crc32c, keys)))
    return sum(map(mul, checksums, checksums))
