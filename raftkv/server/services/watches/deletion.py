"""Waits until a key is deleted, or a key in a range changes."""

from collections.abc import Callable

from raftkv.server.services.watches.hub import EventHub
from raftkv.server.services.watches.watchers import KeyWatcher


class NextChange:
    """Receives the events of a watcher, and removes the watcher after the first change. Only the hub's thread calls the
    methods, but `cancel` is safe from any thread."""

    is_full = False

    def __init__(
        self, hub: EventHub, key: bytes, end: bytes, revision: int, done: Callable[[], None], no_puts: bool = False
    ) -> None:
        """Call `done` when a key of the range changes after this revision of etcd's API; with `no_puts`, when one is
        deleted. If the history was compacted, `done` may also be called without a change, so the caller has to check
        the keys."""
        self._hub = hub
        self._done: Callable[[], None] | None = done
        # Watch from the revision after `revision` on. The state machine's revisions are one lower than those of etcd's
        # API, so there the next one is `revision` itself.
        watcher = KeyWatcher(self, 0, key, end, next_revision=revision, no_puts=no_puts)
        self._watcher: KeyWatcher | None = watcher
        """None once it is removed. Like `_done`, it refers to this object, which would remain a reference cycle."""
        hub.run_soon(lambda: hub.add(watcher))

    def cancel(self) -> None:
        """Stop waiting. Safe from any thread."""
        self._hub.run_soon(self._remove)

    def _remove(self) -> None:
        if self._watcher is not None:
            self._hub.remove(self._watcher)
        self._watcher = self._done = None

    def send(self, response: bytes) -> None:
        if (done := self._done) is not None:
            self._done = None
            self.cancel()
            done()

    def flush(self) -> None: ...

    def compacted(self, watcher: KeyWatcher, revision: int) -> None:
        # The hub has already removed the watcher. A removal that `send` has requested may still be queued, and must do
        # nothing.
        self._watcher = None
        self.send(b"")
