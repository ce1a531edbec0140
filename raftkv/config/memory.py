"""The memory that a node needs when it has reached all its limits. docs/operating/sizing.md explains the formula.

All sizes are in bytes. `state`, `history` and `unsent` are MAX_STATE_BYTES, MAX_HISTORY_BYTES and MAX_UNSENT_BYTES.
"""

from __future__ import annotations

from typing import Final

_COPIES: Final = 2.2
"""A follower holds a second state while it installs a snapshot."""


def memory_needed(state: float, history: float, unsent: float) -> float:
    return _COPIES * (state + 1.125 * history) + 4 * unsent + 400e6


def largest_state(memory: float, history: float, unsent: float) -> float:
    """Return the limit of the state with which a node needs exactly this much memory."""
    return (memory - memory_needed(0, history, unsent)) / _COPIES
