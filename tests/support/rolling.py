"""A rolling restart while clients write."""

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from raftkv import Client, Error, NotApplied, OutcomeUnknown
from tests.support.processes import Cluster, Finished, Node, wait_until


@dataclass
class Noticed:
    """What all writers together have observed."""

    acknowledged_at: list[float] = field(default_factory=list)
    """Seconds (`time.monotonic`), in order."""
    failed: list[str] = field(default_factory=list)

    def longest_gap(self, since: float, until: float) -> tuple[float, float]:
        """The longest time without an acknowledged write between these moments, and when it began."""
        times = [since, *(t for t in sorted(self.acknowledged_at) if since <= t <= until), until]
        return max((later - earlier, earlier) for earlier, later in pairwise(times))


class Writers:
    """Threads that write one key after the other during a `with` block."""

    def __init__(
        self, addresses: Sequence[str], clients: int = 2, threads: int = 2, timeout: float = 10.0, **options: Any
    ) -> None:
        """`threads`: of each client; `timeout`: of a call, seconds; `options`: further arguments of `Client`."""
        self.noticed = Noticed()
        self._clients = [Client(addresses, timeout, **options) for _ in range(clients)]
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=(client, f"{i}/{j}"))
            for i, client in enumerate(self._clients)
            for j in range(threads)
        ]

    def __enter__(self) -> Noticed:
        for thread in self._threads:
            thread.start()
        try:
            wait_until(lambda: len(self.noticed.acknowledged_at) > 20 * len(self._threads), "writes succeed", 30.0)
        except AssertionError:
            self.__exit__()
            raise
        return self.noticed

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        for client in self._clients:
            client.close()

    def _write(self, client: Client, name: str) -> None:
        i = 0
        while not self._stopping.is_set():
            i += 1
            try:
                client.set(f"{name}/{i % 100}", str(i))
                self.noticed.acknowledged_at.append(time.monotonic())
            except Error as error:
                self.noticed.failed.append(f"{error.code}: {error}")


def restart_each(
    cluster: Cluster, stopped: Callable[[Node, Finished], None] = lambda node, finished: None, count: int | None = None
) -> None:
    """Restart one node after the other with SIGTERM, and wait until each has caught up. `stopped` is called at the end
    of each process. With a `count`, only the first nodes restart."""
    for node in cluster.nodes[:count]:
        stopped(node, node.stop())
        node.start()
        wait_until(lambda node=node: has_caught_up(cluster, node), f"{node} has caught up")  # type: ignore[misc]


def takes_over(node, client):
    """A new leader refuses the transfer until the node has responded to it. If an election has interrupted an earlier
    attempt, the client reports that refusal as an unknown outcome."""
    with suppress(NotApplied, OutcomeUnknown):
        return client.transfer_leadership(node.id) == node.id


def has_caught_up(cluster: Cluster, node: Node) -> bool:
    """Whether the node has nearly all entries that the leader has committed, while clients write."""
    leader = cluster.find_leader()
    theirs = leader.status() if leader is not None else None
    ours = node.status()
    return theirs is not None and ours is not None and ours.commit_index >= theirs.commit_index - 100
