"""What the page of the playground shows, and what it may ask for: the cluster, its faults and the lessons."""

from __future__ import annotations

import threading
from typing import Any

from raftkv.playground.actions import carry_out
from raftkv.playground.cluster import Playground
from raftkv.playground.faults import NEVER_SECONDS
from raftkv.playground.lessons.course import LESSONS, Course
from raftkv.view.moment import Moment
from raftkv.view.observer import Observer


class PlaygroundSession:
    """Safe from any thread."""

    def __init__(self, playground: Playground) -> None:
        self._playground = playground
        self._observer = Observer(lambda: {node.id: node.address for node in playground.nodes}, playground.ask)
        playground.note = self._observer.note
        self._lock = threading.Lock()
        """Guards the course, which is the lesson in progress."""
        self._course: Course | None = None
        self._run, self._seen = "", 0
        """The `run` of the last `Moment` that the course has got, and the number of the last event."""

    def view(self, run: str = "", after: int = 0, since: float | None = None) -> dict[str, Any]:
        """Return the observed state of the cluster (a `Moment`), what the user has done to the cluster, and the
        progress of the lesson. The arguments say what the caller has got already (see `Observer.moment`)."""
        with self._lock:  # also for the situation, or a new lesson could get the requests of the one before
            situation = self._playground.situation()
            if self._course:
                moment = self._complete(self._observer.moment(self._run, self._seen))
                self._run = moment["run"]
                self._seen = max([self._seen, *(event["number"] for event in moment["events"])])
                self._course.follow(moment, situation["requests"])
            lesson = self._course and self._course.progress()
            return {
                **self._complete(self._observer.moment(run, after, since)),
                "playground": situation,
                "lesson": lesson,
            }

    def _complete(self, moment: Moment) -> Moment:
        """Add what the members do not report: whether they are stopped or paused, and from which others they are cut
        off."""
        for member in moment["members"]:
            node = self._playground.nodes[member["id"] - 1]
            if not node.is_running:
                member["state"] = "stopped"
            elif node.is_paused:
                member["state"] = "paused"
            member["cut_from"] = self._playground.cut_from(node.id)
            if member["election"] is not None and member["election"] > NEVER_SECONDS / 2:
                member["election"] = None
        return moment

    def act(self, action: object) -> None:
        """Carry out an action of actions.py, or of a lesson: {"do": "begin", "lesson": 0}, {"do": "step"} or
        {"do": "end"}. Raises ActionError."""
        match action:
            case {"do": "begin", "lesson": int(lesson)} if 0 <= lesson < len(LESSONS):
                self._begin(lesson)
            case {"do": "step"}:
                with self._lock:
                    actions = self._course.actions() if self._course else ()
                for each in actions:
                    carry_out(self._playground, each)
            case {"do": "end"}:
                self._end()
            case _:
                carry_out(self._playground, action)

    def _end(self) -> None:
        with self._lock:
            self._course = None
        self._playground.restore()
        self._playground.requests.forget()

    def _begin(self, lesson: int) -> None:
        self._end()
        for action in LESSONS[lesson].preparation:
            carry_out(self._playground, action)
        with self._lock:
            moment = self._observer.moment()
            self._run = moment["run"]
            self._seen = max((event["number"] for event in moment["events"]), default=0)
            self._course = Course(lesson)

    def close(self) -> None:
        self._observer.close()
