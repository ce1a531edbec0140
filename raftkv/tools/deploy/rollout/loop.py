"""Shows the plan, takes its first step, and plans again, until no step is left."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final, Protocol

from raftkv.tools.console.program import Failed
from raftkv.tools.deploy.planning.observed import ObservedState
from raftkv.tools.deploy.planning.plan import NO_LEADER, Plan, plan
from raftkv.tools.deploy.planning.steps import Action, Step

_SETTLE_S: Final = 20.0
"""How long the members get after a step to elect a leader, or to read new certificates."""
_LEASE_MARGIN: Final = 1.25
"""The factor by which the wait for a lease is extended, since a member adds the assumed clock drift to the lease."""
_DISRUPTIVE: Final = (Action.START, Action.RESTART, Action.ADD, Action.REMOVE, Action.REVOKE, Action.UNINSTALL)


class Site(Protocol):
    """The folder, its machines and their cluster. All methods raise Failed."""

    def gather_facts(self) -> ObservedState:
        """Ask the machines and the members for their present state."""

    def begin(self) -> None:
        """Lock the machines. From now on, a machine whose lock is not held counts as unreachable."""

    def take(self, step: Step) -> None:
        """Carry out a step, and wait until it is complete."""

    def time(self) -> float:
        """Return the seconds of a monotonic clock."""

    def sleep(self, seconds: float) -> None:
        """Wait for this long on that clock."""


def lines_of(planned: Plan) -> Iterator[str]:
    """Yield the lines that show a plan to the operator."""
    if planned.steps:
        yield "The plan:"
    for number, step in enumerate(planned.steps, 1):
        yield f"{number:3}. {step}"
        yield from (f"       {each}" for each in step.changes)
    yield from (f"Warning: {each}" for each in planned.warnings)
    yield from (f"Problem: {each}" for each in planned.problems)


class Rollout:
    """One run of `raftkv apply` on a site."""

    def __init__(self, site: Site, say: Callable[[str], None], confirm: Callable[[], None]) -> None:
        """`confirm` raises an exception unless the operator agrees."""
        self._site = site
        self._say = say
        self._confirm = confirm
        self._done: list[Step] = []
        self._lease_s = 0.0
        self._last_start = site.time()  # an interrupted run may just have restarted a node

    def show(self) -> Plan:
        """Print and return the plan, without changing anything."""
        planned = self._shown(self._plan())
        if not planned.steps and not planned.problems:
            self._say("The machines match the folder, so there is nothing to do.")
        return planned

    def run(self) -> Plan:
        """Show the plan, ask for confirmation, and take the steps. Returns the last plan, which has no steps."""
        agreed = planned = self.show()
        if not agreed.steps:
            return agreed
        self._confirm()
        self._site.begin()
        while (planned := self._settled_plan(planned)).steps:
            step = planned.steps[0]
            if self._done[-1:] == [step] or self._done.count(step) > (step.action is not Action.RESTART):
                raise Failed(
                    f"{step}: the step completed, but the machine still differs from the plan; check "
                    "`raftkv-machine logs` on that machine"
                )
            if _goes_beyond(planned, agreed):
                self._say("The state of the cluster has changed, so there is a new plan.")
                agreed = self._shown(planned)
                self._confirm()
            elif step.action is Action.RESTART and (rest := self._rest_of_lease()) > 0:
                self._say(f"waiting {rest:.1f} s for the leases of restarted members to expire")
                self._site.sleep(rest)
            else:
                self._take(step)
        self._shown(planned._replace(warnings=[]))
        return planned

    def _take(self, step: Step) -> None:
        self._say(str(step))
        self._site.take(step)
        self._done.append(step)
        if step.action in (Action.START, Action.RESTART):
            self._last_start = self._site.time()

    def _rest_of_lease(self) -> float:
        """Return the seconds until the lease of the most recently started member expires.

        A restarted member assumes that it has just granted a lease, which would delay the next leader.
        """
        return self._last_start + self._lease_s * _LEASE_MARGIN - self._site.time()

    def _plan(self) -> Plan:
        observed = replace(self._site.gather_facts(), done=tuple(self._done))
        self._lease_s = max(self._lease_s, observed.lease_s)
        return plan(observed)

    def _settled_plan(self, former: Plan) -> Plan:
        deadline = self._site.time() + _SETTLE_S
        while True:
            planned = self._plan()
            expected = {*former.problems} - (set() if planned.steps else {NO_LEADER})
            if planned.is_refused or expected.issuperset(planned.problems) or self._site.time() >= deadline:
                return planned
            self._site.sleep(1.0)

    def _shown(self, planned: Plan) -> Plan:
        for line in lines_of(planned):
            self._say(line)
        return planned


def _goes_beyond(planned: Plan, agreed: Plan) -> bool:
    is_new = any(step.action in _DISRUPTIVE and step not in agreed.steps for step in planned.steps)
    return is_new or not {*planned.warnings} <= {*agreed.warnings}
