"""Runs a node's periodic work in the thread *ticks*. That thread detects a hung disk, so it must never wait for one."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from raftkv.common.system import clock
from raftkv.common.system.threads import new_thread
from raftkv.core.replica.inputs import Input, Paused
from raftkv.core.replica.replica import Replica
from raftkv.core.storage.interface import LogStorage
from raftkv.server.api.listener import Listener
from raftkv.server.node.monitors.disk_monitor import DiskMonitor
from raftkv.server.services.parts import Part
from raftkv.server.services.ticker import TICK_S, Ticker


@dataclass(eq=False, repr=False)
class Ticks:
    parts: Sequence[Part]
    ticker: Ticker
    storage: LogStorage
    disk: DiskMonitor
    replica: Replica
    listener: Listener
    delegate: Callable[[Input], None]

    def start(self) -> None:
        new_thread("ticks", self._run).start()

    def _run(self) -> None:
        due_at = clock.now() + TICK_S
        has_work = True
        while self.ticker.sleep(TICK_S):
            now = clock.now()
            if (late := now - due_at) > self.replica.raft.config.heartbeat_interval:
                self.delegate(Paused(late))
            self.disk.tick(now)
            if self.ticker.is_due(now, self._activity(), has_work or self.storage.current_write != 0):
                for part in self.parts:
                    part.tick()
                has_work = any(part.has_work() for part in self.parts)
            due_at = clock.now() + TICK_S

    def _activity(self) -> object:
        """Return a value that changes with each request of a client, each entry and each election."""
        raft = self.replica.raft
        indexes = raft.log.last_index, self.replica.machine.applied_index
        return self.listener.client_loop.woke_at, indexes, raft.current_term, raft.leader_id
