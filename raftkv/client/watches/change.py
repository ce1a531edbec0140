"""Waits until a key, or any key of a range, changes."""

from collections.abc import Iterable

from raftkv.client.errors import Compacted, Error
from raftkv.client.runtime.tasks import Signal
from raftkv.client.store import RemoteStore
from raftkv.client.watches.hub import RemoteWatcher, Replaced, hub_of
from raftkv.wire.etcd.kv_pb2 import Event


class _ChangeWatcher(RemoteWatcher):
    def __init__(self, key: bytes, end: bytes, next_revision: int, no_puts: bool, signal: Signal) -> None:
        super().__init__(key, end, next_revision, no_puts=no_puts)
        self.signal = signal

    def take(self, events: Iterable[Event]) -> None:
        self.signal.set()

    def fail(self, error: Error) -> None:
        self.signal.set(None if isinstance(error, Compacted | Replaced) else error)


async def next_change(
    store: RemoteStore,
    key: bytes,
    revision: int,
    end: bytes = b"",
    only_deletions: bool = False,
    signal: Signal | None = None,
    cluster_id: int = 0,
) -> None:
    """Wait in the background for the next change after `revision`, or until `signal` is set. If the history was
    compacted or replaced, this may return without a change, so the caller has to read the keys again. Raises NotApplied
    if the watch fails. All waiters share one connection of the client. `cluster_id` names the cluster that has reported
    `revision`; a caller whose `signal` tells it of a restore does not need it."""
    hub = hub_of(store, prefers_leader=True)
    if cluster_id not in (0, hub.cluster_id):
        await hub.revision(key)  # tells the hub which cluster serves now
    watcher = _ChangeWatcher(key, end, revision + 1, only_deletions, signal or Signal())
    watcher.cluster_id = cluster_id
    hub.add(watcher)
    try:
        await watcher.signal.wait()
    finally:
        hub.remove(watcher)
    if watcher.signal.value is not None:
        raise watcher.signal.value._copy()
