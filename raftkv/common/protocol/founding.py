"""What clients are told by nodes with FOUNDING = init that do not serve them yet."""

from typing import Final

AWAITS_INIT: Final = "has no data, and waits for its cluster or for raftkv init"
AWAITS_USERS: Final = "serves only the administrator until it has its users, from its cluster or from raftkv init"
