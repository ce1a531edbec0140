"""Asks a member to relay a stream to the leader. The search (search.py) decides when that is needed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from raftkv.protocol.member_call import OpenedStream
from raftkv.protocol.relay import HEADER


class RelayAddress(str):
    """A member's `host:port` as a route to the leader: a stream that is opened to it asks the member for a relay."""

    __slots__ = ()


def open_route(
    open_stream: Callable[..., OpenedStream],
    address: str,
    *arguments: Any,
    metadata: Sequence[tuple[str, str]] = (),
    **options: Any,
) -> OpenedStream:
    """Call `open_stream`, with the header that asks for a relay if `address` is a `RelayAddress`."""
    if isinstance(address, RelayAddress):
        metadata = (*metadata, (HEADER, "1"))
    return open_stream(str(address), *arguments, metadata=metadata, **options)
