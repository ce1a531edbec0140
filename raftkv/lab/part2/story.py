"""Tells the steps of the second part, and shows each node's clock or data where the stage is about it."""

from contextlib import suppress
from typing import Any

from raftkv.lab import story as first
from raftkv.lab.cluster import Step
from raftkv.lab.interface import FOLLOWER, Entry, Saved, is_entry
from raftkv.lab.notation import show_value
from raftkv.lab.part2.cluster import HEARTBEAT_MS, LEASES, RATES, SESSIONS, SNAPSHOTS, STAGES, Cluster
from raftkv.lab.part2.interface import InstallSnapshot, Snapshot, copy_of
from raftkv.lab.part2.lease_timeline import LeaseTimeline, Timestamp
from raftkv.lab.program import Program
from raftkv.lab.properties import State, Violation


class Story(first.Story, Cluster):
    def __init__(self, program: Program, stage: int, size: int) -> None:
        super().__init__(program, stage, size)
        self._moments: list[Timestamp] = []
        """The time at which each scene begins."""
        self._altered_snapshots: dict[int, Snapshot] = {}
        """For each node, its snapshot as `on_apply` last left it after changing its state in place."""

    def take(self, step: Step) -> None:
        self._moments.append(Timestamp(self.true_ms, {id: self.clock(id) for id in self.ids}))
        try:
            super().take(step)
        except Violation as violation:
            if violation.rule == "Leader leases":
                self._explain_stale_read(step.node, violation)
            raise

    def _explain_stale_read(self, id: int, violation: Violation) -> None:
        reads = self.properties.reads
        applied = self.properties.applied[id]
        index = next(reads[read] for read, commit in self.effects(id).answered if reads[read] > max(commit, applied))
        timeline = LeaseTimeline(self._scenes, self._moments, index)
        if timeline.has_two_leaders:
            violation.text += f" {timeline.summary()}"
            self.intervals = [*timeline.intervals()]

    def _handle(self, kind: str, id: int, *arguments: object) -> Any:
        """Also notice a snapshot that changes with the live data. The harm shows only on a node that loads it."""
        snapshot = getattr(self.node(id), "snapshot", None)
        before = _copy(snapshot)
        saved = self.hosts[id].saved_snapshot
        result = super()._handle(kind, id, *arguments)
        after = _copy(snapshot)  # of the same object: a node may rightly replace its snapshot with another
        if kind == "apply" and before and after and before.state != after.state:
            self._altered_snapshots[id] = after
        used = [request.snapshot for _, request in self.effects(id).sent if isinstance(request, InstallSnapshot)]
        if self.hosts[id].saved_snapshot is not saved:
            used.append(self.hosts[id].saved_snapshot)
        if self._altered_snapshots.get(id) in used:
            text = "A node sends or saves a snapshot whose state on_apply has changed since it was taken or loaded."
            self.promises.hint("Snapshots", f"{text} Does self.snapshot share a dict with the live data?")
        return result

    def heading(self) -> str:
        heading = super().heading()
        if self.stage == SNAPSHOTS:
            heading += '\n"3:2 | " before a log means that the entries up to index 3, term 2 are discarded.'
        return heading

    def stage_name(self) -> str:
        return STAGES[self.stage]

    def _saved_state(self, id: int, saved: Saved) -> State:
        """Also forget what the crash loses, since the story may end before the node has started again."""
        if id in self.nodes:
            self.effects(id).clear()
            self.node(id).data = {}
            discarded = self.properties.log[: max(0, self.hosts[id].saved_offset)]
            log = discarded + ([*filter(is_entry, saved[2])] or [Entry(0)])
            self.states[id] = State(id, FOLLOWER, saved[0], saved[1], 0, log, len(discarded))
        return super()._saved_state(id, saved)

    def _cause(self, step: Step) -> str:
        if step.kind == "wait":
            return f"{step.age} ms pass"
        if step.kind in RATES:
            return f"The clock of S{step.node} now runs at {RATES[step.kind]}% of the true rate"
        if step.kind == "heal" and self.stage == LEASES:
            return f"{super()._cause(step)}, and heartbeats are due every {HEARTBEAT_MS} ms"
        if step.kind not in ("write", "retry") or not self.has_sessions():
            return super()._cause(step)
        command = self.retried(step) if step.kind == "retry" else self.properties.next_command()
        what = "a retry of" if step.kind == "retry" else "the write"
        return f"S{step.node} gets {what} {command} (client {command.client}, sequence {command.sequence})"

    def _outcome(self, id: int) -> str:
        responses = self.effects(id).responses[: first.MAX_PRINTED] if self.has_sessions() else []
        texts = (f", responds to {command} with {show_value(result)}" for command, result in responses)
        return super()._outcome(id) + "".join(texts)

    def _details(self) -> dict[int, str]:
        if self.stage == LEASES:
            return {id: f"clock {self.clock(id)}" for id in self.ids}
        if self.stage >= SESSIONS:
            return {id: f"data {show_value(getattr(node, 'data', None))}" for id, node in self.nodes.items()}
        return {}

    def _attributes(self, id: int) -> dict[str, str]:
        hidden = ("data",) if self.stage >= SNAPSHOTS else ("data", "last_applied")
        return {name: text for name, text in super()._attributes(id).items() if name not in hidden}

    def _hint_at_leftovers(self, step: Step) -> None:
        """Give no such hint: the state machine and its sessions rightly outlast a term."""


def _copy(snapshot: object) -> Snapshot | None:
    """Return a copy of a node's snapshot, or None if the attribute holds something else."""
    with suppress(TypeError):
        return copy_of(snapshot)
    return None
