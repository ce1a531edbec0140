"""Says whom a server serves at one of its addresses."""

from enum import StrEnum
from typing import Final, NamedTuple


class Audience(StrEnum):
    ALL = "clients and members"
    CLIENTS = "clients"
    MEMBERS = "members"
    MONITORING = "monitoring"


class Port(NamedTuple):
    audience: Audience
    has_tls: bool | None = None
    """Whether all connections use TLS, or none does. None: as the server's TLS settings say for this audience."""

    @property
    def is_for_clients(self) -> bool:
        return self.audience in (Audience.ALL, Audience.CLIENTS)

    @property
    def is_for_members(self) -> bool:
        return self.audience in (Audience.ALL, Audience.MEMBERS)


SHARED: Final = Port(Audience.ALL)
