"""Runs the simulator with some seeds until one finds a violation."""

from collections.abc import Iterable

from tests.harness.simulation.simulation import simulate


def first_violation(seeds: Iterable[int]) -> tuple[int, str] | None:
    """The first seed that finds a violation, and the violation."""
    for seed in seeds:
        try:
            violation = simulate(seed).violation
        except Exception as error:  # the bug may break the simulator itself
            violation = f"{type(error).__name__}: {error}"
        if violation:
            return seed, violation.splitlines()[0]
    return None
