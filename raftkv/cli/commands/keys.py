"""The commands GET, RANGE and WATCH."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from raftkv.client.client import Client
from raftkv.client.keys.entries import Entries
from raftkv.client.watches.feed import Event


def get(client: Client, key: bytes, revision: int | None = None) -> bytes | None:
    if revision is None:
        return client.get(key)
    found = client.range(key, key + b"\0", revision=revision)
    return found[0].value if found else None


def read_range(
    client: Client,
    start: bytes = b"",
    end: bytes | None = None,
    prefix: bool = False,
    limit: int | None = None,
    revision: int | None = None,
    descending: bool = False,
) -> Entries:
    if prefix:
        return client.range(end=end, prefix=start, limit=limit, revision=revision, descending=descending)
    return client.range(start, end, limit=limit, revision=revision, descending=descending)


def watch(
    client: Client,
    key: bytes,
    end: bytes | None = None,
    prefix: bool = False,
    revision: int | None = None,
    previous: bool = False,
    limit: int | None = None,
) -> Iterator[Event]:
    if prefix:
        changes = client.watch(end=end, prefix=key, revision=revision, previous=previous)
    else:
        changes = client.watch(key, end, revision=revision, previous=previous)
    return islice(changes, limit)
