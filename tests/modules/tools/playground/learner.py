"""Uses a session as the page does, on a clock of its own."""

from contextlib import suppress
from random import Random

from raftkv.tools.playground.actions import ON_CLUSTER, ActionError
from raftkv.tools.playground.session import PlaygroundSession

BROKEN = {
    "one-vote": ["Election Safety"],
    "up-to-date": ["Leader Completeness", "State Machine Safety", "Lost write", "Stale read"],
    "consistency": ["Log Matching", "State Machine Safety"],
    "current-term": ["Leader Completeness", "State Machine Safety"],
    "lease": ["Stale read"],
}
"""What the lesson of each rule breaks without it."""


class Learner:
    def __init__(self, size=5):
        self.now = 0.0
        self.session = PlaygroundSession(size, lambda: self.now)

    def view(self):
        while (view := self.session.view())["playground"]["is_replaying"]:
            pass
        return view

    def picture(self):
        """What two equal runs share."""
        view = self.view()
        return {**view, "run": "", "playground": [view["playground"][name] for name in ("requests", "violations")]}

    def do(self, name, **arguments):
        self.session.act({"do": name, **arguments})
        return self.view()

    def wait(self, seconds):
        self.now += seconds
        return self.view()

    def link(self):
        return self.do("share")["playground"]["link"]

    def take_steps(self, count=10, poll=30):
        view = self.view()
        for _ in range(count):
            if view["lesson"]["state"] == "ready":
                view = self.do("step")
            while view["lesson"]["state"] == "running":
                view = self.wait(poll)
        return view

    def play_at_random(self, seed, actions):
        rng, view = Random(seed), self.do("explore")
        for number in range(actions):
            ids = [member["id"] for member in view["members"]]
            leaders = [member["id"] for member in view["members"] if member["role"] == "leader"]
            values = {
                "node": rng.choice(ids + 3 * leaders),
                "nodes": rng.choices(ids, k=2),
                "message": rng.choice([flight["number"] for flight in view["flights"]] or [0]),
                "timers": rng.random() < 0.8,
                "ask_first": rng.random() < 0.5,
                "key": "pet",
                "value": f"ü{number}",
            }
            name = rng.choice([*ON_CLUSTER, *["write", "read", "restore"] * 3])
            with suppress(ActionError):
                self.session.act({"do": name, **{key: values[key] for key in ON_CLUSTER[name]}})
            view = self.wait(rng.choice([0, 0.3, 1, 5]))
            errors = [member["error"] for member in view["members"] if member["error"]]
            assert view["playground"]["off"] or not errors, f"seed {seed}: {errors}"
        return view
