"""A client's request to one node of the playground, and its outcome."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from raftkv.core.replica.inputs import Applied, NotLeader, Outcome, Refused, Served, Unknown


@dataclass
class PlaygroundRequest:
    """A client's request. It implements `ReplicaCaller`, through which the replica responds."""

    number: int
    node: int
    kind: str
    """read, write, add or remove"""
    key: str
    """The key; for add and remove, a name such as "node 6"."""
    value: str | None
    """The value to write, or the one that a read has found; None if it has found none (yet)."""
    on_done: Callable[[PlaygroundRequest], None]
    state: str = "waiting"
    """waiting, done, redirected (the node does not lead, and has done nothing), or failed"""
    response: str = "no response yet"

    def is_waiting(self) -> bool:
        return self.state == "waiting"

    def is_done(self) -> bool:
        return self.state == "done"

    def respond(self, outcome: Outcome) -> None:
        match outcome:
            case Applied():
                self.state, self.response = "done", "committed"
            case Served(value=None):
                self.state, self.response = "done", "no such key"
            case Served():
                self.state = "done"
                self.response = "read"
                self.value = outcome.value.decode()
            case NotLeader():
                leader = f"node {outcome.leader_id} leads" if outcome.leader_id else "leader unknown"
                self.state, self.response = "redirected", f"not the leader; {leader}"
            case Refused():
                self.state, self.response = "failed", outcome.reason
            case Unknown():
                doubt = "" if self.kind == "read" else ", so the outcome is unknown"
                self.state, self.response = "failed", outcome.reason + doubt
        if self.is_done():
            self.on_done(self)

    def describe(self) -> dict[str, Any]:
        return {name: value for name, value in vars(self).items() if name != "on_done"}
