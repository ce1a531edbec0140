"""Reads the keys of a range page by page, for calls that work through many keys.

A scan leaves out the keys that are created after its first page. Otherwise a call would never end while another client
adds keys as fast as the call handles them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.protocol.key_ranges import prefix_range
from raftkv.wire.etcd.kv_pb2 import KeyValue
from raftkv.wire.etcd.rpc_pb2 import RangeRequest

if TYPE_CHECKING:
    from raftkv.client.store import RemoteStore


class KeyScan:
    """The keys with a prefix, without their values. Each page is read at the latest revision."""

    def __init__(self, prefix: bytes, page_keys: int) -> None:
        start, end = prefix_range(prefix)
        self._request = RangeRequest(key=start, range_end=end, keys_only=True, limit=page_keys)
        self._first_revision = 0
        self._has_more = True

    async def next_page(self, store: RemoteStore) -> list[KeyValue]:
        """Return the next keys, or an empty list at the end."""
        request = self._request
        while self._has_more:
            page = await store.range(request)
            self._first_revision = self._first_revision or page.header.revision
            self._has_more = page.more
            if page.more:
                request.key = page.kvs[-1].key + b"\0"
            keys = [each for each in page.kvs if each.create_revision <= self._first_revision]
            # Set `max_create_revision` only after a page that had nothing but new keys. With this filter, the leader
            # examines the whole rest of the range.
            request.max_create_revision = 0 if keys else self._first_revision
            if keys:
                return keys
        return []
