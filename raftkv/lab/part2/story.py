"""Tells the steps of the second part, and shows each node's clock or data where the stage is about it."""

from __future__ import annotations

from raftkv.lab import story as first
from raftkv.lab.cluster import Step
from raftkv.lab.interface import FOLLOWER, Entry, Saved, is_entry
from raftkv.lab.notation import show_value
from raftkv.lab.part2.cluster import HEARTBEAT_MS, LEASES, RATES, SESSIONS, SNAPSHOTS, STAGES, Cluster
from raftkv.lab.properties import State


class Story(first.Story, Cluster):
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
