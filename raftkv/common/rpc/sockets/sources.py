"""Says where a call comes from."""

from typing import NamedTuple


class Source(NamedTuple):
    """What a server knows of a caller from its connection alone. No header has any influence on it."""

    host: str
    """The IP address of the socket's peer, or `unix`."""
    has_certificate: bool = False
    """Whether the caller has presented a certificate, which TLS has verified."""
    lacks_certificate: bool = False
    """Whether the caller uses TLS at a port for clients, and has presented none."""
    relayed_refusal: str | None = None
    """For a relayed call: why the first server would refuse the caller if it had no login; empty if it would not."""
