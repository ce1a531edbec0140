"""Mutants of the programs that run under a lock: they end with it, whatever happens."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_PROGRAMS = "cli/commands/programs.py"
_TEST_PROGRAMS = ("tests/cli/commands/test_programs.py",)
_TEST_LOCKS = ("tests/cli/commands/test_locks.py",)

PROGRAMS = [
    Mutant(
        "a program goes on after its lock was lost",
        (Patch(_PROGRAMS, "_watch_over", "if not remaining:", "if False:"),),
        _TEST_PROGRAMS,
    ),
    Mutant(
        "a program that was ended because its lock was lost counts as successful",
        (Patch(_PROGRAMS, "_watch_over", "if is_warned:", "if False:"),),
        _TEST_PROGRAMS,
    ),
    Mutant(
        "a program goes on without the client that held its lock",
        (Patch(_PROGRAMS, "", "read -r _ || kill", "read -r _ && kill"),),
        _TEST_LOCKS,
    ),
]
