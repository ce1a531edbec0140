"""The threads for calls that may block. Each kind of call has its own pool, so that no kind can starve another.

    peer         unary calls of members, which clients must not delay
    client       changes of the cluster, and work that would block the replica for long, such as long ranges
    lists        searches all keys, and encodes large responses of the native API
    responses    encodes large responses of etcd's API
    status-pool  Status
    install      InstallSnapshot
    backup       Backup, and Snapshot of etcd's API

An exception in a pool either stops the node, or only ends its call (`Pools.note_bug`).
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from raftkv.common.rpc.methods import Run
from raftkv.common.system.threads import new_pool
from raftkv.core.raft.log import InvariantBroken
from raftkv.core.storage.interface import StorageError

log = logging.getLogger("raftkv")

_STATUS_THREADS: Final = 2
_BACKUP_THREADS: Final = 4
_PEERS_AT_LEAST: Final = 8


class Pools:
    def __init__(self, client_threads: int, peers: int, fail: Callable[[BaseException], None]) -> None:
        """`fail` has to stop the node. It gets an exception after which the node's responses could be wrong."""
        self._fail = fail
        self.bugs = 0
        """The number of exceptions that have ended only the call or the connection that caused them."""
        self.peers = peers = max(peers, _PEERS_AT_LEAST)
        """The number of peers for which there are threads. Members may be added later."""
        threads = {
            "peer": 4 * peers,
            "client": client_threads,
            "lists": 1,
            "responses": 1,
            "status-pool": _STATUS_THREADS,
            "install": peers + 1,
            "backup": _BACKUP_THREADS,
        }
        self._pools = {name: new_pool(name, count) for name, count in threads.items()}
        self.run_call: Run = partial(self._submit, "client", self.note_bug)
        """Does the work of a client's call. An exception is handled as in any other call."""

    def runner(self, name: str) -> Run:
        """Return a function that does work in a thread of this pool. An exception stops the node."""
        return partial(self._submit, name, self._fail)

    def start(self) -> None:
        for pool in self._pools.values():
            pool.submit(int)  # starts a thread now: it does the work even if the system can't start others later

    def stop(self) -> None:
        for pool in self._pools.values():
            pool.shutdown(wait=False)

    def _submit(self, pool: str, on_bug: Callable[[BaseException], None], work: Callable[[], None]) -> None:
        def attempt() -> None:
            try:
                work()
            except BaseException as bug:
                on_bug(bug)

        # RuntimeError: the node has stopped, or the system cannot start another thread. In the second case, the pool's
        # other threads do the work.
        with suppress(RuntimeError):
            self._pools[pool].submit(attempt)

    def note_bug(self, bug: BaseException) -> None:
        """Handle an exception of a call or a connection. It is only logged, since otherwise one client could stop every
        node that it calls. But after a failure of the disk or of the algorithm, the node has to stop."""
        if isinstance(bug, StorageError | InvariantBroken) or not isinstance(bug, Exception):
            self._fail(bug)
        else:
            log.error("a call has failed for a reason that is a bug", exc_info=bug)
            self.bugs += 1
