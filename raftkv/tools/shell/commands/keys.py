"""The commands GET, RANGE and WATCH, and the scans of keys that LOCKS, RETRY and EXPORT need."""

__lazy_modules__ = [
    "raftkv.client.keys.entries",
    "raftkv.client.keys.scan",
    "raftkv.client.watches.feed",
    "raftkv.wire.etcd.kv_pb2",
]

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from raftkv.client.client import Client
from raftkv.client.internal import run_on_store
from raftkv.client.keys.entries import Entries, range_request
from raftkv.client.keys.scan import EntryScan, KeyScan
from raftkv.client.watches.feed import Event
from raftkv.wire.etcd.kv_pb2 import KeyValue

_SCANNED_KEYS: Final = 5000


def get(client: Client, key: bytes, revision: int | None = None) -> bytes | None:
    if revision is None:
        return client.get(key)
    found = client.range(key, key + b"\0", revision=revision)
    return found[0].value if found else None


def read_range(
    client: Client, start: bytes = b"", end: bytes | None = None, prefix: bool = False, **options: Any
) -> Entries:
    return client.range(end=end, prefix=start, **options) if prefix else client.range(start, end, **options)


def watch(
    client: Client, key: bytes, end: bytes | None = None, prefix: bool = False, limit: int | None = None, **options: Any
) -> Iterator[Event]:
    changes = client.watch(end=end, prefix=key, **options) if prefix else client.watch(key, end, **options)
    return islice(changes, limit)


def read_pages(client: Client, prefix: bytes) -> Iterator[Entries]:
    """Yield the entries with the prefix in pages, all at the revision of the first page."""
    scan = EntryScan(range_request(prefix=prefix))
    while entries := run_on_store(client, scan.next_entries):
        yield entries


def scan_keys(client: Client, prefix: bytes) -> Iterator[KeyValue]:
    """Yield the keys with the prefix, without their values. Keys that are created meanwhile are left out."""
    scan = KeyScan(prefix, _SCANNED_KEYS)
    while keys := run_on_store(client, scan.next_page):
        yield from keys
