"""Takes the learner through a lesson. Time stands still between two steps, so the picture fits the text."""

from typing import Any, Final

from raftkv.server.web.rules import RULES
from raftkv.tools.playground.actions import ActionError
from raftkv.tools.playground.cluster import NEVER_MS, Playground
from raftkv.tools.playground.lessons import (
    consistency,
    cut_off,
    election,
    figure_8,
    lease,
    lost_disk,
    members,
    one_vote,
    snapshots,
    split_vote,
    up_to_date,
    write,
)
from raftkv.tools.playground.lessons.lesson import Result, Task, Wait

LESSONS: Final = {
    6: write.LESSON,
    0: election.LESSON,
    1: split_vote.LESSON,
    7: one_vote.LESSON,
    2: cut_off.LESSON,
    8: up_to_date.LESSON,
    9: consistency.LESSON,
    3: figure_8.LESSON,
    4: lease.LESSON,
    10: snapshots.LESSON,
    11: members.LESSON,
    5: lost_disk.LESSON,
}
"""The lessons, in the order of the course. Links and the action `begin` contain the keys, so a lesson's key never
changes."""
_LONGEST_STEP_MS: Final = 45_000


class Course:
    """A lesson in progress."""

    def __init__(self, lesson: int, cluster: Playground) -> None:
        self.is_held = True
        self._lesson = lesson
        self._cluster = cluster
        self._steps = LESSONS[lesson].steps(cluster)
        self._shown: list[dict[str, Any]] = []
        self.state = "ready"
        """One of: ready (waits for the button), running, over, or astray (the learner has prevented what the step waits
        for)."""
        self._wait = Wait()
        self._wait_ends_ms = self._step_ends_ms = NEVER_MS
        self._go_on()

    @property
    def alarm_ms(self) -> int:
        """When to call `follow` even if nothing happens in the cluster."""
        return min(self._wait_ends_ms, self._step_ends_ms) if self.state == "running" else NEVER_MS

    @property
    def pace(self) -> float:
        return self._wait.pace if self.state == "running" else 1.0

    def take_step(self) -> None:
        self.state = "running"
        self.is_held = False
        self._shown[-1]["began"] = self._cluster.now
        self._wait_ends_ms = 0
        self._step_ends_ms = self._cluster.now_ms + _LONGEST_STEP_MS
        self.follow()

    def follow(self) -> None:
        """Advance the lesson as far as the state of the cluster allows."""
        now_ms = self._cluster.now_ms
        try:
            while self.state == "running" and (now_ms >= self._wait_ends_ms or self._wait.until()):
                self._go_on()
        except ActionError:
            self._hold("astray")
        if self.state == "running" and now_ms >= self._step_ends_ms:
            self._hold("astray")

    def _hold(self, state: str) -> None:
        self.state = state
        self.is_held = True

    def _go_on(self) -> None:
        now = self._cluster.now
        for item in self._steps:
            match item:
                case Result(text, why, names, index):
                    rules = [(name, *RULES[name]) for name in names]
                    self._shown[-1] |= {"result": text, "why": why, "rules": rules, "index": index, "ended": now}
                case Task(text, button):
                    pending = {"result": "", "why": "", "rules": [], "index": 0, "ended": 0.0}
                    self._shown.append({"task": text, "button": button, "began": now, **pending})
                    self._hold("ready")
                    return
                case Wait(seconds=seconds):
                    self._wait = item
                    self._wait_ends_ms = self._cluster.now_ms + round(seconds * 1000) if seconds else NEVER_MS
                    return
        self._hold("over")

    def progress(self) -> dict[str, Any]:
        steps = [step.copy() for step in self._shown]
        return {"lesson": self._lesson, "steps": steps, "state": self.state, "is_over": self.state == "over"}
