"""Ends the faults, and demands progress of the nodes that still run.

Pending requests have to finish before a client sends a new one, and a read comes before a write, because a new entry
often hides a stall. The limits are generous. A node may send one entry per heartbeat, retry only after several
heartbeats, ignore candidates until its own timer has run out (diss. 4.2.3), or step down because of the earlier faults
(diss. 6.2).
"""

from typing import Final

from raftkv.lab.cluster import LOG, READS, Cluster, Step
from raftkv.lab.properties import Violation

_MAX_LEADERS: Final = 6
_MAX_ELECTIONS: Final = 20
_HEARTBEATS_PER_ELECTION_TIMEOUT: Final = 10


class _SteppedDown(Exception):
    pass


def demand_progress(cluster: Cluster, healed: type[HealedCluster]) -> None:
    """Run the cluster without faults, and raise Violation unless it elects a stable leader that serves requests."""
    for _ in range(_MAX_LEADERS):
        try:
            return healed(cluster).serve()
        except _SteppedDown:
            continue
    raise Violation("Progress", "Nothing fails any more, but each leader steps down again.")


class HealedCluster:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._ids = [id for id in cluster.ids if id not in cluster.stopped]
        self._reached: set[int] = set()
        self._have_reset: set[int] = set()
        self._longest_log = max(len(state.log) for state in cluster.states.values())
        self._leader = self._elect()
        self._term = cluster.states[self._leader].term

    def serve(self) -> None:
        if any(self._cluster.states[id].term > self._term for id in self._ids):
            self._lead("heartbeat_timeout")
        self._wait()
        for kind, stage in (("read", READS), ("write", LOG), ("read", READS)):
            if self._cluster.stage >= stage:
                self._lead(kind)
                self._wait()
        for _ in range(2):  # twice, since the first heartbeats may still carry updates
            self._idle()

    def _settle(self, step: Step) -> bool:
        """Take a step, and deliver all that follows from it. Returns False if the messages do not end."""
        cluster = self._cluster
        first = len(cluster.sent)
        cluster.take(step)
        for position in range(first, first + 200 + 30 * self._longest_log):
            if position == len(cluster.sent):
                return True
            message = cluster.sent[position]
            if message.recipient not in cluster.stopped:
                cluster.take(cluster.delivery(message))
                self._reached.add(message.recipient)
                if cluster.effects(message.recipient).has_reset_timer:
                    self._have_reset.add(message.recipient)
        cluster.promises.hint("Leaders 3", "One step causes hundreds of messages: replies keep causing new requests.")
        return False

    def _elect(self) -> int:
        states = self._cluster.states
        best = max(self._ids, key=lambda id: states[id].last)
        for id in [best, best, *(id for id in self._ids if id != best)] * _MAX_ELECTIONS:
            if leaders := self._cluster.leaders():
                return max(leaders, key=lambda id: states[id].term)
            self._settle(Step("election_timeout", id))
        raise Violation("Progress", "Nothing fails any more, and each node times out many times, but none is elected.")

    def _lead(self, kind: str, age: int = 0) -> bool:
        cluster = self._cluster
        cluster.dropped_stale_request.clear()
        has_ended = self._settle(Step(kind, self._leader, age=age))
        # A node of a later term need not reply to this leader. Make each such node send a request, from which the
        # leader learns of the later term.
        for id in sorted(cluster.dropped_stale_request):
            if cluster.states[self._leader].leads(self._term):
                self._settle(Step("heartbeat_timeout" if id in cluster.leaders() else "election_timeout", id))
        if not cluster.states[self._leader].leads(self._term):
            raise _SteppedDown
        return has_ended

    def _wait(self) -> None:
        pending = len(self._cluster.writes[self._leader]) + len(self._cluster.reads[self._leader])
        heartbeats = 40 + 6 * (self._longest_log + pending)
        while violation := self._stall():
            if heartbeats <= 0:
                raise violation
            heartbeats -= 1 if self._lead("heartbeat_timeout") else 20

    def _stall(self) -> Violation | None:
        leader = self._leader
        properties = self._cluster.properties
        start = "Nothing fails any more, but"
        for command in self._cluster.writes[leader]:
            if not 0 < properties.writes[command] <= properties.applied[leader]:
                return Violation("Progress", f"{start} S{leader} never commits the write {command}.")
        if reads := self._cluster.reads[leader]:
            return Violation("Progress of reads", f"{start} S{leader} leads on, and never answers read {min(reads)}.")
        for id in self._ids:
            if self._cluster.stage >= LOG and properties.applied[id] < (index := self._cluster.states[leader].commit):
                return Violation(
                    "Progress", f"{start} S{id} never commits entry {index}, which S{leader} has committed."
                )
        return None

    def _idle(self) -> None:
        """Let an election timeout pass. A timer that was not reset meanwhile runs out."""
        self._reached = set()
        self._have_reset = {self._leader}
        for _ in range(_HEARTBEATS_PER_ELECTION_TIMEOUT):
            self._lead("heartbeat_timeout")
            if len(self._have_reset) == len(self._ids):
                return
        for id in self._ids:
            if id not in self._have_reset:
                if id not in self._reached:
                    raise Violation("Leaders 1", f"S{self._leader} sends S{id} no heartbeats, so it can't stay leader.")
                if self._cluster.is_possible(timeout := Step("election_timeout", id)):
                    self._cluster.take(timeout)
                if self._cluster.states[id].term > self._term:
                    raise Violation(
                        "Followers 2", f"S{id} gets heartbeats, but its timer runs out, so no leader can stay."
                    )
