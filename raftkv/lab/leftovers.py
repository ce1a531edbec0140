"""Finds the attributes that a leader has carried over from an earlier term in which it led, for a story's hints."""

from collections.abc import Sized

from raftkv.lab.interface import Server
from raftkv.lab.notation import own_attributes, show_value


class Leftovers:
    """Tracks the attributes of one node, from its start to its crash."""

    def __init__(self) -> None:
        self._term = 0
        self._at_election: dict[str, str] = {}
        self._latest: dict[str, tuple[object, str]] = {}

    def observe_leader(self, node: Server) -> list[str]:
        """Record the node's attributes. Call this after each step that leaves the node a leader.

        If the step has elected the node, this returns the names of the collections and flags that it changed during its
        last leadership, and has neither replaced nor changed since. Numbers are left out, since a counter of heartbeats
        may rightly continue.
        """
        before = self._latest
        self._latest = {name: (value, show_value(value)) for name, value in own_attributes(node)}
        if node.current_term == self._term:
            return []
        kept = [
            name
            for name, (value, text) in self._latest.items()
            if name in before and isinstance(value, Sized | bool)
            if before[name][0] is value and before[name][1] == text != self._at_election.get(name)
        ]
        self._term = node.current_term
        self._at_election = {name: text for name, (_, text) in self._latest.items() if name not in kept}
        return kept
