"""Counts the connections and the memory that the clients at one address use, so that they leave enough for others.

The limits for one address do not apply to members of the cluster. The memory that a connection uses counts as a
member's until its first bytes or its first call show that it comes from a client.
"""

from typing import Any, Final


class Account:
    __slots__ = ("__weakref__", "arriving", "connections", "host", "is_limited", "unsent", "waiting", "watches")

    def __init__(self, host: str, is_limited: bool = True) -> None:
        self.host = host
        self.is_limited = is_limited
        self.connections: dict[Any, None] = {}
        """The connections from this address, in the order in which they were accepted."""
        # Each of these numbers is guarded by the lock of the object that counts the same bytes for all clients
        # (rpc/counting/limits.py, services/admission/budgets.py).
        self.arriving = 0
        """The bytes of messages that are incomplete or can't be processed yet."""
        self.waiting = 0
        """The bytes of requests that wait for a quorum."""
        self.unsent = 0
        """The bytes of responses that are not sent yet."""
        self.watches = 0
        """The number of watches. Only the thread of the watches uses this (services/watches/limit.py)."""

    def refusal(self, what: str) -> str:
        return f"{what} from {self.host}, which has used up the share of one address (MAX_SHARE_PER_ADDRESS)"


MEMBERS: Final = Account("members", is_limited=False)
