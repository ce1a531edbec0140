"""Writes and reads a bbolt database, the file format of etcd's snapshots.

It can only write new databases: the pages follow each other from the leaves up to the root. The two meta pages at the
start of the file contain the root's id. So the pages are encoded twice, first only to count them: a temporary file
could be in memory, as in many containers.

Only the meta pages have a checksum. So the reader trusts no offset and no page id, and never reads more pages for a
bucket than the file has.
"""

import struct
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from itertools import chain
from typing import Final

from raftkv.core.storage.interface import SnapshotContent

PAGE_BYTES: Final = 4096
MAX_KEY_BYTES: Final = 32768
"""bbolt refuses to write a longer key, so etcd could not defragment the database."""
_PAGE: Final = struct.Struct("<QHHI")
"""id, flags, number of elements, number of further pages that the body occupies"""
_BRANCH, _LEAF, _META, _FREE_LIST = 0x01, 0x02, 0x04, 0x10
_BRANCH_ELEMENT: Final = struct.Struct("<IIQ")
"""offset of the key (from the element), its length, page"""
_LEAF_ELEMENT: Final = struct.Struct("<IIII")
"""flags, offset of the key (from the element), its length, the value's length"""
_ELEMENT_BYTES: Final = 16
_IS_BUCKET: Final = 0x01
_BUCKET: Final = struct.Struct("<QQ")
"""root page, sequence"""
_META_FIELDS: Final = struct.Struct("<IIIIQQQQQ")
"""magic, version, page size, flags, root page, sequence, page of the free list, number of pages, transaction id"""
_META_BYTES: Final = _PAGE.size + _META_FIELDS.size + 8
_MAGIC: Final = 0xED0CDAED
_VERSION: Final = 2
_META_PAGES: Final = 2


Buckets = Mapping[bytes, Iterable[tuple[bytes, bytes]]]
"""Name -> pairs of key and value. The pairs of a bucket must be sorted by key, and have different keys of 1
to MAX_KEY_BYTES bytes."""


def encode_database(buckets: Callable[[], Buckets]) -> tuple[int, Iterator[bytes]]:
    """Return the size of the file, and its pages. `buckets` is called twice, and must return the same."""
    counted = _DataPages()
    for _ in counted.encode(buckets()):
        pass
    free_list = _META_PAGES
    root = counted.count - 1
    metas = []
    for number in range(_META_PAGES):
        transaction = number  # readers use the meta page with the higher transaction id
        meta = _META_FIELDS.pack(_MAGIC, _VERSION, PAGE_BYTES, 0, root, 0, free_list, counted.count, transaction)
        page = _PAGE.pack(number, _META, 0, 0) + meta + struct.pack("<Q", _fnv_1a(meta))
        metas.append(page.ljust(PAGE_BYTES, b"\0"))
    return counted.count * PAGE_BYTES, chain(metas, _DataPages().encode(buckets()))


def is_database(start: bytes) -> bool:
    """Whether a file that starts with these bytes is a bbolt database."""
    return start[_PAGE.size :].startswith(struct.pack("<I", _MAGIC))


class Database:
    """An existing database. All methods raise ValueError, with a text for the user, if it is damaged."""

    def __init__(self, file: SnapshotContent) -> None:
        self._file = file
        first = self._read_meta(0)
        self.page_bytes = first[2]
        if self.page_bytes < 512 or self.page_bytes.bit_count() != 1:
            raise ValueError(f"its pages would have {self.page_bytes} bytes")
        *_, root, _, _, self._pages, _ = max(first, self._read_meta(self.page_bytes), key=lambda meta: meta[-1])
        self.size = self._pages * self.page_bytes
        """The bytes up to the end of the last page in use. The file may be longer."""
        if file.size < self.size:
            raise ValueError(f"it is cut off after {file.size} of {self.size} bytes")
        self.read_bytes = 0
        self.buckets = dict(self._walk(_BUCKET.pack(root, 0)))

    def items(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values of a bucket, sorted by key; none if there is no such bucket."""
        return self._walk(self.buckets[bucket]) if bucket in self.buckets else iter(())

    def _read_meta(self, offset: int) -> tuple[int, ...]:
        page = self._file.read(offset, _META_BYTES)
        if len(page) < _META_BYTES:
            raise ValueError(f"it is cut off after {self._file.size} bytes")
        fields = _META_FIELDS.unpack_from(page, _PAGE.size)
        if fields[:2] != (_MAGIC, _VERSION) or page[-8:] != struct.pack("<Q", _fnv_1a(page[_PAGE.size : -8])):
            raise ValueError(f"the meta page at byte {offset} is damaged")
        return fields

    def _walk(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        if len(bucket) < _BUCKET.size:
            raise ValueError("the list of buckets is damaged")
        stack = [_BUCKET.unpack_from(bucket)[0]]
        unread = self.size
        last = b""
        while stack:
            id = stack.pop()
            page = self._read_page(id) if id else bucket[_BUCKET.size :]  # a small bucket contains its only page
            unread -= len(page)
            if len(page) < _PAGE.size or unread < 0:
                raise _damaged_page(id)
            _, flags, count, _ = _PAGE.unpack_from(page)
            heads = page[_PAGE.size : _PAGE.size + count * _ELEMENT_BYTES]
            if len(heads) != count * _ELEMENT_BYTES or flags not in (_BRANCH, _LEAF):
                raise _damaged_page(id)
            if flags == _BRANCH:
                children = [child for _, _, child in _BRANCH_ELEMENT.iter_unpack(heads)]
                if not children or 0 in children:
                    raise _damaged_page(id)
                stack += reversed(children)
                continue
            element = _PAGE.size
            end = _PAGE.size + len(heads)
            for _, offset, key_bytes, value_bytes in _LEAF_ELEMENT.iter_unpack(heads):
                begin = element + offset
                middle = begin + key_bytes
                key = page[begin:middle]
                if begin < end or middle + value_bytes > len(page) or key <= last:
                    raise _damaged_page(id)
                element = element + _ELEMENT_BYTES
                end = middle + value_bytes
                last = key
                yield key, page[middle:end]

    def _read_page(self, id: int) -> bytes:
        page = self._file.read(id * self.page_bytes, self.page_bytes) if id < self._pages else b""
        if len(page) < self.page_bytes:
            raise _damaged_page(id)
        own_id, _, _, overflow = _PAGE.unpack_from(page)
        if own_id != id or id + overflow >= self._pages:
            raise _damaged_page(id)
        if overflow:
            page += self._file.read((id + 1) * self.page_bytes, overflow * self.page_bytes)
        self.read_bytes += len(page)
        return page


def _damaged_page(id: int) -> ValueError:
    return ValueError(f"page {id} is damaged" if id else "a bucket is damaged")


def _fnv_1a(data: bytes) -> int:
    checksum = 0xCBF29CE484222325
    for byte in data:
        checksum = (checksum ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return checksum


class _DataPages:
    """The pages after the meta pages."""

    def __init__(self) -> None:
        self.count = _META_PAGES

    def encode(self, buckets: Buckets) -> Iterator[bytes]:
        """Yield the pages of these buckets. The first page is the free list, and the last one the root."""
        yield self._page(_FREE_LIST, 0, b"")
        roots = []
        for name in sorted(buckets):
            root = yield from self._tree(buckets[name], 0)
            roots.append((name, _BUCKET.pack(root, 0)))
        yield from self._tree(roots, _IS_BUCKET)

    def _page(self, flags: int, elements: int, body: bytes) -> bytes:
        """Encode a page. A large body continues in overflow pages."""
        overflow = (_PAGE.size + len(body) - 1) // PAGE_BYTES
        head = _PAGE.pack(self.count, flags, elements, overflow)
        self.count += 1 + overflow
        return b"".join([head, body, bytes(-(_PAGE.size + len(body)) % PAGE_BYTES)])

    def _tree(self, items: Iterable[tuple[bytes, bytes]], flags: int) -> Generator[bytes, None, int]:
        """Yield leaves with these elements, and levels of branches above them. Returns the id of the root."""
        children = []
        for some in _split(items):
            children.append((some[0][0] if some else b"", self.count))
            yield self._page(_LEAF, len(some), _leaf(some, flags))
        while len(children) > 1:
            groups = [*_split((key, page.to_bytes(8, "little")) for key, page in children)]
            if len(groups[-1]) == 1:  # bbolt panics when it rebalances the only child of a branch
                groups[-2:] = [groups[-2] + groups[-1]]
            children = []
            for some in groups:
                children.append((some[0][0], self.count))
                yield self._page(_BRANCH, len(some), _branch(some))
        return children[0][1]


def _split(items: Iterable[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
    """Group the items so that each group fits into a page. But every group except the last has at least two items, even
    if they are larger than a page, so that each level of branches has fewer pages than the one below. Without items,
    there is one empty group."""
    some: list[tuple[bytes, bytes]] = []
    size = _PAGE.size
    for key, value in items:
        size += _ELEMENT_BYTES + len(key) + len(value)
        if size > PAGE_BYTES and len(some) >= 2:
            yield some
            some = []
            size = _PAGE.size + _ELEMENT_BYTES + len(key) + len(value)
        some.append((key, value))
    yield some


def _leaf(items: list[tuple[bytes, bytes]], flags: int) -> bytes:
    heads: list[bytes] = []
    data: list[bytes] = []
    begin = len(items) * _ELEMENT_BYTES
    for key, value in items:
        heads.append(_LEAF_ELEMENT.pack(flags, begin, len(key), len(value)))
        data += (key, value)
        begin += len(key) + len(value) - _ELEMENT_BYTES
    return b"".join(heads + data)


def _branch(items: list[tuple[bytes, bytes]]) -> bytes:
    heads = bytearray()
    data = bytearray()
    for number, (key, page) in enumerate(items):
        begin = (len(items) - number) * _ELEMENT_BYTES + len(data)
        heads += _BRANCH_ELEMENT.pack(begin, len(key), int.from_bytes(page, "little"))
        data += key
    return bytes(heads + data)
