"""Stops a worker that runs in the `with` block of a lock or an election (guards.py) when that is lost.

The handler's writes are refused from then on. A worker that went on would use up the attempts of one job after the
other, and take them from the lock's next holder.
"""

from raftkv.client.coordination.holds.waiting import Stop
from raftkv.client.errors import NotHeld, not_done
from raftkv.client.guards import SCOPE, Guard, Scope, scope_for_helpers


class _StopAtLoss:
    """A `Stop` that is set once the program's own is, or a lock of the scope is lost."""

    def __init__(self, scope: Scope, store: object, stop: Stop | None) -> None:
        self._scope = scope
        self._store = store
        self._stop = stop
        self._lost: Guard | None = None
        """Kept, since the block may end or acquire its lock again before the worker has stopped."""

    def is_set(self) -> bool:
        self._lost = self._lost or self._scope.lost_guard(self._store)
        return self._lost is not None or self._is_requested()

    def raise_if_lost(self) -> None:
        if self._lost is not None and not self._is_requested():
            reason = f"lost: the lock that guards this worker is not held: {self._lost.lost_names()}"
            raise not_done(NotHeld, reason, "FAILED_PRECONDITION")

    def _is_requested(self) -> bool:
        return self._stop is not None and self._stop.is_set()


def stop_at_loss(store: object, stop: Stop | None) -> Stop | None:
    """Return `stop`, extended by the loss of the locks in whose blocks the caller is."""
    scope = scope_for_helpers()
    return stop if scope is None else _StopAtLoss(scope, store, stop)


def raise_if_lost(stop: Stop | None) -> None:
    """Raise NotHeld if this result of `stop_at_loss` has stopped a worker, and the program has not asked for that."""
    if isinstance(stop, _StopAtLoss):
        stop.raise_if_lost()


def has_lost_lock(store: object) -> bool:
    """Whether the caller is in the block of a lock that is lost."""
    scope = SCOPE.get()
    return scope is not None and scope.lost_guard(store) is not None
