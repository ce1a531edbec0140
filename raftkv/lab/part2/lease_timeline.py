"""Measures the intervals on which a lease rests, in a story that ends with a stale read by an old leader.

The judge does not know how long a solution's leases and promises are meant to last, or which node is meant to wait. So
the texts here state only what has happened, and never which node is at fault.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from raftkv.lab.interface import LEADER
from raftkv.lab.part2.cluster import LEASE_MS
from raftkv.lab.properties import names
from raftkv.lab.story import Interval, Scene


class Timestamp(NamedTuple):
    """The time of a scene."""

    true_ms: int
    clocks: dict[int, int]


class Answer(NamedTuple):
    """A follower's reply that has reached the old leader. The first three fields are positions of scenes."""

    requested: int
    replied: int
    arrived: int
    follower: int
    is_refusal: bool


class LeaseTimeline:
    def __init__(self, scenes: Sequence[Scene], moments: Sequence[Timestamp], index: int) -> None:
        """In the last scene, a node answers a read without the committed entry `index`."""
        self._scenes = scenes
        self._moments = moments
        self._index = index
        self._read = len(scenes) - 1
        self._old = scenes[-1].states[scenes[-1].step.node]
        self._commit = next(at for at, each in enumerate(scenes) if _commit_of(each) >= index)
        self._new = scenes[self._commit].states[scenes[self._commit].step.node]

        answers = [*self._find_answers()]
        self._answers = {each.follower: each for each in sorted(answers)}
        """For each follower, its answer to the latest request."""
        needed = len(scenes[-1].states) // 2
        self._has_majority = len(self._answers) >= needed
        self._requested = self._heard = 0
        """When the old leader sent the last request that a majority has answered, and last heard from a majority."""
        if self._has_majority:
            self._requested = sorted(each.requested for each in self._answers.values())[-needed]
            self._heard = sorted({each.follower: each.arrived for each in answers}.values())[-needed]

    @property
    def has_two_leaders(self) -> bool:
        """Whether a leader of a later term has committed the entry. Otherwise no lease was meant to prevent that."""
        return self._old.role == self._new.role == LEADER and self._old.term < self._new.term

    def summary(self) -> str:
        """Compare the old leader's interval, and the shortest promise of a voter, with `lease_duration`."""
        old = self._old.id
        if not self._has_majority:
            return f"No majority has answered the requests that S{old} has sent as the leader."
        lease_ms = self._on_clock(old, self._requested, self._read)
        lease = f"By its clock, S{old} answers {lease_ms} ms after it sent the last request that a majority answered"
        if self._is_later(self._heard, self._requested):
            lease += f", and {self._on_clock(old, self._heard, self._read)} ms after it last heard from a majority"
        if later := sorted(id for id, each in self._answers.items() if self._is_later(each.requested, self._requested)):
            lease += f" (only {names(later)} answered a later request)"
        votes = self._votes()
        answers = [each for id, each in self._answers.items() if id in votes and each.requested >= self._requested]
        if not answers:
            return f"{lease}."
        promise_ms, answer = min((self._on_clock(each.follower, each.replied, self._commit), each) for each in answers)
        promise = self._describe_promise(answer, promise_ms)
        if promise_ms < LEASE_MS:
            return promise if lease_ms < LEASE_MS else f"{lease}. {promise}"
        if lease_ms >= LEASE_MS:
            return f"{lease}."
        return f"{lease}. {promise} That clock has run faster than the clock of S{old}."

    def intervals(self) -> Iterator[Interval]:
        old = self._old.id
        if self._has_majority:
            text = "from sending the last request that a majority answered, until the read"
            yield self._interval(old, self._requested, self._read, text)
            yield self._interval(old, self._heard, self._read, "from last hearing from a majority, until the read")
        votes = self._votes()
        for id in sorted(votes.keys() & self._answers.keys()):
            answer = self._answers[id]
            events = [(at, "restarts") for at in self._restarts(answer)[-1:]]
            events.append((votes[id], f"votes for S{self._new.id}"))
            text = f"from its last {'refusal' if answer.is_refusal else 'answer'} that S{old} got, until the commit"
            marks = [(self._moments[at].true_ms, event) for at, event in sorted(events)]
            yield self._interval(id, answer.replied, self._commit, text)._replace(marks=marks)
        text = f"from its election by {names(sorted(votes))}, until it commits entry {self._index}"
        yield self._interval(self._new.id, self._election(), self._commit, text)

    def _describe_promise(self, answer: Answer, promise_ms: int) -> str:
        whose = "it had itself" if answer.follower == self._new.id else f"its voter S{answer.follower} had"
        how = " with a refusal" if answer.is_refusal else ""
        text = f"S{self._new.id} committed the entry {promise_ms} ms after {whose} answered S{self._old.id}{how}"
        text += f", by the clock of S{answer.follower}."
        return f"{text} S{answer.follower} had restarted in between." if self._restarts(answer) else text

    def _find_answers(self) -> Iterator[Answer]:
        """Yield the replies to the old leader's requests of its present term, in the order of their arrival."""
        sent_at = {message[:4]: at for at, scene in enumerate(self._scenes) for message in scene.sent}
        for at, scene in enumerate(self._scenes):
            message = scene.message
            if not (message and message.reply and message.recipient == self._old.id) or message.kind == "vote_reply":
                continue
            if message.request.term == message.reply.term == self._old.term:
                replied = sent_at[message[:4]]
                request = self._scenes[replied].message
                assert request
                yield Answer(sent_at[request[:4]], replied, at, message.sender, not message.reply[1])

    def _election(self) -> int:
        return next(at for at, each in enumerate(self._scenes) if each.states[self._new.id].leads(self._new.term))

    def _votes(self) -> dict[int, int]:
        """Return the nodes whose votes elected the new leader, each with the position of that vote.

        A vote that had not arrived by then is left out: the new leader could not know of that voter's promise.
        """
        new = self._new
        votes: dict[int, int] = {}
        arrived = {new.id}
        for at, scene in enumerate(self._scenes[: self._election() + 1]):
            for id, state in scene.states.items():
                if (state.term, state.vote) == (new.term, new.id):
                    votes.setdefault(id, at)
            message = scene.message
            if message and scene.step[:2] == ("vote_reply", new.id) and message.request.term == new.term:
                arrived.add(message.sender)
        return {id: at for id, at in votes.items() if id in arrived} or {new.id: self._election()}

    def _restarts(self, answer: Answer) -> list[int]:
        """Return the positions at which the follower restarted between this answer and the commit."""
        between = range(answer.replied, self._commit)
        return [at for at in between if self._scenes[at].step[:2] == ("crash", answer.follower)]

    def _is_later(self, at: int, other: int) -> bool:
        return self._moments[at].true_ms > self._moments[other].true_ms

    def _on_clock(self, id: int, first: int, last: int) -> int:
        return self._moments[last].clocks[id] - self._moments[first].clocks[id]

    def _interval(self, id: int, first: int, last: int, text: str) -> Interval:
        begin_ms = self._moments[first].true_ms
        return Interval(id, begin_ms, self._moments[last].true_ms, self._on_clock(id, first, last), text)


def _commit_of(scene: Scene) -> int:
    return max(state.commit for state in scene.states.values())
