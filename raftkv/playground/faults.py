"""What the reader of the playground's web page can change about a node, besides killing or pausing it.

Raft has to cope with all these faults, since they can occur by themselves: election timers may run out in any order,
and any message may be lost.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

NEVER_SECONDS: Final = 1e6
"""The timeout of an election timer that the reader has stopped: so long that it never runs out."""


@dataclass(frozen=True)
class Faults:
    """How a node differs from a normal one. The playground sends this to the node as JSON."""

    cut: tuple[int, ...] = ()
    """The ports of the other nodes that this node can't reach."""
    has_timer: bool = True
    """False: the election timer runs out only when the reader says so. But with `asks_first`, a node that has lost its
    leadership starts an election itself, because the other nodes' timers are stopped too."""
    asks_first: bool = True
    """False: elections begin without pre-votes, as in section 5 of the Raft paper."""
    starved: tuple[int, ...] = ()
    """The ids of members that get no entries of the current term while this node leads, only earlier ones and
    heartbeats."""
    expiries: int = 0
    """How many times the reader has let the timer run out."""
