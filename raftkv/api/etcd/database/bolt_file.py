"""Writes a bbolt database, the file format of etcd's snapshots.

It can only write new databases: each page is written once, in order, from the leaves up to the root. The two meta pages
at the start of the file contain the root's id, so they are written last.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import BinaryIO, Final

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
