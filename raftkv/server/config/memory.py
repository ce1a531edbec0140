"""The memory that a node needs when it has reached the limits that are set.

This margin is wider than that of a budget (budget.py): a node with this much memory never slows down writes or restarts
for lack of memory. `raftkv setup` uses it, and docs/operating/sizing.md gives operators the resulting formula.

All sizes are in bytes. `state`, `history` and `unsent` are MAX_STATE_BYTES, MAX_HISTORY_BYTES and MAX_UNSENT_BYTES.
"""

from collections.abc import Callable
from typing import Final

from raftkv.common.system.units import show_bytes
from raftkv.server.config.budget import HISTORY_SLACK, Budget, Memory, memory_budget, peak_budget

_COPIES: Final = 2.2
"""The memory per byte of state and history. A follower holds a second copy of the state while it installs a
snapshot, and each copy takes a tenth more than it counts. The second copy also covers the values that are overwritten
while a snapshot is saved. The indexes of queues and locks are not counted: if nearly all keys belong to small queues
and locks, these take most of the second copy's memory."""
_COPIES_OF_RESPONSES: Final = 4
"""A response exists in several forms while it is built, encoded, framed and encrypted."""
_NODE_BYTES: Final = 400e6
"""The interpreter, the requests in flight at their default limits, and the entries of a member that catches up."""
_IN_MEMORY: Final = "MAX_STATE_BYTES", "MAX_HISTORY_BYTES", "MAX_UNSENT_BYTES", "MAX_WAITING_BYTES"
EXCESS_ADVICE: Final = (
    "remove these settings, also from a copied config.ini, so that the limits follow the machine; or lower them, or "
    "give the node more memory"
)


def memory_needed(state: float, history: float, unsent: float) -> float:
    return _COPIES * (state + HISTORY_SLACK * history) + _COPIES_OF_RESPONSES * unsent + _NODE_BYTES


def largest_state(memory: float, history: float, unsent: float) -> float:
    """Return the limit of the state with which a node needs exactly this much memory."""
    return (memory - memory_needed(0, history, unsent)) / _COPIES


def describe_excess(memory: Memory, value_of: Callable[[str], float], is_set: Callable[[str], bool]) -> str:
    """Describe the problem if the configured limits exceed this memory even with one copy of the state.

    Returns an empty text if they fit. `value_of` and `is_set` take the key of a setting.
    """
    limits = {key: value_of(key) for key in _IN_MEMORY if is_set(key)}
    needed = sum(limits.values())
    if is_set("MIN_HISTORY_BYTES"):
        limits["MIN_HISTORY_BYTES"] = value_of("MIN_HISTORY_BYTES")
        needed += (
            0 if is_set("MAX_HISTORY_BYTES") else min(value_of("MIN_HISTORY_BYTES"), value_of("MAX_HISTORY_BYTES"))
        )
    if not is_set("MAX_STATE_BYTES") and limits.keys() & {"MAX_HISTORY_BYTES", "MIN_HISTORY_BYTES"}:
        # Count the keys at their derived limit, since they may fill the store before the history grows.
        needed += min(Budget(memory_budget(memory)).state_limit(), value_of("MAX_STATE_BYTES"))
    if not memory.limit or (needed <= peak_budget(memory) and limits.get("MAX_STATE_BYTES") != 0):
        return ""
    values = ", ".join(f"{key} = {show_bytes(size) if size else 0}" for key, size in limits.items())
    return f"has {show_bytes(memory.limit)} of memory, which is too little for its settings {values}"
