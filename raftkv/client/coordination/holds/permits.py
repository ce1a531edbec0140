"""Tracks the permits that a semaphore holds, and who has acquired them.

No step visits the other permits, since a program may hold thousands. There is no lock (runtime/interrupts.py, rule 1).
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import chain
from typing import Any
from weakref import WeakValueDictionary

from raftkv.client.coordination.holds.locks import AsyncLock

Group = OrderedDict[AsyncLock, tuple[Any, ...]]
"""Some permits, oldest first. Each has the groups of its caller and of its scope, and so keeps them alive."""


class Permits:
    def __init__(self) -> None:
        self.held = Group()
        """All held permits. After an interrupt, another group may still have a permit that is not held."""
        self.of_callers: WeakValueDictionary[object, Group] = WeakValueDictionary()
        """Thread or task -> the permits that it has acquired."""
        self.of_scopes: WeakValueDictionary[object, Group] = WeakValueDictionary()
        """The same for the results of `AsyncSemaphore._scope`."""

    def add(self, permit: AsyncLock, caller: object, scope: object) -> None:
        groups = self.of_callers.setdefault(caller, Group()), self.of_scopes.setdefault(scope, Group())
        for group in (*groups, self.held):
            group[permit] = groups

    def remove(self, permit: AsyncLock, found_in: Group | None = None) -> bool:
        """Remove a permit from all groups. Returns False if it is not held, for example because another thread was
        first."""
        for group in self.held.get(permit, ()):
            group.pop(permit, None)
        if found_in is not None:
            found_in.pop(permit, None)
        return self.held.pop(permit, None) is not None

    def next_to_release(self, own: Group | None) -> AsyncLock | None:
        """Return the newest of the caller's own permits. If it has none, return the oldest of all."""
        permit = None if own is None else newest(own)
        return next(chain(self.held), None) if permit is None else permit  # for `chain` see `newest`


def newest(group: Group) -> AsyncLock | None:
    # The iterator is created within the call of `next`, so no other thread can change the group in between.
    return next(chain.from_iterable(map(reversed, [group])), None)
