"""Finds out which test notices a mutant.

A test that fails by chance proves nothing. So the test must fail a second time with the bug, and pass without it:
`judge` does the first, and goes on with the other tests if it does not fail again; `confirm` does the second.
"""

import multiprocessing
import signal
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import cache
from typing import Final

from tests.harness.mutants.mutant import Mutant
from tests.harness.mutants.sandbox import Outcome, Sandbox

_SECONDS: Final = 300.0
"""For one run of pytest, or of the simulator."""
_MORE_SEEDS: Final = range(1, 101)
"""Tried if neither the tests nor the mutant's own seeds notice it."""
_LONG_FORM: Final = " (long form)"
"""Follows the name of a test that has failed in a long run. It has to pass in the same form without the bug."""

_LAYERS: Final = (
    ("tests/modules/core/raft/test_paper", "paper"),
    ("tests/modules/core/raft/test_dissertation", "paper"),
    ("tests/modules/core/storage/", "storage"),
    ("tests/modules/server/node/", "node"),
    ("tests/modules/server/api/", "node"),
    ("tests/modules/server/peers/", "node"),
    ("tests/modules/client/", "client"),
    ("tests/processes/", "processes"),
    ("seed ", "simulation"),
)
"""The kind of a test, by the beginning of its name; all others are unit tests."""


@dataclass(frozen=True)
class Verdict:
    """Whether a mutant is noticed."""

    mutant: Mutant
    killers: tuple[str, ...]
    """The tests that have noticed it: pytest's names for them, or `seed 17`."""
    trouble: str
    """Why nothing is known, if there are no killers."""
    seconds: float

    @property
    def outcome(self) -> str:
        """The verdict as the program prints it."""
        killed_by = "; ".join(f"{layer_of(killer)}: {killer}" for killer in self.killers)
        return f"{killed_by or self.trouble or 'SURVIVED'}  ({self.seconds:.1f} s)"


def layer_of(test: str) -> str:
    return next((layer for beginning, layer in _LAYERS if test.startswith(beginning)), "unit")


def workers(count: int) -> ProcessPoolExecutor:
    """Processes for `judge` and `confirm`, which need one of their own: see `Sandbox`."""
    return ProcessPoolExecutor(count, multiprocessing.get_context("spawn"), initializer=_start_worker)


def _start_worker() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the main process waits for this one
    sandbox()


@cache
def sandbox() -> Sandbox:
    """This process's."""
    return Sandbox()


def judge(mutant: Mutant, last_killer: str = "") -> Verdict:
    """Run the mutant's tests until one fails, and its seeds until one finds a violation.

    The test that killed it last time runs first, and long tests (tests/support/long_tests.py) only if no other does.
    """
    started = time.monotonic()
    found: list[Outcome] = []
    try:
        with sandbox().mutated(mutant):
            if mutant.tests:
                test = last_killer.removesuffix(_LONG_FORM)
                outcome = _find_test([test], are_long=test != last_killer) if test else Outcome()
                if not outcome.failed:
                    outcome = _find_test(mutant.tests)
                found.append(outcome if outcome != Outcome() else _find_test(mutant.tests, are_long=True))
            if mutant.seeds and not any(outcome.trouble for outcome in found):
                is_killed = any(outcome.failed for outcome in found)
                found.append(_find_seed(mutant.seeds if is_killed else [*mutant.seeds, *_MORE_SEEDS]))
    except (LookupError, SyntaxError) as error:
        found.append(Outcome(trouble=f"the patch does not fit: {error}"))
    killers = tuple(outcome.failed for outcome in found if outcome.failed)
    return Verdict(mutant, killers, "; ".join(o.trouble for o in found if o.trouble), time.monotonic() - started)


def _find_test(tests: Sequence[str], are_long: bool = False) -> Outcome:
    """The first test that fails, and fails again."""
    by_chance: list[str] = []
    while (found := sandbox().run_tests(tests, _SECONDS, by_chance, are_long)).failed:
        if sandbox().run_tests([found.failed], _SECONDS, are_long=are_long).failed:
            return Outcome(found.failed + _LONG_FORM) if are_long else found
        by_chance.append(found.failed)
    return found


def _find_seed(seeds: Sequence[int]) -> Outcome:
    """The first seed that finds a violation, and finds it again: otherwise the simulator is not deterministic."""
    found = sandbox().run_seeds(seeds, _SECONDS)
    if found.failed and not sandbox().run_seeds([_number(found.failed)], _SECONDS).failed:
        return Outcome(trouble=f"{found.failed} has found a violation once, and not again")
    return found


def _number(seed: str) -> int:
    return int(seed.removeprefix("seed "))


def confirm(killers: Sequence[str]) -> str:
    """Run these tests and seeds without any bug. Returns what is wrong; nothing if all of them pass."""
    seeds = [_number(killer) for killer in killers if layer_of(killer) == "simulation"]
    tests = [killer for killer in killers if layer_of(killer) != "simulation"]
    outcome = Outcome()
    for are_long in (False, True):
        names = [test.removesuffix(_LONG_FORM) for test in tests if test.endswith(_LONG_FORM) == are_long]
        if names and outcome == Outcome():
            outcome = sandbox().run_tests(names, _SECONDS + 10.0 * len(names), are_long=are_long)
    if seeds and outcome == Outcome():
        outcome = sandbox().run_seeds(seeds, _SECONDS)
    return outcome.trouble or (f"{outcome.failed} fails without any mutant" if outcome.failed else "")
