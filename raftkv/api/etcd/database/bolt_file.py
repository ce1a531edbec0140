"""Writes and reads a bbolt database, the file format of etcd's snapshots.

It can only write new databases: each page is written once, in order, from the leaves up to the root. The two meta pages
at the start of the file contain the root's id, so they are written last.

Only the meta pages have a checksum. So the reader trusts no offset and no page id, and never reads more pages for a
bucket than the file has.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import BinaryIO, Final

from raftkv.storage.interface import SnapshotContent

PAGE_BYTES: Final = 4096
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


def write_database(file: BinaryIO, buckets: Mapping[bytes, Iterable[tuple[bytes, bytes]]]) -> None:
    """Write the buckets (name -> pairs of key and value) to an empty, seekable file. The pairs of a bucket must be
    sorted by key, and have different keys."""
    pages = _Pages(file)
    free_list = pages.write(_FREE_LIST, 0, b"")
    roots = [(name, _BUCKET.pack(pages.write_tree(items, 0), 0)) for name, items in sorted(buckets.items())]
    root = pages.write_tree(roots, _IS_BUCKET)
    for number in range(_META_PAGES):
        transaction = number  # readers use the meta page with the higher transaction id
        fields = (_MAGIC, _VERSION, PAGE_BYTES, 0, root, 0, free_list, pages.count, transaction)
        meta = _META_FIELDS.pack(*fields)
        file.seek(number * PAGE_BYTES)
        file.write(_PAGE.pack(number, _META, 0, 0) + meta + struct.pack("<Q", _fnv_1a(meta)))
    file.seek(0, 2)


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
        stack, unread, last = [_BUCKET.unpack_from(bucket)[0]], self.size, b""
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
            element, end = _PAGE.size, _PAGE.size + len(heads)
            for _, offset, key_bytes, value_bytes in _LEAF_ELEMENT.iter_unpack(heads):
                begin = element + offset
                middle = begin + key_bytes
                key = page[begin:middle]
                if begin < end or middle + value_bytes > len(page) or key <= last:
                    raise _damaged_page(id)
                element, end, last = element + _ELEMENT_BYTES, middle + value_bytes, key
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


class _Pages:
    """The pages after the meta pages."""

    def __init__(self, file: BinaryIO) -> None:
        self.count = _META_PAGES
        self._file = file
        file.write(bytes(_META_PAGES * PAGE_BYTES))

    def write(self, flags: int, elements: int, body: bytes) -> int:
        """Write a page. A large body continues in the next pages. Returns the page's id."""
        id = self.count
        overflow = (_PAGE.size + len(body) - 1) // PAGE_BYTES
        self._file.write(_PAGE.pack(id, flags, elements, overflow) + body)
        self._file.write(bytes(-(_PAGE.size + len(body)) % PAGE_BYTES))
        self.count += 1 + overflow
        return id

    def write_tree(self, items: Iterable[tuple[bytes, bytes]], flags: int) -> int:
        """Write leaves with these elements, and levels of branches above them. Returns the id of the root."""
        children = [(_first_key(some), self.write(_LEAF, len(some), _leaf(some, flags))) for some in _split(items)]
        while len(children) > 1:
            above = _split((key, page.to_bytes(8, "little")) for key, page in children)
            children = [(_first_key(some), self.write(_BRANCH, len(some), _branch(some))) for some in above]
        return children[0][1]


def _first_key(items: list[tuple[bytes, bytes]]) -> bytes:
    return items[0][0] if items else b""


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
            some, size = [], _PAGE.size + _ELEMENT_BYTES + len(key) + len(value)
        some.append((key, value))
    yield some


def _leaf(items: list[tuple[bytes, bytes]], flags: int) -> bytes:
    heads, data = bytearray(), bytearray()
    for number, (key, value) in enumerate(items):
        begin = (len(items) - number) * _ELEMENT_BYTES + len(data)
        heads += _LEAF_ELEMENT.pack(flags, begin, len(key), len(value))
        data += key + value
    return bytes(heads + data)


def _branch(items: list[tuple[bytes, bytes]]) -> bytes:
    heads, data = bytearray(), bytearray()
    for number, (key, page) in enumerate(items):
        begin = (len(items) - number) * _ELEMENT_BYTES + len(data)
        heads += _BRANCH_ELEMENT.pack(begin, len(key), int.from_bytes(page, "little"))
        data += key
    return bytes(heads + data)
