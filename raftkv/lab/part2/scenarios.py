"""Generates the runs of the second part: the first part's scenarios with more faults, and some for each new stage."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from raftkv.lab import scenarios as first
from raftkv.lab.cluster import READS, Message, Step
from raftkv.lab.interface import LEADER
from raftkv.lab.part2.cluster import LEASE_MS, LEASES, LONG_WAIT_MS, RATES, Cluster
from raftkv.lab.scenarios import Steps

_LONG_WAIT: Final = Step("wait", age=LONG_WAIT_MS)
_SHORT_WAIT_MS: Final = LEASE_MS // 20
"""Less than the time for which a lease with half of the necessary margin outlasts its promises."""
_FIRST_WAITS_MS: Final = (50, 500, 820, 820)
"""With 820, a later attempt comes just after a promise has expired on a fast clock."""
_ROUND_MS: Final = 300
_ROUNDS_PER_LEASE: Final = 5
"""So many rounds outlast a lease and its margin."""


class Scenarios(first.Scenarios):
    _cluster: Cluster

    def steps(self, scenario: Callable[[Any], Steps]) -> Steps:
        """Yield the scenario's steps, with the stage's faults between them."""
        if scenario is Scenarios.old_lease:
            return super().steps(scenario)
        return super().steps(lambda _: self._with_faults(scenario(self)))

    def _with_faults(self, steps: Steps) -> Steps:
        cluster = self._cluster
        chance = self._pick((0, 0.05, 0.2))
        # Unless the old lease expires around an election, most scenarios would not get past that election. Solutions
        # differ in whether they wait before it or after it, and some step down if they hear nothing for that long.
        waits_before = cluster.stage != LEASES or self._draw() < 0.6
        after = self._pick(("nothing", "silence", "heartbeats"))
        if cluster.stage == LEASES:
            yield from (Step(self._pick([*RATES]), id) for id in cluster.ids)
        for step in steps:
            if step.kind == "election_timeout" and waits_before:
                yield _LONG_WAIT
            before = cluster.states.get(id := step.node)
            yield step
            if before and before.role != cluster.states[id].role == LEADER and cluster.hosts[id].has_read_clock:
                if after == "silence":
                    yield _LONG_WAIT
                elif after == "heartbeats":
                    voters = [each for each, state in cluster.states.items() if state.term == before.term]
                    yield from self._keep_leading(id, voters, _ROUNDS_PER_LEASE, limit=0)
            if before and before.offset != cluster.states[id].offset and self._draw() < chance:
                yield Step("crash", id)
            if cluster.stage > READS and self._draw() < chance:
                yield from self._fault()

    def _keep_leading(self, id: int, followers: Sequence[int], rounds: int, limit: int | None = None) -> Steps:
        for _ in range(rounds):
            yield from self._replicate(id, followers, limit, rounds=1)
            yield Step("wait", age=_ROUND_MS)

    def _fault(self) -> Steps:
        cluster = self._cluster
        if cluster.stage == LEASES:
            yield Step("wait", age=self._pick((2, 6, 12, 19)) * _SHORT_WAIT_MS)
            yield from (Step("read", id) for id in cluster.leaders())
        elif (snapshots := self._sent("install_snapshot")) and self._draw() < 0.6:
            yield cluster.delivery(self._pick(snapshots))
        else:
            yield self._retry(self._pick([*cluster.leaders() * 4, *cluster.ids]))

    def old_lease(self) -> Steps:
        """A leader renews its lease and is cut off. A rival commits a write as early as it can, and then the old leader
        gets a read."""
        cluster = self._cluster
        old, rival, *others = sorted(cluster.ids, key=lambda _: self._draw())
        if self._draw() < 0.7:
            yield from (Step("slow_clock" if id == old else "fast_clock", id) for id in cluster.ids)
        needed = len(cluster.ids) // 2
        behind = others[-needed:] if self._draw() < 0.15 else []  # they will refuse the leader's last request
        reached = [id for id in cluster.ids if id not in behind]
        if behind:
            yield _LONG_WAIT
            yield from self._elect(old, reached)
            yield from (Step("write", old), Step("crash", old))
        yield _LONG_WAIT
        # A node that has missed the election makes promises too, although it has never voted.
        absent = [] if behind else self._pick(([], [], [rival], [rival, *others][:needed], others[-needed:]))
        yield from self._elect(old, [id for id in cluster.ids if id not in absent])
        yield from [Step("read", old)] * self._pick((0, 1))  # a leader may put off its no-op until then
        for _ in range(2 * _ROUNDS_PER_LEASE):
            if not cluster.states[old].commit:
                yield from self._keep_leading(old, reached, 1)

        grantors = behind or self._pick(([rival, *others][:needed], others[-needed:], [rival, *others]))
        if behind or self._draw() < 0.4:  # the promises of the other nodes expire
            yield _LONG_WAIT
        else:
            yield from self._keep_leading(old, grantors, self._pick((1, _ROUNDS_PER_LEASE)))
        arrival = self._pick(("prompt", "prompt", "twice", "late", "late", "never"))
        yield Step("write" if arrival == "never" or self._draw() < 0.2 else "heartbeat_timeout", old)
        yield from (Step("append_entries", id, old) for id in grantors)
        replies = [Step("append_reply", old, id) for id in grantors]
        yield from replies if arrival in ("prompt", "twice") else []
        yield from (Step("crash", id) for id in self._some(grantors, self._pick((0, 0, 1))))

        voters = self._pick((others, others[:needed], others[:needed], [old, *others[1:needed]]))
        if self._draw() < 0.2:  # the rival is not the first to succeed the old leader
            yield from self._exchange(Step("election_timeout", others[0]), [rival, *others], "vote")
            yield from self._replicate(others[0], [rival, *others], rounds=1)
        yield from self._take_over(rival, voters, [id for id in others if old in voters or id in voters])
        if self._draw() < 0.5:  # a minority still follows the old leader
            yield from self._replicate(old, [id for id in others if id not in voters][: needed - 1], rounds=1)
        yield from replies if arrival in ("late", "twice") else []
        yield Step("read", old)

    def _take_over(self, id: int, voters: Sequence[int], followers: Sequence[int]) -> Steps:
        """Let time pass in small steps, until this node has been elected and has committed a write."""
        cluster = self._cluster
        writes = cluster.properties.writes
        known = max(writes.values(), default=0)
        has_own_write = all(writes.values()) or self._draw() < 0.5
        for attempt in range(2 * LEASE_MS // _SHORT_WAIT_MS):
            if id not in cluster.leaders():
                yield from self._exchange(Step("election_timeout", id), voters, "vote")
            if id in cluster.leaders():
                kind = "write" if has_own_write and not cluster.writes[id] else "heartbeat_timeout"
                yield from self._exchange(Step(kind, id), followers, "append")
            if max(writes.values(), default=0) > known:
                return
            yield Step("wait", age=_SHORT_WAIT_MS if attempt else self._pick(_FIRST_WAITS_MS))

    def retries(self) -> Steps:
        """Each leader gets writes and retries, and commits only some of them before the next one takes over."""
        ids = self._cluster.ids
        for id in self._pick(([1], [1, 2], [1, 2], [1, 2, 1], [1, 2, 3])):
            absent = self._pick([0, *self._cluster.leaders()])
            yield from self._elect(id, [each for each in ids if each != absent])
            for _ in range(self._pick((1, 2, 3))):
                for _ in range(self._pick((1, 2))):
                    yield self._pick((Step("write", id), self._retry(id)))
                yield from self._replicate(id, self._pick((ids, ids, ids[1:], [])))
            yield from (Step("crash", each) for each in self._some(ids, self._pick((0, 0, 0.5))))

    def lagging_follower(self) -> Steps:
        """The last node misses entries that the leader discards. It catches up, gets old messages, and may lead."""
        cluster = self._cluster
        ids = cluster.ids
        yield from self._elect(1, ids)
        for _ in range(self._pick((1, 2, 3))):
            yield from self._commit(1, ids[:-1], self._pick((1, 3, 4, 5)))
            if self._draw() < 0.2:  # the leader applies an entry to a snapshot that it has loaded, and then sends that
                yield Step("crash", 1)
                yield from self._elect(1, ids[:-1])
                yield from self._commit(1, ids[:-1], 1)
                yield from self._replicate(1, ids, rounds=4)
            yield from self._replicate(1, ids, self._pick((None, None, 1)))
            yield from self._commit(1, ids, self._pick((0, 1, 2)))
        old = [each for each in cluster.sent if each.recipient == ids[-1] and not each.reply]
        for _ in range(self._pick((0, 2)) if old else 0):
            yield cluster.delivery(self._pick(self._pick((old, self._sent("install_snapshot") or old))))
            yield Step(cluster.sent[-1].kind, 1, ids[-1])
        yield from (Step("crash", id) for id in self._some(ids, self._pick((0, 0.5, 1))))
        if self._draw() < 0.5:
            yield from self._elect(ids[-1], ids)
            yield self._retry(ids[-1])
            yield from self._commit(ids[-1], ids, 1)

    def overtaken_snapshot(self) -> Steps:
        """While a snapshot is on its way, the follower gets and acknowledges entries that go beyond it."""
        cluster = self._cluster
        ids = cluster.ids
        yield from self._elect(1, ids)
        yield from [Step("write", 1)] * self._pick((4, 5, 6))
        yield Step("heartbeat_timeout", 1)
        delayed = [each for each in self._sent("append_entries") if each.recipient == ids[-1]]
        for _ in range(6):
            if not cluster.states[1].offset:
                yield from self._replicate(1, ids[:-1], self._pick((1, 2, 4)), rounds=1)
        yield from (step for step in self._replicate(1, ids[-1:], 0, rounds=2) if step.kind != "install_snapshot")
        yield from map(cluster.delivery, delayed)
        if self._draw() < 0.5:  # it also applies them
            yield Step("append_reply", 1, ids[-1])
            yield from self._commit(1, ids, self._pick((0, 1)))
        yield from (Step("install_snapshot", ids[-1], 1), Step("snapshot_reply", 1, ids[-1]))

    def late_snapshot_reply(self) -> Steps:
        """The leader takes another snapshot before it gets the reply to the one that it has sent."""
        ids = self._cluster.ids
        yield from self._elect(1, ids)
        yield from self._commit(1, ids[:-1], 4)
        yield from (step for step in self._replicate(1, ids[-1:], rounds=2) if step.kind != "snapshot_reply")
        yield from self._commit(1, ids[:-1], 4)
        yield from (Step("snapshot_reply", 1, ids[-1]), Step("heal"))

    def conflicting_suffix(self) -> Steps:
        """S1 has many entries that were never committed, and gets the snapshot of its successor."""
        ids = self._cluster.ids
        yield from self._elect(1, ids)
        yield from [Step("write", 1)] * self._pick((2, 3, 4, 6, 8))
        yield from self._elect(2, ids[1:])
        yield from self._commit(2, ids[1:], self._pick((3, 4, 5)))
        yield from self._replicate(2, [1], self._pick((0, None)), rounds=2)
        yield from [Step("crash", 1)] * self._pick((0, 1))

    def compacted_follower(self) -> Steps:
        """The replies of S1 are lost, so its leader, whose log may be longer, still sends entries that S1 discards."""
        ids = self._cluster.ids
        yield from self._elect(ids[-1], ids)
        yield from (step for step in self._commit(ids[-1], ids, self._pick((3, 4))) if step.peer != 1)

    def _commit(self, id: int, reached: Sequence[int], writes: int) -> Steps:
        yield from [Step("write", id)] * writes
        yield from self._replicate(id, reached, rounds=2)

    def _retry(self, id: int) -> Step:
        return Step("retry", id, age=self._pick((0, 0, 1, 1, 2, 4)))

    def _sent(self, kind: str) -> list[Message]:
        return [each for each in self._cluster.sent if each.kind == kind]


_WEIGHTS: Final[dict[Callable[[Any], Steps], tuple[int, ...]]] = {
    Scenarios.old_lease: (12, 0, 0),
    Scenarios.retries: (0, 8, 1),
    Scenarios.lagging_follower: (0, 0, 4),
    Scenarios.overtaken_snapshot: (0, 0, 2),
    Scenarios.late_snapshot_reply: (0, 0, 1),
    Scenarios.conflicting_suffix: (0, 0, 2),
    Scenarios.compacted_follower: (0, 0, 1),
    Scenarios.unfinished_requests: (1, 1, 0),
    Scenarios.steady_leader: (1, 1, 1),
    Scenarios.diverged_logs: (0, 1, 1),
    Scenarios.random_faults: (1, 1, 1),
    Scenarios.changing_leaders: (1, 1, 1),
    Scenarios.second_term: (0, 1, 1),
    Scenarios.unknown_commit: (2, 1, 1),
    Scenarios.reads_across_terms: (1, 0, 0),
}
"""Each scenario's share of the runs, in the stages 5 to 7."""


def schedule(stage: int) -> Iterator[tuple[Callable[[Any], Steps], int]]:
    if stage < LEASES:
        return first.schedule(stage)
    return first.weighted({scenario: weights[stage - LEASES] for scenario, weights in _WEIGHTS.items()})
