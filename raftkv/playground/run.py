"""Plays a script: a fresh cluster, perhaps a lesson, and the learner's actions at their times."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, replace
from typing import Final

from raftkv.playground.actions import RECORDED, Action, ActionError, parse_action
from raftkv.playground.cluster import NEVER_MS, Playground
from raftkv.playground.lessons.course import LESSONS, Course
from raftkv.playground.lessons.lesson import is_settled

_EXAMPLES: Final = {"sky": "blue", "tea": "mint", "pet": "fox"}
_VOTES_SHOWN_MS: Final = 4500
"""Until then, the page would draw the votes of the first election."""


@dataclass(frozen=True)
class Script:
    """All that determines a run."""

    seed: int
    size: int
    lesson: int | None = None
    """A key of LESSONS."""
    off: frozenset[str] = frozenset()
    """Keys of SWITCHES."""
    actions: tuple[tuple[int, Action], ...] = ()
    """Each after its time in milliseconds. It happens after all else that is due then."""


class Run:
    def __init__(self, script: Script) -> None:
        """Begins when the first leader serves."""
        self.cluster = _found_cluster(script)
        self.course = None if script.lesson is None else Course(script.lesson, self.cluster)
        self.began_ms = self.cluster.now_ms
        self.is_free = False
        """Whether the learner has asked for all controls."""
        self.skipped = 0
        """How many actions of the script were impossible at their time."""
        self._script = script
        self._past: list[tuple[int, Action]] = []
        self._future = deque(script.actions)

    @property
    def script(self) -> Script:
        return replace(self._script, actions=(*self._past, *self._future))

    @property
    def is_held(self) -> bool:
        """Whether time stands still, because a lesson waits for the learner."""
        return self.course is not None and self.course.is_held

    @property
    def has_due_action(self) -> bool:
        return bool(self._future) and (self._future[0][0] <= self.cluster.now_ms or self.is_held)

    @property
    def departs_from_lesson(self) -> bool:
        """Whether more has happened than the lesson's texts know of, such as the loss of a message."""
        return self.course is not None and any(action["do"] != "step" for _, action in self._past)

    @property
    def pace(self) -> float:
        """How many times as fast as usual to show this part of the run."""
        return self.course.pace if self.course else 1.0

    def act(self, action: Action) -> None:
        """Carry out a new action. It replaces the rest of the script. Raises ActionError."""
        if action["do"] == "step" and not self._awaits_step():
            return  # a second click
        self._carry_out(action)
        self._future.clear()

    def _awaits_step(self) -> bool:
        return self.course is not None and self.course.state == "ready"

    def advance(self, until_ms: int) -> bool:
        """Replay one action, or go to the next event, but not beyond `until_ms`. Returns whether the run went on."""
        if self.has_due_action:
            try:
                self._carry_out(self._future.popleft()[1])
            except ActionError:
                self.skipped += 1
            return True
        if self.is_held or self.cluster.now_ms >= until_ms:
            return False
        alarm_ms = self.course.alarm_ms if self.course else NEVER_MS
        has_changed = self.cluster.advance(min(until_ms, alarm_ms, self._future[0][0] if self._future else NEVER_MS))
        # A lesson must not look at other moments: they depend on how often the page asks.
        if self.course and (has_changed or self.cluster.now_ms == alarm_ms):
            self.course.follow()
        return True

    def _carry_out(self, action: Action) -> None:
        name, arguments = parse_action(action, RECORDED)
        if name == "explore":
            self.course, self.is_free = None, True
        elif name == "step":
            if not self.course or not self._awaits_step():
                raise ActionError("no step waits")
            self.course.take_step()
        else:
            getattr(self.cluster, name)(**arguments)
            if self.course and name != "drop":
                self.course.is_held = False  # or a program that acts during a lesson would see no effect
        self._past.append((self.cluster.now_ms, action))


def _found_cluster(script: Script) -> Playground:
    cluster = Playground(script.size, script.seed, script.off)
    cluster.expire(1)  # so lessons can name the nodes, and number them as the paper does
    while not is_settled(cluster):
        cluster.advance()
    if script.lesson is None:
        for key, value in _EXAMPLES.items():
            cluster.write(1, key, value)
        cluster.requests.clear()
    else:
        lesson = LESSONS[script.lesson]
        cluster.events.clear()
        cluster.set_elections(timers=lesson.has_timers, ask_first=lesson.asks_first)
    while not is_settled(cluster) or cluster.network.flights or cluster.now_ms < _VOTES_SHOWN_MS:
        cluster.advance(cluster.now_ms + _VOTES_SHOWN_MS)
    return cluster
