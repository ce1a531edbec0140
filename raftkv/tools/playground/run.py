"""Plays a script: a fresh cluster, perhaps a lesson, and the learner's actions at their times."""

from collections import deque
from dataclasses import dataclass, replace
from typing import Final

from raftkv.tools.playground.actions import RECORDED, Action, ActionError, parse_action
from raftkv.tools.playground.cluster import NEVER_MS, Playground
from raftkv.tools.playground.lessons.course import LESSONS, Course
from raftkv.tools.playground.lessons.lesson import is_settled

_EXAMPLES: Final = {"sky": "blue", "tea": "mint", "pet": "fox"}
_VOTES_SHOWN_MS: Final = 4500
"""The page draws the votes of the first election until this time, so a run begins only after it."""


@dataclass(frozen=True)
class Script:
    """Everything that determines a run."""

    seed: int
    size: int
    lesson: int | None = None
    """A key of LESSONS."""
    off: frozenset[str] = frozenset()
    """Keys of SWITCHES."""
    actions: tuple[tuple[int, Action], ...] = ()
    """Pairs of a time in milliseconds and an action. An action happens after everything else that is due at its
    time."""


class Run:
    def __init__(self, script: Script) -> None:
        """Found the script's cluster, and run it until the first leader serves."""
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
        """Whether the learner has done something that the lesson's texts do not expect, such as dropping a message."""
        return self.course is not None and any(action["do"] != "step" for _, action in self._past)

    @property
    def pace(self) -> float:
        """The factor by which the page speeds up this part of the run."""
        return self.course.pace if self.course else 1.0

    def act(self, action: Action) -> None:
        """Carry out a new action. It replaces the rest of the script. Raises ActionError."""
        if action["do"] == "step" and not self._awaits_step():
            return  # the learner has clicked the button twice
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
        # The lesson checks its condition only at events and alarms. Other moments depend on how often the page polls,
        # and would make the run nondeterministic.
        if self.course and (has_changed or self.cluster.now_ms == alarm_ms):
            self.course.follow()
        return True

    def _carry_out(self, action: Action) -> None:
        name, arguments = parse_action(action, RECORDED)
        if name == "explore":
            self.course = None
            self.is_free = True
        elif name == "step":
            if not self.course or not self._awaits_step():
                raise ActionError("no step waits")
            self.course.take_step()
        else:
            getattr(self.cluster, name)(**arguments)
            if self.course and name != "drop":
                # Let time run. Otherwise a program that acts during a lesson would see no effect.
                self.course.is_held = False
        self._past.append((self.cluster.now_ms, action))


def _found_cluster(script: Script) -> Playground:
    cluster = Playground(script.size, script.seed, script.off)
    cluster.expire(1)  # node 1 leads first, so lessons can name the nodes as the paper does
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
