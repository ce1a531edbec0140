"""Reads the keys of a range page by page, for calls that work through many keys, or whose response would be too large.

A `KeyScan` leaves out the keys that are created after its first page. Otherwise a call would never end while another
client adds keys as fast as the call handles them.
"""

import sys
from collections.abc import Awaitable, Callable
from functools import cache, partial
from typing import Final

from raftkv.client.errors import Compacted, NotApplied
from raftkv.client.failures import FailureKind, kind_of
from raftkv.client.keys.entries import Entries, entries_of
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd.kv_pb2 import KeyValue
from raftkv.wire.etcd.rpc_pb2 import RangeRequest, RangeResponse

_PAGE_BYTES: Final = 2 << 20
"""The target size of a page. Several clients can read such pages at once from the smallest node."""
_FEW_KEYS: Final = 16
"""The most keys in the first page, and in the page after a timeout."""
_SCANNED_KEYS: Final = 1000
"""The most keys in a page of an `EntryScan`. The leader reads so many without copying its index."""
_GROWTH: Final = 4
"""The largest factor by which the number of keys grows from one page to the next. After a refusal, it shrinks by this
factor.
"""
_REPLACED: Final = "the cluster was replaced while its keys were read; try again"

type Read = Callable[[RangeRequest], Awaitable[RangeResponse]]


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


def exceeds_memory(error: NotApplied) -> bool:
    """Whether a read was refused because its response would not fit into the member's memory."""
    return error.code == "RESOURCE_EXHAUSTED" and kind_of(str(error)) is FailureKind.RESPONSE_EXCEEDS_MEMORY


async def read_in_pages(read: Read, request: RangeRequest, retry_timeout_s: float) -> RangeResponse:
    """Read the current keys of a range in ascending order, page by page, and return them as one response. This is for a
    response that would not fit into the member's memory.

    All pages are read at the revision of the first. If that revision is compacted meanwhile, or the cluster is
    replaced, the read begins again, unless it has taken `retry_timeout_s` seconds already. Raises NotApplied.
    """
    deadline = monotonic() + retry_timeout_s
    while True:
        try:
            return await _read_at_one_revision(read, request)
        except NotApplied as error:
            if error.code != "OUT_OF_RANGE" or monotonic() > deadline:
                raise


async def _read_at_one_revision(read: Read, request: RangeRequest) -> RangeResponse:
    pages = Pages(request)
    first = await pages.next_page(read)
    whole = RangeResponse(header=first.header, kvs=first.kvs)
    while pages.has_more:
        whole.kvs.extend((await pages.next_page(read)).kvs)
    return whole


class Pages:
    """Reads the current keys of a range in ascending order, all at the revision of the first page.

    The leader ends a page at `max_bytes`, but a leader of 2.0.0 ignores this field. So the size of each page also
    decides how many keys the next one may have.
    """

    def __init__(self, request: RangeRequest) -> None:
        self._rest = RangeRequest()
        self._rest.CopyFrom(request)
        self._rest.max_bytes = _PAGE_BYTES
        self._left = request.limit or sys.maxsize
        self._count = _FEW_KEYS
        self._cluster_id = 0
        self.has_more = True

    @property
    def revision(self) -> int:
        """The revision of all pages; 0 before the first."""
        return self._rest.revision

    async def next_page(self, read: Read, max_keys: int = sys.maxsize) -> RangeResponse:
        """Read the next page. Raises NotApplied, with the code OUT_OF_RANGE if the revision is compacted or the cluster
        was replaced.
        """
        rest = self._rest
        page = await self._read_what_fits(read, min(self._count, self._left, max_keys))
        if not rest.revision:
            rest.revision = page.header.revision
            self._cluster_id = page.header.cluster_id
        if page.header.cluster_id != self._cluster_id:
            raise NotApplied(_REPLACED, "OUT_OF_RANGE")
        self._left -= len(page.kvs)
        self.has_more = page.more and self._left > 0
        if self.has_more:
            rest.key = page.kvs[-1].key + b"\0"
            self._count = max(min(rest.limit * _GROWTH, len(page.kvs) * _PAGE_BYTES // page.ByteSize()), 1)
        return page

    async def _read_what_fits(self, read: Read, count: int) -> RangeResponse:
        while True:
            self._rest.limit = count
            try:
                return await read(self._rest)
            except NotApplied as error:
                if count > 1 and exceeds_memory(error):
                    count = max(count // _GROWTH, 1)
                elif count > _FEW_KEYS and error.code == "DEADLINE_EXCEEDED":  # the link may be too slow for the page
                    count = _FEW_KEYS
                else:
                    raise


class EntryScan:
    """The entries of a range at one revision, in pages that need little memory, for `Client.scan` and EXPORT.

    It reads one page ahead, and decodes a page while the leader prepares the next. No call is pending between two
    pages, since the program may pause or end the iteration there.
    """

    def __init__(self, request: RangeRequest) -> None:
        self._pages = Pages(request)
        self._ahead: RangeResponse | None = None

    async def next_entries(self, store: RemoteStore) -> Entries:
        """Return the next entries, or an empty list at the end."""
        page = await self._next_page(store.range) if self._ahead is None else self._ahead
        decode = cache(partial(entries_of, page))
        self._ahead = await self._next_page(partial(store.range_during, decode))
        return decode()

    async def _next_page(self, read: Read) -> RangeResponse:
        if not self._pages.has_more:
            return RangeResponse()
        try:
            return await self._pages.next_page(read, _SCANNED_KEYS)
        except NotApplied as error:
            if error.code != "OUT_OF_RANGE":
                raise
            revision = self._pages.revision
            text = f"the cluster no longer has revision {revision}, at which the scan began: begin another scan"
            raise Compacted(revision + 1, text) from None
