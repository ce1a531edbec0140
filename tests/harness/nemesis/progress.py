"""Checks during a run that the cluster makes progress.

Now and then the schedule stands still with its faults in place. If a majority is connected, a write must then succeed
within a bounded time. If no fault is in place, every member must also apply that write and have its vote.
"""

import itertools
import time
from collections.abc import Iterator, Sequence
from typing import Final

from raftkv import Error
from tests.harness.nemesis.data_faults import index_with_all_votes
from tests.harness.nemesis.fault_context import FaultContext
from tests.harness.nemesis.network import all_pairs
from tests.support.processes import Node

WRITE_SECONDS: Final = 30.0
"""Lasting conditions add the time for large values, and for the start of a node."""
_START_PROCESSOR_SECONDS: Final = 2.0
_START_SYNCS: Final = 10


def connected_majority(context: FaultContext) -> Sequence[int]:
    """The ids of more than half of the members, which run, have their votes and all reach each other; or none."""
    able = [node.id for node in context.nodes if node.is_awake and node.id not in context.without_vote]
    groups = itertools.combinations(able, len(context.nodes) // 2 + 1)
    return next((group for group in groups if context.network.cut.isdisjoint(all_pairs(group))), ())


class Progress:
    def __init__(self, context: FaultContext) -> None:
        self.wrong: list[str] = []
        self.seconds = 0.0
        """How long all checks have taken."""
        self._context = context
        self._writes: list[float] = []
        self._catch_ups: list[float] = []

    def check(self, faults: Sequence[str]) -> None:
        """`faults`: the names of those that are in place."""
        began, context = time.monotonic(), self._context
        if connected_majority(context) and self._write(faults):
            is_whole = not context.network.cut and all(node.is_awake for node in context.nodes)
            if is_whole and not faults:
                self._catch_up()
        self.seconds += time.monotonic() - began

    def _bound(self) -> float:
        conditions = self._context.conditions
        start = _START_PROCESSOR_SECONDS * 100 / conditions.quota if conditions.quota else 0.0
        start += _START_SYNCS * conditions.sync / 1000
        # A member may get the large values as entries, and then again in a snapshot with the history.
        return WRITE_SECONDS + start + 3 * conditions.seconds_to_send(self._context.large_bytes)

    def _write(self, faults: Sequence[str]) -> bool:
        began, bound = time.monotonic(), self._bound()
        try:
            with self._context.cluster.client(timeout=bound) as client:
                client.set("progress", f"at {began}")
        except Error as error:
            if majority := connected_majority(self._context):  # a damaged node may have ended meanwhile
                during = f" during {' and '.join(faults)}" if faults else ""
                self._fail(f"no write in {bound:.0f} s{during}, though the nodes {majority} are connected: {error}")
            return False
        self._writes.append(time.monotonic() - began)
        return True

    def _catch_up(self) -> None:
        context = self._context
        began, bound, wanted = time.monotonic(), 2 * self._bound(), 0
        while time.monotonic() < began + bound:
            context.start(context.nodes)  # as a service manager does
            wanted = wanted or index_with_all_votes(context.cluster)
            if wanted and all((status := node.status()) and status.applied_index >= wanted for node in context.nodes):
                if index_with_all_votes(context.cluster):  # the leader may only now have noticed a rollback
                    context.without_vote.clear()
                    self._catch_ups.append(time.monotonic() - began)
                    return
                wanted = 0
            time.sleep(0.1)
        self._fail(f"not all members have caught up and have their votes in {bound:.0f} s without a fault")

    def _fail(self, what: str) -> None:
        self.wrong.append(f"{what} [{'; '.join(map(_state_of, self._context.nodes))}]")

    def examine(self) -> Iterator[tuple[str, Sequence[str], str]]:
        """For `FinalChecks`."""
        detail = f"{len(self._writes)} writes took at most {max(self._writes, default=0):.1f} s"
        detail += f", {len(self._catch_ups)} catch-ups at most {max(self._catch_ups, default=0):.1f} s"
        yield "a connected majority has always made progress", self.wrong, detail


def _state_of(node: Node) -> str:
    if status := node.status():
        return f"{node}: {status.role} in term {status.term}, applied {status.applied_index} of {status.last_log_index}"
    return f"{node}: {'no response' if node.is_running else 'down'}"
