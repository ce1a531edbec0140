"""Mutants of counters, work queues, and the client in forked processes."""

from __future__ import annotations

from tests.mutants.mutant import Mutant, Patch

_QUEUES = "client/coordination/queues.py"
_TEST_QUEUES = ("tests/client/coordination/test_queues.py",)
_TEST_DATA = ("tests/client/keys/test_everyday_data.py",)
_TEST_FORKS = (
    "tests/client/programs/test_processes.py::test_child_has_the_client_and_its_mirror_but_not_what_the_parent_holds",
)

EVERYDAY_DATA = [
    Mutant(
        "an increment needs no right to read",
        (Patch("server/access/permissions.py", "permissions_of_operation", " | Code.INCREMENT", ""),),
        _TEST_DATA,
    ),
    Mutant(
        "an increment removes the time to live",
        (Patch("state/store.py", "Store.execute", "LEASED and code != _INCREMENT", "LEASED"),),
        _TEST_DATA,
    ),
    Mutant(
        "an increment is applied in an entry that earlier members refuse",
        (Patch("state/machine.py", "StateMachine._apply_operations", "if _INCREMENT in codes and", "if False and"),),
        ("tests/state/test_increments.py",),
    ),
    Mutant(
        "two workers hold the same job",
        (Patch(_QUEUES, "_JobTicket._take", ", Absent(self.key).compare()", ""),),
        _TEST_QUEUES,
    ),
    Mutant(
        "a job is acknowledged although its worker has raised an exception",
        (Patch(_QUEUES, "AsyncJob.__aexit__", "if kind else", "if False else"),),
        _TEST_QUEUES,
    ),
    Mutant(
        "a forked process can write with its parent's lock",
        (
            Patch(
                "client/coordination/holding.py",
                "AsyncHolding.holder",
                "self._renewer.is_inherited(self._epoch)",
                "False",
            ),
        ),
        _TEST_FORKS,
    ),
    Mutant(
        "a forked process reads its parent's old mirror",
        (Patch("client/watches/mirror.py", "_Copy._current", "if self._is_inherited():", "if False:"),),
        _TEST_FORKS,
    ),
]
