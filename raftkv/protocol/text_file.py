"""Reads text in UTF-8, UTF-16 or UTF-32, with any line ends.

A byte that is not UTF-8 becomes a surrogate (PEP 383). The caller decides whether to accept it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from io import BufferedReader, BytesIO, RawIOBase, TextIOWrapper
from typing import BinaryIO, Final, cast

_BYTE_ORDER_MARK: Final = "\ufeff"


class NotText(ValueError):
    """The file is not valid text. The message completes a sentence that begins with the file's name."""


def read_lines(source: BinaryIO, can_begin: Callable[[str], bool] = lambda text: True) -> Iterator[str]:
    """The lines, without their ends, each as soon as it has arrived. Raises NotText for damaged UTF-16 or UTF-32.

    Old Macs ended lines with a carriage return alone, but a line may also contain a carriage return. So text is split
    at carriage returns only if it has no line feed, and if `can_begin` accepts each piece as the beginning of a line.
    """
    with _as_text(source) as text:
        for number, line in enumerate(text):
            pieces = _cleaned(line).split("\r")
            is_split = number == 0 and not line.endswith("\n") and all(map(can_begin, pieces))
            yield from pieces if is_split else [_cleaned(line)]


def first_line(source: BinaryIO, max_length: int) -> str:
    """The first line, without its end, and cut after `max_length` characters. Raises NotText like `read_lines`."""
    with _as_text(source) as text:
        return _cleaned(text.readline(max_length)).rstrip("\r")


def decoded(content: bytes) -> str:
    """The whole text, with a line feed after each line. Raises NotText like `read_lines`."""
    return "".join(f"{line}\n" for line in read_lines(BytesIO(content)))


def has_foreign_bytes(line: str) -> bool:
    """Whether the line has bytes that are not UTF-8: it may be text in a legacy encoding."""
    return re.search("[\udc80-\udcff]", line) is not None


@contextmanager
def _as_text(source: BinaryIO) -> Iterator[TextIOWrapper]:
    """Decode the source, and leave it open."""
    # A second buffer around a pipe would wait until it is full.
    buffer = source if isinstance(source, BufferedReader) else BufferedReader(cast(RawIOBase, source))
    encoding = json.detect_encoding(buffer.peek(4)[:4])
    text = TextIOWrapper(buffer, encoding, "surrogateescape" if encoding.startswith("utf-8") else "strict", "\n")
    try:
        yield text
    except UnicodeDecodeError:
        raise NotText(f"is damaged, or not text: it begins like text in {encoding.upper()}") from None
    finally:
        if not source.closed:  # the caller may have closed it before it dropped a generator
            text.detach()
            if buffer is not source:
                buffer.detach()


def _cleaned(line: str) -> str:
    """Remove the line's end, and a byte-order mark, which may start any line if several files were joined."""
    return line.removesuffix("\n").removesuffix("\r").removeprefix(_BYTE_ORDER_MARK)
