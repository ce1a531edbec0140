"""Bugs that TLC has to reject without the help of our own assertions. They show that the mapping can fail."""

import importlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import reduce

import pytest

from tests.harness.mutants.catalogue import find
from tests.harness.mutants.mutant import Mutant, Patch
from tests.harness.tla.runs import Recording, record

SEEDS = range(1, 41)
"""The runs in which a control is tried, until TLC rejects one."""


@dataclass(frozen=True)
class Control:
    name: str
    patches: tuple[Patch, ...]
    rejected_at: str
    """The kind of event that shows the bug. A rejection at another kind does not count."""

    def changed_runs(self) -> Iterator[tuple[Recording, Recording]]:
        """The runs that the bug changes, each without it and with it."""
        for seed in SEEDS:
            correct = record(seed, has_assertions=False)
            with self._planted():
                faulty = record(seed, has_assertions=False)
            if faulty.events != correct.events[: len(faulty.events)]:
                yield correct, faulty

    @contextmanager
    def _planted(self) -> Iterator[None]:
        """Replace the code of the patched functions in this process."""
        sources = Mutant(self.name, self.patches).sources()
        with pytest.MonkeyPatch.context() as patcher:
            for patch in self.patches:
                module = importlib.import_module("raftkv." + patch.module.removesuffix(".py").replace("/", "."))
                namespace = {"__name__": module.__name__}
                exec(compile(sources[patch.module], patch.module, "exec"), namespace)
                first, *rest = patch.place.split(".")
                original = reduce(getattr, rest, getattr(module, first))
                patcher.setattr(original, "__code__", reduce(getattr, rest, namespace[first]).__code__)
            yield


def _patches_of(*mutants: str) -> tuple[Patch, ...]:
    return tuple(patch for mutant in find(mutants) for patch in mutant.patches)


_UNSAVED_VOTE = Patch(
    "core/replica/replica.py",
    "Replica._persist",
    "hard_state = ready.hard_state",
    "from dataclasses import replace\nhard_state = ready.hard_state and replace(ready.hard_state, voted_for=0)",
)
_OLD_REPLY = Patch(
    "core/raft/core.py",
    "Raft._settle_term",
    "return False  # replies",
    "return isinstance(message, AppendEntriesReply)  # replies",
)
_DISCARDED_SUFFIX = Patch(
    "core/raft/replication.py",
    "handle_install_snapshot",
    "if log.holds(snapshot.last):",
    "if snapshot.last.index <= log.committed_index:",
)

CONTROLS = (
    Control("figure 8's bug", _patches_of("an entry of an earlier term commits by counting"), "commit"),
    Control("an unsaved vote", (_UNSAVED_VOTE,), "state"),
    Control("a second vote", _patches_of("a member votes twice in a term"), "receive"),
    Control(
        "a wrong truncation",
        _patches_of("a follower truncates without a conflict", "a committed entry can be replaced"),
        "state",
    ),
    Control("a reply of an earlier term", (_OLD_REPLY,), "match"),
    Control("a snapshot that discards later entries", (_DISCARDED_SUFFIX,), "state"),
)
