"""Demands the subjects of stages 5 and 6 once the faults have ended. Time now passes with each timer."""

from typing import Final

from raftkv.lab import progress as first
from raftkv.lab.cluster import Step
from raftkv.lab.interface import AppendEntries
from raftkv.lab.part2.cluster import HEARTBEAT_MS, LEASES, LONG_WAIT_MS, Cluster
from raftkv.lab.properties import Violation

_TIMERS_MS: Final = {"heartbeat_timeout": HEARTBEAT_MS, "election_timeout": LONG_WAIT_MS}
_HEARTBEATS_FOR_LEASE: Final = 30
_RETRIED_WRITES: Final = 3


class HealedCluster(first.HealedCluster):
    _cluster: Cluster

    def _elect(self) -> int:
        try:
            return super()._elect()
        except Violation as violation:
            raise self._attributed(violation) from None

    def serve(self) -> None:
        super().serve()
        self._hint_at_whole_log()
        if self._cluster.stage == LEASES:
            self._demand_lease()
        if self._cluster.has_sessions():
            for age in range(min(_RETRIED_WRITES, len(self._cluster.properties.commands))):
                self._lead("retry", age)
                self._wait()

    def _settle(self, step: Step) -> bool:
        self._cluster.advance(_TIMERS_MS.get(step.kind, 0))
        return super()._settle(step)

    def _stall(self) -> Violation | None:
        if violation := super()._stall():
            return self._dropped_write() or self._attributed(violation)
        if not self._cluster.has_sessions():
            return None
        for command in self._cluster.waiting[self._leader]:
            if self._cluster.properties.latest[command.client] == command:
                text = f"Nothing fails any more, but S{self._leader} never responds to the write {command}."
                return Violation("Progress of sessions", text)
        return None

    def _dropped_write(self) -> Violation | None:
        """Find a write that the leader has not even appended, as when it takes a retry for one that is under way."""
        cluster = self._cluster
        logged: list[object] = [entry.command for entry in cluster.states[self._leader].log]
        for command in cluster.waiting[self._leader] if cluster.has_sessions() else ():
            if command not in logged:
                text = f"Nothing fails any more, but S{self._leader} drops the write {command}, which its log lacks."
                return Violation("Progress of sessions", text)
        return None

    def _attributed(self, violation: Violation) -> Violation:
        """Cite the rule about clocks for a stall in stage 5, since stage 4 has shown progress while they agree."""
        has_read_clock = any(host.has_read_clock for host in self._cluster.hosts.values())
        if self._cluster.stage == LEASES and has_read_clock and violation.rule in ("Progress", "Progress of reads"):
            return Violation("Progress with clocks", violation.text)
        return violation

    def _demand_lease(self) -> None:
        cluster = self._cluster
        for _ in range(_HEARTBEATS_FOR_LEASE):
            self._lead("heartbeat_timeout")
            cluster.advance(HEARTBEAT_MS)
            local_reads = cluster.local_reads
            self._lead("read")
            if cluster.local_reads > local_reads:
                return
        text = f"A majority acknowledges each heartbeat, but S{self._leader} never answers a read within on_read."
        raise Violation("Progress of leases", text)

    def _hint_at_whole_log(self) -> None:
        """Look at the last heartbeat to a running follower, which has long acknowledged all entries."""
        cluster = self._cluster
        request = next(each.request for each in reversed(cluster.sent) if each.reply)
        is_whole = isinstance(request, AppendEntries) and not request.prev_log_index and len(request.entries) > 1
        if is_whole:
            text = "A leader always sends its whole log. It could begin after what the follower has acknowledged."
            cluster.promises.hint("Whole log", text)
