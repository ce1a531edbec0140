"""Keeps a connection's declarations valid while pytest's fixtures exchange or empty its cluster.

A connection in Celery's pool outlives a test, and kombu declares a queue only once for each connection. Without its
binding in the next test's cluster, a routed task would reach no queue.
"""

from collections.abc import Callable
from typing import Final
from weakref import WeakValueDictionary

from raftkv.client.internal import FIXTURES
from raftkv.contrib.celery.bindings import Bindings
from raftkv.contrib.redirection import current_test

_isolated: Final[WeakValueDictionary[int, Declarations]] = WeakValueDictionary()
"""The declarations of each connection in an isolated process."""


class Declarations(set[int]):
    """Replaces kombu's `Connection.declared_entities`."""

    def __init__(self, url: str, bindings: Bindings, has_consumers: Callable[[], bool]) -> None:
        super().__init__()
        self._url = url
        self._bindings = bindings
        self.has_consumers = has_consumers
        self._test: tuple[str, int] | None = None
        if FIXTURES.isolation is not None:
            _isolated[id(self)] = self

    def __contains__(self, entity: object) -> bool:
        self.follow_test()
        return super().__contains__(entity)

    def follow_test(self) -> None:
        """If the test has changed, forget the declarations. An isolated session's worker stores its own again."""
        if (test := current_test(self._url)) != self._test:
            self.clear()
            if not self.has_consumers():
                self._bindings.forget_all()
            elif FIXTURES.isolation is not None:
                self._bindings.store_all()
            self._test = test


def restore_workers_bindings() -> None:
    """Store the bindings of this process's workers in the current test's cluster. A worker does that itself, but a test
    may publish before the worker has noticed the change."""
    for reference in _isolated.valuerefs():
        if (declarations := reference()) is not None and declarations.has_consumers():
            declarations.follow_test()
