"""Reads text in UTF-8, UTF-16 or UTF-32, with any line ends.

A byte that is not UTF-8 becomes a surrogate (PEP 383). The caller decides whether to accept it.

Files and lines have limits far above real use, since a user may name the wrong file, such as a disk image.
"""

__lazy_modules__ = ["json"]

import errno
import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from io import BufferedIOBase, BytesIO, TextIOWrapper
from itertools import count
from pathlib import Path
from typing import BinaryIO, Final, cast

from raftkv.common.system.units import show_bytes

MAX_FILE_BYTES: Final = 16 << 20
SMALL_FILE_BYTES: Final = 256 << 10
"""The limit for files that people write by hand. Parsing one may take hundreds of times its size in memory."""
MAX_LINE_LENGTH: Final = 64_000_000
"""In characters. A value of 10 MiB fits even if JSON escapes each of its bytes."""
_PIECE_LENGTH: Final = 1 << 20
_BYTE_ORDER_MARK: Final = "\ufeff"


class NotText(ValueError):
    """The file is not valid text. The message completes a sentence that begins with the file's name."""


def read_limited(path: Path, max_bytes: int = MAX_FILE_BYTES) -> bytes:
    """Return the contents of a file. Raises OSError, also if it is too large."""
    with path.open("rb") as file:
        content = file.read(max_bytes + 1)
    if len(content) > max_bytes:
        raise OSError(
            errno.EFBIG, f"it is larger than {show_bytes(max_bytes)}, so it must be the wrong file", str(path)
        )
    return content


def read_lines(source: BinaryIO, can_begin: Callable[[str], bool] = lambda text: True) -> Iterator[str]:
    """The lines, without their ends, each as soon as it has arrived. Raises NotText for a line that is too long, and
    for damaged UTF-16 or UTF-32.

    Old Macs ended lines with a carriage return alone, but a line may also contain a carriage return. So text is split
    at carriage returns only if it has no line feed, and if `can_begin` accepts each piece as the beginning of a line.
    """
    with _as_text(source) as text:
        for number in count(1):
            if not (line := _next_line(text, number)):
                return
            may_split = number == 1 and not line.endswith("\n")
            line = _cleaned(line)
            pieces = line.split("\r") if may_split else []
            yield from pieces if pieces and all(map(can_begin, pieces)) else [line]


def _next_line(text: TextIOWrapper, number: int) -> str:
    """Read a line in pieces, so that one that is too long takes its memory only once."""
    pieces = [text.readline(_PIECE_LENGTH)]
    length = len(pieces[0])
    while len(pieces[-1]) == _PIECE_LENGTH and not pieces[-1].endswith("\n"):
        pieces.append(text.readline(_PIECE_LENGTH))
        length += len(pieces[-1])
        if length > MAX_LINE_LENGTH:
            raise NotText(f"has more than {MAX_LINE_LENGTH:,} characters in line {number}: is it the right file?")
    return "".join(pieces)


def first_line(source: BinaryIO, max_length: int) -> str:
    """The first line, without its end, and cut after `max_length` characters. Raises NotText like `read_lines`."""
    with _as_text(source) as text:
        return _cleaned(text.readline(max_length)).rstrip("\r")


def decoded(content: bytes) -> str:
    """The whole text, with a line feed after each line. Raises NotText like `read_lines`."""
    return "".join(f"{line}\n" for line in read_lines(BytesIO(content)))


def has_foreign_bytes(line: str) -> bool:
    """Whether the line has bytes that are not UTF-8: it may be text in a legacy encoding."""
    return not line.isascii() and re.search("[\udc80-\udcff]", line) is not None


class _LineByLine(BufferedIOBase):
    """Keeps `TextIOWrapper` from closing the source, and from reading past a line: a command on standard input, such as
    IMPORT, may read the rest itself."""

    def __init__(self, start: bytes, source: BinaryIO) -> None:
        self._start: bytes | None = start
        self._source = source

    def readable(self) -> bool:
        return True

    def read1(self, size: int = -1, /) -> bytes:
        start, self._start = self._start, None
        return self._source.readline(size) if start is None else start


@contextmanager
def _as_text(source: BinaryIO) -> Iterator[TextIOWrapper]:
    """Decode the source, and leave it open."""
    start = cast(BufferedIOBase, source).read1(4)  # `read` would wait on a pipe whose first line is shorter
    encoding = json.detect_encoding(start)
    errors = "surrogateescape" if encoding.startswith("utf-8") else "strict"
    try:
        yield TextIOWrapper(cast(BinaryIO, _LineByLine(start, source)), encoding, errors, "\n")
    except UnicodeDecodeError:
        raise NotText(f"is damaged, or not text: it begins like text in {encoding.upper()}") from None


def _cleaned(line: str) -> str:
    """Remove the line's end, and a byte-order mark, which may start any line if several files were joined."""
    return line.removesuffix("\n").removesuffix("\r").removeprefix(_BYTE_ORDER_MARK)
