"""The state that the playground's page shows, and the actions that the page may request.

Virtual time follows the user's real clock, but advances only while the page polls. To go back in time, the session
plays the run again from its beginning.
"""

import os
import random
import time
from collections.abc import Callable
from dataclasses import asdict, replace
from typing import Any, Final

from raftkv.tools.playground.actions import RECORDED, ActionError, Signatures, parse_action
from raftkv.tools.playground.lessons.course import LESSONS
from raftkv.tools.playground.lessons.lesson import SIZE
from raftkv.tools.playground.links import MAX_SEED, SharedRun, decode_link, encode_link, run_from_json, run_to_json
from raftkv.tools.playground.run import Run, Script
from raftkv.tools.playground.switches import SWITCHES
from raftkv.version import __version__

_ACTIONS: Final[Signatures] = {
    **RECORDED,
    "begin": {"lesson": int},
    "end": {},
    "restart": {},
    "switch": {"rule": str, "on": bool},
    "freeze": {},
    "play": {},
    "speed": {"percent": int},
    "next": {},
    "seek": {"time_ms": int},
    "skip_to_end": {},
    "share": {},
    "open": {"link": str},
}
"""All actions of the page. Each one that is not in RECORDED is a method of the session, with a leading underscore."""
_SEED: Final = 2
"""The seed is fixed, so that all students in a class see the same lesson."""
_DEPARTED: Final = "You have changed this run, so the lesson's text may no longer fit what the nodes do."
_MAX_JUMP_MS: Final = 30_000
_MAX_PERCENT: Final = 100_000
_REPLAYED_AT_ONCE: Final = 1000
"""The most events that one call replays. A long replay takes several calls, because a browser can't draw during a
call."""
_ACTION_COST: Final = 50
"""How many events an action counts for in that limit. Starting a node, for example, applies its whole log."""


class PlaygroundSession:
    """One user's simulation, with controls to pause and rewind it. Only one thread may call the methods."""

    def __init__(self, size: int = SIZE, clock: Callable[[], float] = time.monotonic) -> None:
        self._size = size
        self._clock = clock
        self._percent = 100
        self._link = ""
        self._cluster_count = 0
        self._load(Script(_SEED, size))

    def _load(self, script: Script, time_ms: int = 0) -> None:
        """Begin another cluster, and replay its script up to this time."""
        self._cluster_count += 1
        self._horizon_ms = time_ms
        self._replay(script, time_ms)

    def _replay(self, script: Script, time_ms: int) -> None:
        """Replay the current cluster from its beginning. The range of the time slider does not change."""
        self._run = Run(script)
        self._name = os.urandom(8).hex()
        self._target_ms = time_ms
        self._is_frozen = time_ms > 0
        self._notice = ""
        self._synced_at = self._clock()

    @property
    def _is_replaying(self) -> bool:
        run = self._run
        return run.has_due_action or (run.cluster.now_ms < self._target_ms and not run.is_held)

    @property
    def _present_ms(self) -> int:
        """The time of the cluster; during a replay, the time at which the replay ends."""
        return max(self._run.cluster.now_ms, self._target_ms)

    @property
    def _end_ms(self) -> int:
        """The latest time that the run has reached, or is about to reach in a replay."""
        return max(self._horizon_ms, self._present_ms)

    @property
    def _rate(self) -> float:
        """How many seconds of virtual time pass in one real second."""
        return 0.0 if self._is_frozen or self._run.is_held else self._run.pace * self._percent / 100

    def _catch_up(self) -> None:
        run = self._run
        now = self._clock()
        if not self._is_replaying:
            passed_ms = round((now - self._synced_at) * 1000 * self._rate)
            self._target_ms = run.cluster.now_ms + min(passed_ms, _MAX_JUMP_MS)
        self._synced_at = now
        budget = _REPLAYED_AT_ONCE
        while budget > 0:
            budget -= _ACTION_COST if run.has_due_action else 1
            if not run.advance(self._target_ms):
                self._target_ms = 0
                break
        self._horizon_ms = max(self._horizon_ms, run.cluster.now_ms)

    def view(self, run: str = "", after: int = 0, since: float | None = None) -> dict[str, Any]:
        """Return the state of the cluster (an `ObservedCluster`), the learner's changes to it, and the progress of the
        lesson.

        The arguments say what the caller already has (see `Observer.observe`).
        """
        self._catch_up()
        cluster = self._run.cluster
        course = self._run.course
        after = after if run == self._name else 0
        since = cluster.now - 0.25 if since is None else since
        return {
            "run": self._name,
            "time": cluster.now,
            "members": [*map(cluster.member, cluster.nodes)],
            "events": [event for event in cluster.events if event["number"] > after],
            "traffic": [flight.traffic() for flight in cluster.network.recent if flight.sent_ms / 1000 > since],
            "flights": [flight.describe() for flight in cluster.network.flights],
            "playground": self._situation(),
            "lesson": course and course.progress(),
        }

    def _situation(self) -> dict[str, Any]:
        run = self._run
        cluster = self._run.cluster
        skipped = f"Actions that were not possible in this replay, and were left out: {run.skipped}."
        return {
            **asdict(cluster.elections),
            "cluster": self._cluster_count,
            "starved": cluster.network.starved,
            "requests": [request.describe() for request in cluster.requests],
            "violations": [*cluster.safety.violations.items()],
            "off": sorted(run.script.off),
            "is_free": run.is_free,
            "is_frozen": self._is_frozen,
            "is_held": run.is_held,
            "is_replaying": self._is_replaying,
            "rate": self._rate,
            "percent": self._percent,
            "span_ms": (run.began_ms, self._horizon_ms),
            "link": self._link,
            "notice": self._notice or (skipped if run.skipped else _DEPARTED if run.departs_from_lesson else ""),
        }

    def link(self) -> str:
        """Return the text of a link to the present moment. Raises ActionError if the run is too long."""
        return encode_link(self._run.script, self._run.cluster.now_ms)

    def save(self) -> dict[str, Any]:
        """Return a JSON value for `restore`. Unlike a link, it includes the actions after the present moment."""
        return {
            "run": run_to_json(self._run.script, self._end_ms),
            "is_frozen": self._is_frozen,
            "percent": self._percent,
        }

    def restore(self, saved: object) -> None:
        """Continue a saved session at the end of its run.

        Raises ActionError, ValueError or TypeError, and changes nothing, if this version cannot read the value.
        """
        match saved:
            case {"run": run, "is_frozen": bool(is_frozen), "percent": int(percent)}:
                shared = run_from_json(run)
                self._speed(percent)
                self._load_shared(shared)
                self._is_frozen = is_frozen
            case _:
                raise ActionError("this is not a saved session")

    def act(self, action: object) -> None:
        """Carry out an action of the page. Raises ActionError."""
        name, arguments = parse_action(action, _ACTIONS)
        self._catch_up()
        self._link = ""
        if name in RECORDED:
            self._record(name, **arguments)
        else:
            getattr(self, f"_{name}")(**arguments)

    def _record(self, name: str, **arguments: Any) -> None:
        self._run.act({"do": name, **arguments})
        self._target_ms = self._horizon_ms = self._run.cluster.now_ms

    # ---- which run is shown ------------------------------------------------------------------------------------------

    def _begin(self, lesson: int) -> None:
        if lesson not in LESSONS:
            raise ActionError(f"there is no lesson {lesson}")
        self._load(Script(_SEED, SIZE, lesson))

    def _end(self) -> None:
        self._load(Script(_SEED, self._size))

    def _restart(self) -> None:
        script = self._run.script
        if self._run.course:
            self._load(replace(script, actions=()))
        else:
            self._load(Script(random.randint(0, MAX_SEED), self._size, off=script.off))
            self._record("explore")

    def _switch(self, rule: str, on: bool) -> None:
        """Switch a rule on or off. A lesson then begins again, and a free experiment is replayed up to the present."""
        if rule not in SWITCHES:
            raise ActionError(f"the rules are {', '.join(SWITCHES)}")
        script = self._run.script
        was_frozen = self._is_frozen
        off = script.off - {rule} if on else script.off | {rule}
        if self._run.course:
            self._load(replace(script, off=off, actions=()))
        else:
            self._replay(replace(script, off=off), self._present_ms)
            self._is_frozen = was_frozen

    def _share(self) -> None:
        self._link = self.link()
        self._is_frozen |= not self._run.is_held

    def _open(self, link: str) -> None:
        self._load_shared(decode_link(link))

    def _load_shared(self, shared: SharedRun) -> None:
        self._load(shared.script, shared.time_ms)
        if shared.version != __version__:
            self._notice = "Another version of raftkv has made this link, so the run may differ from the original."

    # ---- time --------------------------------------------------------------------------------------------------------

    def _freeze(self) -> None:
        self._is_frozen = True

    def _play(self) -> None:
        self._is_frozen = False

    def _speed(self, percent: int) -> None:
        if not 1 <= percent <= _MAX_PERCENT:
            raise ActionError(f"the speed is between 1 and {_MAX_PERCENT} percent")
        self._percent = percent

    def _next(self) -> None:
        """Run until a message is sent or delivered, and then pause."""
        run = self._run
        network = self._run.cluster.network
        before = network.under_way()
        limit_ms = run.cluster.now_ms + _MAX_JUMP_MS
        self._is_frozen = True
        if run.is_held:
            self._record("step")
        while network.under_way() == before and run.advance(limit_ms):
            pass

    def _seek(self, time_ms: int) -> None:
        self._target_ms = max(self._run.began_ms, min(time_ms, self._horizon_ms))
        if self._target_ms < self._run.cluster.now_ms:
            self._replay(self._run.script, self._target_ms)
        self._is_frozen = True

    def _skip_to_end(self) -> None:
        self._target_ms = self._end_ms
