"""Reads text in UTF-8, UTF-16 or UTF-32, with any line ends. UTF-32 needs a byte-order mark, and
so does UTF-16 whose first character is not ASCII.

A byte that is not UTF-8 becomes a surrogate (PEP 383). The caller decides whether to accept it.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable, Iterator
from io import BytesIO
from itertools import chain
from typing import BinaryIO, Final

_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark is a prefix of this one
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF32_BE, "utf-32"),
)


class NotText(ValueError):
    """The file is not valid text. The message completes a sentence that begins with the file's name."""


def read_lines(source: BinaryIO, can_begin: Callable[[str], bool] = lambda text: True) -> Iterator[str]:
    """The lines, without their ends, each as soon as it has arrived. Raises NotText for damaged UTF-16 or UTF-32.

    Old Macs ended lines with a carriage return alone, but a line may also contain a carriage return. So text is split
    at carriage returns only if it has no line feed, and if `can_begin` accepts each piece as the beginning of a line.
    """
    first = source.readline()
    encoding = _encoding_of(first)
    decoder = codecs.getincrementaldecoder(encoding)("surrogateescape" if encoding == "utf-8" else "strict")
    begun = ""
    has_line_feed = False
    try:
        for data in chain([first], source, [b""]):
            *lines, begun = (begun + decoder.decode(data, final=not data)).split("\n")
            for line in lines:
                has_line_feed = True
                yield _cleaned(line)
    except UnicodeDecodeError:
        raise NotText(f"is damaged, or not text: it begins like text in {encoding.upper()}") from None
    begun = _cleaned(begun)
    pieces = begun.split("\r")
    if has_line_feed or not all(map(can_begin, pieces)):
        pieces = [begun]
    if begun:
        yield from pieces


def first_line(source: BinaryIO, max_bytes: int) -> str:
    """The first line, without its end, as far as it is within about `max_bytes`. Raises NotText like `read_lines`."""
    data = source.readline(max_bytes)
    if _encoding_of(data) != "utf-8":  # the byte at which `readline` has stopped is only a part of a character
        data += source.read(4 * max_bytes - len(data))
    return next(read_lines(BytesIO(data), lambda text: False), "").rstrip("\r")


def _encoding_of(start: bytes) -> str:
    """The encoding that the byte-order mark shows. Without a mark, it is UTF-16 if exactly one of the first two bytes
    is zero, and otherwise UTF-8."""
    marked = next((encoding for mark, encoding in _MARKS if start.startswith(mark)), None)
    if marked is None and re.match(rb"[^\0]\0|\0[^\0]", start):
        return "utf-16-le" if start[0] else "utf-16-be"
    return marked or "utf-8"


def _cleaned(line: str) -> str:
    """Remove the carriage return of a Windows line end, and a byte-order mark, which may start any line if several
    files were joined."""
    return line.removesuffix("\r").removeprefix("\ufeff")


def has_foreign_bytes(line: str) -> bool:
    """Whether the line has bytes that are not UTF-8: it may be text in a legacy encoding."""
    return re.search("[\udc80-\udcff]", line) is not None
