"""Chooses the limits of the keys and of the history that a majority of the voters can hold. No I/O.

Only a limit that the user has not set is lowered. The leader writes the result into the log (node/settings.py), and the
state machine treats it like any other limit. No member drops history by itself: a transaction can read an old revision,
so the replicas would diverge.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from raftkv.common.protocol.shortages import TOLERANCE
from raftkv.server.config.budget import UNLIMITED, Budget, Resource
from raftkv.server.config.fields import is_derived
from raftkv.server.config.node_config import NodeConfig

_TOO_SMALL: Final = 1.1
"""A member is too small if the data exceeds its budget by this factor. The limits themselves allow a small excess."""


class StoreUsage(NamedTuple):
    """The sizes of the keys and of the history, and the limits that are in force. A limit of 0 means unlimited."""

    state_bytes: int
    history_bytes: int
    state_limit: int
    history_limit: int


@dataclass(frozen=True, slots=True)
class FittedLimits:
    state: int = 0
    history: int = 0
    """`state` and `history` are the limits of the keys and of the history that should be in force."""
    state_shortage: Mapping[int, Resource] = field(default_factory=dict)
    history_shortage: Mapping[int, Resource] = field(default_factory=dict)
    """For each of the two limits, the voters that keep it from being higher, each with its scarce resource. Empty if a
    majority can hold a higher limit."""
    too_small: Mapping[int, Resource] = field(default_factory=dict)
    """The members that can't hold the present data."""
    state_of_memory: int = 0
    """What the limit of the keys would be if only memory counted; 0 if no voter's disk is scarcer than its memory. The
    limit on leases is derived from this value, since a lack of disk space must not make locks fail."""
    state_budget: int = 0
    """The most bytes of keys that a majority may be able to hold; 0 if there are no voters. A derived limit is higher
    only while the keys already exceed this."""
    has_overhead: bool = False
    """Whether a voter in `state_shortage` would have more memory after a restart."""


def fit_limits(
    config: NodeConfig, usage: StoreUsage, budgets: Mapping[int, Budget], voters: Collection[int]
) -> FittedLimits:
    """Return the limits that a majority of the voters can hold, and the members that constrain them.

    `budgets` has the latest report of each member that has made one.
    """
    known = {id: budget for id, budget in budgets.items() if id in voters}
    majority = _Majority(len(voters))
    kept_history = min(usage.history_bytes, _protected_history(config))
    history_in_force = usage.history_limit or config.max_history_bytes
    of_state = {id: (budget.state_limit(kept_history), budget.scarcer) for id, budget in known.items()}
    of_history = {id: budget.history_limit(usage.state_bytes, history_in_force) for id, budget in known.items()}

    state = config.max_state_bytes
    history = config.max_history_bytes
    state_of_memory = 0
    if is_derived(config.max_state_bytes):
        in_force = min(usage.state_limit or state, state)
        # Never lower the limit below the keys' present size. The reserve for locks and results lies just above the
        # limit, and the keys would otherwise fill that reserve.
        lowest = min(usage.state_bytes, in_force)
        state = majority.choose(of_state, in_force, lowest, highest=state)
        if any(resource == "disk" for _, resource in of_state.values()):
            of_memory = [Budget(budget.memory).state_limit() for budget in known.values()]
            state_of_memory = min(majority.at_least(of_memory), config.max_state_bytes)
    if is_derived(config.max_history_bytes):
        lowest = _protected_history(config)
        history = majority.choose(of_history, min(history_in_force, history), lowest, highest=history)

    size = usage.state_bytes + usage.history_bytes
    too_small: dict[int, Resource] = {}
    for id, budget in budgets.items():
        if size > _TOO_SMALL * min(budget.memory, budget.disk):
            too_small[id] = "memory" if budget.memory <= budget.disk else "disk"
    shortage = majority.shortage(of_state, state)
    return FittedLimits(
        state,
        history,
        shortage,
        majority.shortage(of_history, history),
        too_small,
        state_of_memory,
        state_budget=majority.at_most([size for size, _ in of_state.values()]),
        has_overhead=any(resource == "memory" and known[id].overhead for id, resource in shortage.items()),
    )


def _protected_history(config: NodeConfig) -> int:
    """Return how much history the user has asked for in a setting. The keys must not take that space."""
    if not is_derived(config.max_history_bytes):
        return config.max_history_bytes
    return 0 if is_derived(config.min_history_bytes) else min(config.min_history_bytes, config.max_history_bytes)


type _Limits = Mapping[int, tuple[int, Resource]]
"""Voter -> the highest limit that it can hold, and the resource that bounds it. Some voters may be missing."""


@dataclass(frozen=True, slots=True)
class _Majority:
    voters: int

    def at_least(self, limits: Collection[int]) -> int:
        """Return the highest limit that a majority certainly holds, even if voters without a report hold nothing."""
        return self._of([*limits, *[0] * (self.voters - len(limits))])

    def at_most(self, limits: Collection[int]) -> int:
        """Return the highest limit that a majority may hold, if voters without a report are unlimited."""
        return self._of([*limits, *[UNLIMITED] * (self.voters - len(limits))])

    def _of(self, limits: list[int]) -> int:
        return sorted(limits, reverse=True)[self.voters // 2] if limits else 0

    def choose(self, limits: _Limits, in_force: int, lowest: int, highest: int) -> int:
        """Return the new limit, given the current one (`in_force`) and the limits that the voters can hold.

        The limit rises to what a majority certainly holds. It falls to the most that a majority
        may hold. It is then clamped between `lowest` and `highest`. For small changes, see `TOLERANCE`.
        """
        sizes = [size for size, _ in limits.values()]
        wanted = max(in_force, self.at_least(sizes))
        if self.voters:
            wanted = min(wanted, self.at_most(sizes))
        wanted = min(max(wanted, lowest), highest)
        is_small_change = abs(wanted - in_force) <= in_force // TOLERANCE and in_force >= lowest
        return in_force if is_small_change and wanted != highest else wanted

    def shortage(self, limits: _Limits, limit: int) -> dict[int, Resource]:
        higher = limit + limit // TOLERANCE
        short = {id: resource for id, (size, resource) in sorted(limits.items()) if size <= higher}
        return short if self.at_least([size for size, _ in limits.values()]) <= higher else {}
