"""State that threads share without a lock, because an interrupt could leave one held (interrupts.py, rule 1)."""

from collections.abc import Callable
from functools import partial
from typing import Any, cast


class Role:
    """A duty that has at most one holder. It is like a lock for which nobody waits, but it knows its holder, so the
    cleanup after an interrupt can `resign` without knowing whether `claim` has succeeded.

    `claim`, `holder` and `vacate` are each one operation on a dict. They are bound to it directly, since they run for
    every call of the client.
    """

    def __init__(self) -> None:
        slot: dict[None, object] = {}
        self.claim: Callable[[object], object] = partial(slot.setdefault, None)
        """Give the role to the argument if it is vacant. Returns the holder."""
        self.holder: Callable[[], object] = partial(slot.get, None)
        """Return the holder, or None if the role is vacant."""
        self.vacate: Callable[[], None] = slot.clear
        """Give the role up. Only the holder may call this."""

    def resign(self, candidate: object) -> None:
        """Give the role up if `candidate` holds it."""
        if self.holder() is candidate:
            self.vacate()


class Flag(list[None]):
    """A mutable boolean, which is true from `set` until `clear`.

    It is a list so that `clear` is a builtin. An interrupt can end an event loop's callback before its first line
    (rule 6), but not if the callback has no Python code.
    """

    __slots__ = ()

    def __init__(self, *, is_set: bool = False) -> None:
        if is_set:
            self.set()

    def set(self) -> None:
        self.append(None)


class LazyAttribute[T]:
    """An attribute that is created at its first use, and is an ordinary one from then on. All threads get the same
    value, whereas `functools.cached_property` may give each thread its own."""

    def __init__(self, create: Callable[[Any], T]) -> None:
        self._create = create

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> T:
        return cast(T, self if instance is None else vars(instance).setdefault(self._name, self._create(instance)))
