"""The messages with which nodes refuse clients while their cluster is not founded yet."""

from collections.abc import Iterable
from typing import Final

AWAITS_INIT: Final = "has no data, and waits for its cluster or for raftkv init"
AWAITS_USERS: Final = "serves only the administrator until it has its users, from its cluster or from raftkv init"


def describe_missing_founders(missing: Iterable[int]) -> str:
    """Say which founders an empty member waits for. The caller supplies the sentence's subject."""
    names = " and ".join(f"member {id}" for id in sorted(missing))
    return f"has no data, and waits for {names}, since a new cluster needs all its founding members"
