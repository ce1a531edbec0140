"""Tracks the permits that a semaphore holds, and who has acquired them.

No step visits the other permits, since a program may hold thousands. There is no lock (runtime/interrupts.py, rule 1).
"""

from collections import OrderedDict
from itertools import chain, count, islice
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from raftkv.client.coordination.holds.locks import AsyncLock

Group = OrderedDict[AsyncLock, Any]
"""Some permits, oldest first."""


class _Held(NamedTuple):
    time: int
    """The result of `Permits.now` when the permit was added."""
    groups: tuple[Group, Group]
    """The groups of its caller and of its scope, which this keeps alive."""


class Permits:
    def __init__(self) -> None:
        self.held = OrderedDict[AsyncLock, _Held]()
        """All held permits. After an interrupt, another group may still have a permit that is not held."""
        self.now = count().__next__
        """A logical clock: each call returns a higher number."""
        self.of_callers: WeakValueDictionary[object, Group] = WeakValueDictionary()
        """Thread or task -> the permits that it has acquired."""
        self.of_scopes: WeakValueDictionary[object, Group] = WeakValueDictionary()
        """The same for the results of `AsyncSemaphore._scope`."""

    def add(self, permit: AsyncLock, caller: object, scope: object) -> None:
        groups = self.of_callers.setdefault(caller, Group()), self.of_scopes.setdefault(scope, Group())
        for group in groups:
            group[permit] = None
        self.held[permit] = _Held(self.now(), groups)

    def remove(self, permit: AsyncLock, found_in: Group | None = None) -> bool:
        """Remove a permit from all groups. Returns False if it is not held, for example because another thread was
        first."""
        held = self.held.get(permit)
        for group in held.groups if held else ():
            group.pop(permit, None)
        if found_in is not None:
            found_in.pop(permit, None)
        return self.held.pop(permit, None) is not None

    def oldest(self, limit: int, epoch: int) -> list[tuple[AsyncLock, int]]:
        """Return at most `limit` permits of this epoch, oldest first, each with the time at which it was added."""
        permits = [*islice(chain(self.held), limit)]  # for `chain` see `newest`
        if any(permit.epoch != epoch for permit in permits):
            permits = [permit for permit in [*self.held] if permit.epoch == epoch][:limit]
        # A permit that another thread has just removed stays in the list, or a cut list would look complete.
        return [(permit, held.time if (held := self.held.get(permit)) else 0) for permit in permits]

    def has_more_than(self, number: int, epoch: int) -> bool:
        """Whether more permits than this are held, and none is a parent process's. Those would be the oldest."""
        oldest = next(chain(self.held), None)
        return len(self.held) > number and oldest is not None and oldest.epoch == epoch

    def next_to_release(self, own: Group | None) -> AsyncLock | None:
        """Return the newest of the caller's own permits. If it has none, return the oldest of all."""
        permit = None if own is None else newest(own)
        return next(chain(self.held), None) if permit is None else permit  # for `chain` see `newest`


def newest(group: Group) -> AsyncLock | None:
    # The iterator is created within the call of `next`, so no other thread can change the group in between.
    return next(chain.from_iterable(map(reversed, [group])), None)
