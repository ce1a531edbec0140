"""Lets a user who uses little of a limit exceed it, so that another user who has exhausted it blocks nobody else."""

from typing import Final

_AT_LEAST: Final = 4
FULL_USERS: Final = 5
"""This many users can use their whole reserves at the same time."""


class UserReserve:
    """An allowance for each user above a limit, so that a single user loses no capacity. The caller provides the
    lock."""

    def __init__(self, limit: int, share: int) -> None:
        """`limit` applies to all clients together, and `share` to the clients at one address. A user's reserve may
        exceed `share` too, since several users may be on one host."""
        self.per_user = min(max(limit // 10, _AT_LEAST), share)
        self._ceiling = limit + FULL_USERS * self.per_user
        self._held: dict[str, int] = {}

    def admits(self, user: str, used: int, amount: int = 1) -> bool:
        """Whether the user may take `amount` from the reserve. `used` is what all users hold together. A caller without
        a user has no reserve."""
        return bool(user) and self._held.get(user, 0) + amount <= self.per_user and used + amount <= self._ceiling

    def change(self, user: str, by: int) -> None:
        """Add `by` to what a user holds. Call this for all that a user takes and returns, also below the limit."""
        if held := self._held.pop(user, 0) + by:
            self._held[user] = held
