"""Stores a message or a result that is too large for one value. Its pieces are keys, and a pointer takes its place.

The pieces are written before the pointer, under a random name, so a reader never sees parts of two values.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final
from uuid import uuid4

from raftkv import Client, Delete, Error, OutcomeUnknown, Put
from raftkv.client.internal import POINTER, piece_keys
from raftkv.contrib.common import storable
from raftkv.contrib.eviction import check_pieces_fit

_LIMIT_MIB: Final = 16
_FRAMING_BYTES: Final = 256 << 10
"""The bytes that Celery may add around an argument or a result. A message may exceed _LIMIT_MIB by this much."""
_PIECE_BYTES: Final = 512 << 10
MARGIN_S: Final = 60
"""How much later the pieces expire than their pointer."""
keys: Final = piece_keys


def store[T](
    client: Client, prefix: bytes, value: bytes, size: int, ttl: float | None, reserve: int, put: Callable[[bytes], T]
) -> T:
    """Call `put` with the value. If the nodes refuse the value as too large, store it in pieces under `prefix`, and
    call `put` with the pointer to them. `size` is the size that is checked against _LIMIT_MIB. The pieces are deleted
    again if `put` returns False."""
    try:
        return put(value)
    except Error as error:
        if error.code != "INVALID_ARGUMENT":
            raise
    if size > (_LIMIT_MIB << 20) + _FRAMING_BYTES:
        raise ValueError(
            f"a message or result of {size:,} bytes is above raftkv's limit of {_LIMIT_MIB} MiB: "
            "store the data elsewhere, and pass its name"
        )
    starts = range(0, len(value), _PIECE_BYTES)
    pointer = f"\0raftkv pieces {uuid4().hex} {len(starts)}".encode()
    check_pieces_fit(client, keys(prefix, pointer), len(value))
    try:
        for key, start in zip(keys(prefix, pointer), starts, strict=True):
            piece = Put(key, value[start : start + _PIECE_BYTES], ttl=ttl and storable(ttl + MARGIN_S))
            client.transaction(then=piece, reserve=reserve)
        result = put(pointer)
    except Error as error:
        # Delete the pieces, or several half-stored values could block each other in a full store.
        if not isinstance(error, OutcomeUnknown):
            with suppress(Error):
                discard(client, prefix, pointer)
        raise
    if result is False:
        discard(client, prefix, pointer)
    return result


def name_of(value: bytes | None) -> str | None:
    """The random name in a pointer; None for any other value."""
    return match[1].decode() if (match := POINTER.fullmatch(value or b"")) else None


def join(found: Sequence[bytes | None]) -> bytes | None:
    """Join the pieces of a value. Returns None if one is missing."""
    return None if None in found else b"".join(filter(None, found))


def discard(client: Client, prefix: bytes, value: bytes | None) -> None:
    if name := name_of(value):
        client.transaction(then=Delete(prefix=prefix + name.encode()))
