"""Lets the unpickled copies of a `Client` in one process use the same threads and connection, one after the other.

A process pool unpickles a client for each task, and a client that has used a lock outlives its task by seconds. So the
parts of a copy belong to a hidden client, their *owner*, whose attributes the copy shares. When the program has dropped
the copy and everything that it got from it, the next copy gets that owner. No two copies have an owner at the same
time, so `close` affects only one.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any, Final

from raftkv.client.base import BaseClient
from raftkv.rpc.clock import monotonic

State = tuple[list[str], float, dict[str, Any]]

_MAX_IDLE: Final = 4
_IDLE_S: Final = 5.0
"""How long an idle owner may be reused. The time is short because an owner remembers its cluster's id: unlike a new
client, it would refuse a new cluster at the same addresses."""
_idle: Final[dict[BaseClient, float]] = {}
"""An owner without a copy -> since when it has had none. Finalizers change this dict, so it has no lock: the thread
that removes an item owns it."""


def restore_copy(copy: BaseClient, state: State) -> None:
    """Give an unpickled object the attributes of an owner with this state."""
    owner = _take_idle(type(copy), state)
    if owner is None:
        owner = object.__new__(type(copy))
        BaseClient.__setstate__(owner, state)
    copy.__dict__ = vars(owner._store.client)  # the store has to refer to the owner, or it would keep the copy alive
    _when_dropped(copy, _on_copy_dropped, owner)


def _when_dropped(target: object, function: Callable[[BaseClient], None], owner: BaseClient) -> None:
    weakref.finalize(target, function, owner).atexit = False


def _take_idle(kind: type[BaseClient], state: State) -> BaseClient | None:
    for owner, since in _idle.copy().items():
        if monotonic() > since + _IDLE_S:
            _discard(owner)
        elif type(owner) is kind and owner.__getstate__() == state and _idle.pop(owner, None) is not None:
            return owner
    return None


def _discard(owner: BaseClient) -> None:
    if _idle.pop(owner, None) is not None:
        owner._driver.close_when_idle()


def _on_copy_dropped(owner: BaseClient) -> None:
    """Free the owner once nothing uses it. The program may still have a lock, a queue or a watch of the dropped copy.
    Each of them refers to the portal, so wait until the portal is dropped too."""
    owner._queues.clear()
    if (portal := owner._used_portal) is None:
        _on_unused(owner)
    # Keep the portal while a mirror with `on_change` is open: the mirror needs the portal to resume after a fork.
    elif not portal.resumers:
        del owner._used_portal
        _when_dropped(portal, _on_unused, owner)


def _on_unused(owner: BaseClient) -> None:
    if owner._used_renewer is not None and owner._used_renewer.kept:
        return  # a lock or lease stays held even if the program has dropped its object
    cluster = owner._cluster
    if cluster.worker.refusal() or cluster.search.leader is None or owner._driver.has_futures:
        owner._driver.close_when_idle()
        return
    _idle[owner] = monotonic()
    for oldest in [*_idle.copy()][:-_MAX_IDLE]:
        _discard(oldest)
