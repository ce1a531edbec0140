"""Ranges of keys as the requests of etcd's API name them: `key` and `range_end`."""

from codecs import getincrementaldecoder
from typing import Final

LARGE_DELETION: Final = 100
"""Nodes and clients log a warning for a deletion of at least this many keys."""
_SHOWN_BYTES: Final = 80
_ENDING_BYTES: Final = 24
_CONTINUATION_BYTES: Final = bytes(range(0x80, 0xC0))


def prefix_range(prefix: bytes) -> tuple[bytes, bytes]:
    """Return the range of all keys with this prefix."""
    head = prefix.rstrip(b"\xff")
    return prefix or b"\0", head[:-1] + bytes([head[-1] + 1]) if head else b"\0"


def prefix_bounds(prefix: bytes) -> tuple[bytes, bytes | None]:
    """Return the same range as the sorted index takes it, which has None for a range without an end."""
    _, end = prefix_range(prefix)
    return prefix, None if end == b"\0" else end


def describe_keys(key: bytes, end: bytes) -> str:
    """Name a key or a range in an error."""
    if not end:
        return f"the key {quoted(key)}"
    if end == b"\0":
        return "all keys" if key in (b"", b"\0") else f"all keys from {quoted(key)} on"
    if key[:-1] == end[:-1] and key and end[-1] == key[-1] + 1:
        return f"all keys that begin with {quoted(key)}"
    return f"all keys from {quoted(key)} up to {quoted(end)}"


def quoted(name: bytes, max_bytes: int = _SHOWN_BYTES) -> str:
    """Quote a key or a name for an error. Clients search errors for phrases, and split them at "; ". So spaces are
    escaped too: no key can be mistaken for a part of the message.
    """
    is_cut = len(name) > max_bytes
    try:
        # Unless its input is final, the decoder leaves out a character that the cut has split.
        text = repr(getincrementaldecoder("utf-8")().decode(name[:max_bytes], final=not is_cut))
    except UnicodeDecodeError:
        text = repr(name[:max_bytes])[1:]
    return text.replace(" ", "\\x20") + ("..." if is_cut else "")


def quoted_with_ending(name: bytes) -> str:
    """Quote a name like `quoted`, but leave out the middle of a long one. Names often differ only at their end."""
    if len(name) <= _SHOWN_BYTES + _ENDING_BYTES:
        return quoted(name, len(name))
    return quoted(name) + quoted(name[-_ENDING_BYTES:].lstrip(_CONTINUATION_BYTES))
