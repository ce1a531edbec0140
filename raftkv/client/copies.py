"""Lets the unpickled copies of a `Client` in one process use the same threads and connection, one after the other.

A process pool unpickles a client for each task, and a client that has used a lock outlives its task by seconds. So the
parts of a copy belong to a hidden client, their *owner*, whose attributes the copy shares. When the program has dropped
the copy and everything that it got from it, the next copy gets that owner. No two copies have an owner at the same
time, so `close` affects only one. The tasks of one chunk (`chunksize`) share a copy.

The objects of an `AsyncClient` have no portal, so it is unknown when the program has dropped them all. Its owner is
therefore not reused but *parked*: it closes its parts, and opens new ones if such an object is used again.
"""

import asyncio
import weakref
from collections.abc import Callable
from typing import Any, Final, cast

from raftkv.client.base import BaseClient
from raftkv.client.pipeline.awaiting import LoopDriver
from raftkv.common.system.unpatched_clock import monotonic

type State = tuple[list[str], float, dict[str, Any]]

_MAX_IDLE: Final = 4
_IDLE_S: Final = 5.0
"""How long an idle owner may be reused. The time is short because an owner remembers its cluster's id: unlike a new
client, it would refuse a new cluster at the same addresses."""
_idle: Final[dict[BaseClient, float]] = {}
"""An owner without a copy -> since when it has had none. Finalizers change this dict, so it has no lock: the thread
that removes an item owns it."""
_unparked: Final[weakref.WeakValueDictionary[int, BaseClient]] = weakref.WeakValueDictionary()
"""The owners of dropped copies of an `AsyncClient` that were still busy."""


def restore_copy(copy: BaseClient, state: State) -> None:
    """Give an unpickled object the attributes of an owner with this state."""
    owner = _take_idle(type(copy), state)
    if owner is None:
        owner = object.__new__(type(copy))
        BaseClient.__setstate__(owner, state)
    copy.__dict__ = vars(owner._store.client)  # the store has to refer to the owner, or it would keep the copy alive
    _when_dropped(copy, _on_copy_dropped, owner)


def restore_async_copy(copy: BaseClient, state: State) -> None:
    """Give an unpickled `AsyncClient` the attributes of a new owner."""
    for reference in _unparked.valuerefs():
        if (earlier := reference()) is not None:
            _park(earlier)
    owner = object.__new__(type(copy))
    BaseClient.__setstate__(owner, state)
    owner._needs_closing = False
    copy.__dict__ = vars(owner._store.client)
    _when_dropped(copy, _park, owner)


def _park(owner: BaseClient) -> None:
    """Close the parts of an `AsyncClient` unless the program still relies on them."""
    _unparked.pop(id(owner), None)
    if owner._cluster.worker.refusal() is not None:
        return
    if _is_busy(owner):
        _unparked[id(owner)] = owner
    else:
        owner._is_parked = owner._driver.close_when_idle()


def _is_busy(owner: BaseClient) -> bool:
    store, renewer = owner._used_store, owner._used_renewer
    assert store is not None
    if renewer is not None and (renewer.kept or renewer.revocations()):
        return True
    if renewer is None and not (store.hubs or store.turns or owner._driver.unfinished_calls()):
        return False
    # A task may be between two steps of a lock, a job or a watch.
    loops = cast(LoopDriver, owner._driver).loops
    return any(loop.is_running() or asyncio.all_tasks(loop) for loop in loops if not loop.is_closed())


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
    driver = owner._driver
    if cluster.worker.refusal() or cluster.search.leader is None or driver.has_futures or driver.has_failures:
        driver.close_when_idle()
        return
    _idle[owner] = monotonic()
    for oldest in [*_idle.copy()][:-_MAX_IDLE]:
        _discard(oldest)
