"""Generates the random steps of a run. A scenario is a generator, and sees the cluster after its earlier steps.

Purely random faults seldom reach the states of figures 7 and 8, so most scenarios steer towards such a state and choose
the details at random. They know nothing of a solution but its messages, and a step that is not possible is left out.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import cycle
from random import Random
from typing import Any, Final

from raftkv.lab.cluster import CRASHES, LOG, READS, Cluster, Step

type Steps = Iterator[Step]


class Scenarios:
    def __init__(self, cluster: Cluster, random: Random) -> None:
        self._cluster = cluster
        self._draw = random.random  # the only method whose results are the same in each version of Python

    def steps(self, scenario: Callable[[Any], Steps]) -> Steps:
        """Yield the scenario's steps, with crashes added, and often with "heal" at the end.

        Crashes are most likely on a node that has unsaved state.
        """
        cluster = self._cluster
        crashes = self._pick((0, 0.1, 0.5) if cluster.stage == CRASHES else (0, 0, 0.1)) * (cluster.stage >= CRASHES)
        for step in scenario(self):
            yield step
            if step.kind == "heal":
                return
            if crashes and self._draw() < crashes * (1 if cluster.has_unsaved_state(step.node) else 0.05):
                yield Step("crash", step.node)
        if cluster.stage == CRASHES:
            yield from (Step("crash", id) for id in self._some(cluster.ids, self._pick((0.3, 1))))
        if self._draw() < (0.6 if len(cluster.ids) == 3 else 0.3):
            by_term = sorted(cluster.leaders(), key=lambda id: cluster.states[id].term)
            for id in self._pick(([], [self._pick(cluster.ids)], by_term[-1:])):
                yield from (Step("stop", id), Step("stop", self._pick(cluster.ids)))
            yield Step("heal")

    def first_steps(self) -> Steps:
        """Split votes, and other short runs, whose stories are the easiest to read."""
        yield from (Step("election_timeout", id) for id in self._some(self._cluster.ids, self._pick((0, 0.5, 1))))
        yield from self.random_faults(self._pick((0, 5, 10, 20)))

    def contested_election(self) -> Steps:
        """Candidates share a term or two. Requests and votes arrive twice, and again after the winner's heartbeat."""
        cluster = self._cluster
        for _ in range(self._pick((1, 2))):
            candidates = cluster.ids[: self._pick((2, 3))]
            yield from (Step("election_timeout", id) for id in candidates)
            for id in [*self._some(candidates, 0.7), *candidates]:
                for peer in self._some(cluster.ids, 0.6):
                    yield from [Step("request_vote", peer, id)] * self._pick((0, 1, 1, 1))
                    yield from [Step("vote_reply", id, peer)] * self._pick((0, 1, 2))
                yield from self._replicate(id, self._some(cluster.ids, 0.6), self._pick((0, 0, None)), rounds=1)

    def random_faults(self, length: int = 80) -> Steps:
        return self._faults(length, self._pick((0.1, 0.25, 0.4)))

    def steady_leader(self) -> Steps:
        """Many requests of one term overtake each other."""
        yield from self._elect(1, self._cluster.ids)
        yield from self._faults(self._pick((6, 20, 60)), 0)

    def unfinished_requests(self) -> Steps:
        """The faults end while a new leader has unfinished writes and reads."""
        ids = self._cluster.ids
        for id in self._pick(([1], [1], [2, 1])):
            yield from self._elect(id, ids)
            for _ in range(self._pick((1, 2))):
                yield from self._clients(id, self._pick((0, 1, 2)))
                yield from self._replicate(id, self._pick((ids, ids, ids[:-1], [])), self._pick((0, 0, 1, None)), 1)
        yield from self._repeated_replies(1)
        yield Step("heal")

    def lost_replies(self) -> Steps:
        """A follower has more entries, and a higher commit index, than its leader knows."""
        ids = self._cluster.ids
        yield from self._elect(1, ids)
        yield from self._clients(1, self._pick((1, 2)))
        yield from (step for step in self._replicate(1, ids, rounds=3) if step.peer != 2)
        yield from self._clients(1, self._pick((0, 1, 2)))
        yield from self._replicate(1, ids[: len(ids) // 2 + 1], self._pick((None, None, 1)))
        yield from self._repeated_replies(1)

    def diverged_logs(self) -> Steps:
        """S1 has entries that no other node has, while the others commit theirs. It is repaired slowly, or not yet."""
        ids = self._cluster.ids
        yield from self._elect(1, ids)
        if self._draw() < 0.5:
            yield from self._clients(1, self._pick((1, 2)))
            yield from self._replicate(1, ids)
        yield from self._clients(1, self._pick((1, 3, 5)))
        for id in self._pick(([2], [2, 3])):
            yield from self._elect(id, ids[1:])
            yield from self._clients(id, self._pick((1, 2)))
            yield from self._replicate(id, ids[1:], rounds=2)
        if self._draw() < 0.5:
            yield from self._replicate(id, [1], self._pick((0, 0, 1, 1, None)), rounds=self._pick((1, 3)))
            for _ in range(self._pick((0, 3))):  # messages of the repair arrive again
                yield Step("append_entries", 1, id, self._pick(range(3)), self._pick((0, 1, None)))
                yield Step("append_reply", id, 1, self._pick(range(6)))
        elif self._draw() < 0.5:  # the next leader needs the vote of S1
            yield from (Step("stop", id), Step("stop", ids[-1]), Step("heal"))

    def changing_leaders(self) -> Steps:
        """Each leader reaches only some nodes, so the logs diverge as in figure 7."""
        ids = self._cluster.ids
        has_two_rivals = self._draw() < 0.5
        for turn in range(self._pick((2, 3, 4, 5))):
            id = 1 + turn % 2 if has_two_rivals else self._pick(ids)
            absent = self._pick([0, *self._cluster.leaders()])
            yield from self._elect(id, [each for each in ids if each != absent])
            for _ in range(self._pick((1, 2))):
                yield from self._clients(id, self._pick((0, 1, 1, 2, 3)))
                if self._draw() < 0.3:
                    yield from self._old_messages(id)
                yield from self._replicate(id, self._some(ids, 0.4), self._pick((None, None, 0, 1)))
        yield from self._faults(self._pick((0, 0, 15)), 0.2)

    def second_term(self) -> Steps:
        """S1 reaches a minority, and a rival leads the others. Then S1 leads again, and gets old messages.

        If the rival has reached nobody, this is figure 8. Otherwise the rival has overwritten entries that S1 had sent
        in its first term.
        """
        ids = self._cluster.ids
        minority = ids[: (len(ids) - 1) // 2]
        majority = ids[(len(ids) - 1) // 2 :]
        rival = ids[-1]
        yield from self._elect(1, ids)
        if self._draw() < 0.3:
            yield from self._clients(1, self._pick((1, 2)))
            yield from self._replicate(1, ids)
        yield from self._clients(1, self._pick((1, 2, 4, 4, 6, 12)))
        yield from self._replicate(1, minority, rounds=self._pick((1, 5)))
        yield from self._elect(rival, majority)
        yield from self._clients(rival, self._pick((1, 1, 2)))
        if self._draw() < (0.8 if len(minority) > 1 else 0.3):  # old replies need a follower in the minority
            yield from self._replicate(rival, self._pick(([1], [1], [1, *majority])), rounds=3)
        yield from self._elect(1, ids)
        for writes in (self._pick((0, 1)), 1):
            yield from self._clients(1, writes)
            if self._draw() < 0.6:
                yield from self._old_messages(1)
            reached = self._pick((majority[:1], majority[:1], ids[:-1], self._some(ids, 0.5)))
            yield from self._replicate(1, reached, self._pick((None, None, 0, 1, 1)), rounds=self._pick((2, 4)))

    def unknown_commit(self) -> Steps:
        """Each leader commits writes, and is deposed before its followers learn of that.

        Old and new leaders get reads.
        """
        cluster = self._cluster
        ids = self._cluster.ids
        for id in (1, 2, self._pick((1, 1, 3))):
            absent = self._pick([0, 0, *cluster.leaders()])
            others = [each for each in ids if each != absent]
            yield from self._elect(id, others)
            if self._draw() < 0.6:
                yield from self._old_messages(id)
            yield from self._clients(id, 0)
            yield from self._replicate(id, others, self._pick((0, 0, 1, None)))
            yield from self._clients(id, self._pick((1, 2)))
            for step in self._replicate(id, others, rounds=4):
                yield step
                if cluster.states[id].commit == len(cluster.states[id].log) - 1:
                    break
            for leader in self._some(cluster.leaders(), 0.7):
                yield from self._clients(leader, 0)
                yield from self._repeated_replies(leader)
                yield from self._old_messages(leader) if self._draw() < 0.7 else self._replicate(leader, ids)

    def old_confirmations(self) -> Steps:
        """S1 leads twice.

        If it restarts the numbering of its heartbeats, those of its first term have higher numbers.
        """
        ids = self._cluster.ids
        majority = ids[: len(ids) // 2 + 1]
        yield from self._elect(1, majority)
        for _ in range(self._pick((1, 3))):
            yield from [Step("read", 1), Step("heartbeat_timeout", 1)] * self._pick((1, 3))
            yield from self._replicate(1, majority, rounds=1)
        yield from self._clients(1, 0)
        yield self._pick((Step("crash", 1), Step("election_timeout", 2)))
        yield from self._elect(1, majority)
        yield from self._clients(1, self._pick((0, 1)))
        yield from self._replicate(1, majority, rounds=2)
        for _ in range(2):
            yield from self._old_messages(1)
            yield Step("read", 1)
            yield from self._repeated_replies(1)

    def deposed_leader(self) -> Steps:
        """S1 loses its leadership in one of the possible ways. Then several candidates of one term ask for its vote."""
        ids = self._cluster.ids
        yield from self._elect(1, ids)
        yield from self._replicate(1, ids)
        if self._draw() < 0.2:  # it may step down by itself if it hears no majority
            yield from self._replicate(1, [], rounds=24)
        yield from (Step("election_timeout", id) for id in (2, 3))
        if self._draw() < 0.3:
            yield from self._replicate(1, [2], rounds=1)
        yield from (Step("request_vote", 1, 2), Step("vote_reply", 2, 1))
        yield from self._replicate(2, self._pick(([], [1])), rounds=1)
        yield from self._old_messages(1)
        yield from (Step("request_vote", 1, 3), Step("vote_reply", 3, 1))

    def reads_across_terms(self) -> Steps:
        """S1 gets reads after S2 has replaced it as the leader. S1 then leads again before it knows what S2 has
        committed."""
        cluster = self._cluster
        ids = self._cluster.ids
        yield from self._elect(1, ids)
        yield from self._clients(1, self._pick((0, 1)))
        yield from self._replicate(1, ids, rounds=3)
        yield from self._elect(2, ids[1:])
        for _ in range(self._pick((1, 2))):
            yield Step("write", 2)
            yield from self._replicate(2, ids[1:], rounds=3)
        yield from [Step("write", 1)] * self._pick((0, 0, 8))
        yield from [Step("read", 1)] * self._pick((1, 1, 6))
        for message in [each for each in cluster.sent if each[:3] == ("append_entries", 1, 2)]:
            if cluster.states[1].last != cluster.states[2].last:
                yield cluster.delivery(message)
        yield from self._elect(1, ids)
        yield from self._clients(1, 0)
        yield from self._replicate(1, ids, self._pick((0, 0, None)))
        yield Step("heal")

    def long_outage(self) -> Steps:
        """A node misses many entries and heartbeats, or loses many elections, which tests limits of batches and
        retries."""
        ids = self._cluster.ids
        yield from self._elect(1, ids)
        yield from self._clients(1, self._pick((0, 1, 1, 9, 20)))
        yield from self._replicate(1, self._pick(([], ids[:-1])))
        yield from self._replicate(1, [], rounds=self._pick((12, 24)))
        for id in self._pick(([], [], ids[-1:], ids)):
            yield from [Step("election_timeout", id)] * self._pick((1, 12))
        yield Step("heal")

    def _pick[T](self, choices: Sequence[T]) -> T:
        return choices[int(self._draw() * len(choices))]

    def _some[T](self, choices: Sequence[T], chance: float) -> list[T]:
        return [each for each in choices if self._draw() < chance]

    def _exchange(self, step: Step, reached: Sequence[int], topic: str, limit: int | None = None) -> Steps:
        """Yield the step, and then deliver the resulting messages between its node and the nodes in `reached`.

        `topic` selects the messages: "vote", or "append" for all others.
        """
        sent = self._cluster.sent
        first = position = len(sent)
        yield step
        while position < min(len(sent), first + (60 if limit != 0 else 20)):
            message = sent[position]
            position += 1
            is_on_topic = ("vote" in message.kind) == (topic == "vote")
            if is_on_topic and (message.sender if message.reply else message.recipient) in reached:
                yield self._cluster.delivery(message, None if message.reply else limit)

    def _elect(self, id: int, voters: Sequence[int]) -> Steps:
        cluster = self._cluster
        if id in cluster.leaders():  # a former leader first has to learn that its term is over
            latest = max(cluster.ids, key=lambda each: cluster.states[each].term)
            yield from self._replicate(id, [latest], 0, rounds=1)
            if latest in cluster.dropped_stale_request:
                yield from (Step("request_vote", id, rival) for rival in cluster.leaders())
        for attempt in range(3):
            if id in cluster.leaders():
                return
            if attempt == 2:  # voters may ignore candidates until their own timers have run out
                yield from (
                    Step("election_timeout", each)
                    for each in voters
                    if cluster.states[each].term < cluster.states[id].term
                )
                yield Step("election_timeout", id)
            yield from self._exchange(Step("election_timeout", id), voters, "vote")

    def _clients(self, id: int, writes: int) -> Steps:
        if self._cluster.stage >= LOG:
            yield from [Step("write", id)] * writes
        if self._cluster.stage >= READS:
            yield from [Step("read", id)] * self._pick((0, 1, 1, 3))

    def _replicate(self, id: int, reached: Sequence[int], limit: int | None = None, rounds: int = 0) -> Steps:
        for _ in range(rounds or self._pick((1, 2, 2))):
            yield from self._exchange(Step("heartbeat_timeout", id), reached, "append", limit)

    def _repeated_replies(self, id: int) -> Steps:
        kind = self._pick(("append_reply", "append_reply", "append_reply", "vote_reply"))
        return (Step(kind, id, peer) for peer in self._cluster.ids)

    def _old_messages(self, id: int) -> Steps:
        """The node gets replies of its earlier terms, and new replies to its requests of those terms."""
        cluster = self._cluster
        old = [each for each in cluster.sent if each.request.term < cluster.states[id].term]
        for peer in cluster.ids:
            replies = [each for each in old if each[:3] == ("append_reply", id, peer)]
            requests = [each for each in old if each[:3] == ("append_entries", peer, id)]
            if replies:
                yield cluster.delivery(self._pick((replies[-1], self._pick(replies))))
            if requests and self._draw() < 0.4:
                yield cluster.delivery(self._pick((requests[-1], self._pick(requests))))
                yield Step("append_reply", id, peer)

    def _faults(self, length: int, elections: float) -> Steps:
        """Yield random steps with lost, repeated, truncated and delayed messages.

        Each call draws its own fault rates.
        """
        cluster = self._cluster
        pick = self._pick
        draw = self._draw
        losses = pick((0, 0.2, 0.4))
        repeats = pick((0, 0.05, 0.2))
        cuts = pick((0, 0.4))
        delays = pick((0, 0.05, 0.25))
        events = ["heartbeat_timeout"] * 2 + ["write"] * pick((1, 3)) * (cluster.stage >= LOG)
        events += ["read"] * 3 * (cluster.stage >= READS)
        in_flight = cluster.sent[-4:]
        known = len(cluster.sent)
        isolated = 0
        for _ in range(length):
            in_flight += cluster.sent[known:]
            known = len(cluster.sent)
            if known and draw() < repeats:
                yield cluster.delivery(pick(cluster.sent[-pick((8, known)) :]))
            elif in_flight and draw() >= delays:
                message = in_flight.pop(pick(range(len(in_flight))))
                is_append = message.kind == "append_entries"
                if isolated not in message[1:3] and draw() >= (losses if is_append else losses / 4):
                    yield cluster.delivery(message, pick((0, 1, 1, 2)) if is_append and draw() < cuts else None)
            elif (leaders := cluster.leaders()) and draw() >= elections:
                yield Step(pick(events), pick(leaders))
            else:
                candidate = pick(cluster.ids)
                isolated = pick([0, *(id for id in (*cluster.ids, *leaders) if id != candidate)])
                yield Step("election_timeout", candidate)


_WEIGHTS: Final[dict[Callable[[Scenarios], Steps], tuple[int, ...]]] = {
    Scenarios.first_steps: (1, 1, 1, 1),
    Scenarios.contested_election: (2, 0, 2, 0),
    Scenarios.steady_leader: (0, 2, 1, 3),
    Scenarios.unfinished_requests: (0, 1, 1, 3),
    Scenarios.lost_replies: (0, 1, 1, 1),
    Scenarios.diverged_logs: (0, 3, 2, 1),
    Scenarios.random_faults: (1, 3, 1, 2),
    Scenarios.changing_leaders: (0, 3, 2, 2),
    Scenarios.second_term: (0, 5, 1, 1),
    Scenarios.unknown_commit: (0, 1, 1, 3),
    Scenarios.old_confirmations: (0, 0, 0, 3),
    Scenarios.deposed_leader: (1, 0, 1, 0),
    Scenarios.reads_across_terms: (0, 0, 0, 2),
    Scenarios.long_outage: (1, 1, 0, 1),
}
"""Each scenario's share of the runs, in the four stages."""
SIZES: Final = (3, 3, 5, 3, 4, 3, 5)


def schedule(stage: int) -> Iterator[tuple[Callable[[Scenarios], Steps], int]]:
    """The scenario and the cluster's size of each run, without end."""
    return weighted({scenario: weights[stage - 1] for scenario, weights in _WEIGHTS.items()})


def weighted[T](weights: dict[T, int]) -> Iterator[tuple[T, int]]:
    sizes = {scenario: cycle(SIZES) for scenario in weights}
    for scenario, weight in cycle(weights.items()):
        for _ in range(weight):
            yield scenario, next(sizes[scenario])
