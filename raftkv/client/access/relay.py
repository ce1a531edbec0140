"""Asks a member to relay a stream to the leader. The search (search.py) decides when that is needed."""

from collections.abc import Callable, Sequence
from typing import Any

from raftkv.common.protocol.client_identity import own_header
from raftkv.common.protocol.member_call import OpenedStream
from raftkv.common.protocol.relay import HEADER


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
    """Call `open_stream`, with the headers that describe this process and, for a `RelayAddress`, ask for a relay."""
    metadata = (*metadata, own_header())
    if isinstance(address, RelayAddress):
        metadata = (*metadata, (HEADER, "1"))
    return open_stream(str(address), *arguments, metadata=metadata, **options)
