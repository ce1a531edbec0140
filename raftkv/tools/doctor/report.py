"""The findings and the report of the command DOCTOR."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from typing import Final, NamedTuple, Self

from raftkv.tools.doctor.finding_table import FINDINGS, NOTICE, Exit

MAX_SHOWN: Final = 5


def lease_wait_text(milliseconds: int) -> str:
    """What a new leader waits for, as the end of a sentence about it."""
    return f"waits {math.ceil(milliseconds / 100) / 10:.1f} s more until the lease of an earlier leader has ended"


def sentence(clause: str) -> str:
    return f"{clause[0].upper()}{clause[1:]}."


def some(names: Sequence[str], limit: int = 5) -> str:
    return ", ".join(names[:limit]) + (f" and {len(names) - limit} more" if len(names) > limit else "")


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem that DOCTOR has found. The option `--json` prints the fields under these names."""

    level: str
    name: str
    """The kind of problem, such as `no_majority`: a key of `FINDINGS`."""
    problem: str
    mend: str
    """Advice on how to fix the problem."""
    members: Sequence[int] = ()
    """The ids of the members that have the problem; empty if the whole cluster has it."""

    @classmethod
    def of(cls, name: str, problem: str, mend: str, members: Sequence[int] = (), *, level: str = "") -> Self:
        """Make a finding of the kind `name`, at the level that its row declares unless `level` is given."""
        return cls(level or FINDINGS[name].level, name, problem, mend, members)


def first_few(findings: Iterable[Finding]) -> list[Finding]:
    """Keep the first few findings of one kind. The last of them says how many are left out."""
    rest = iter(findings)
    found = [*islice(rest, MAX_SHOWN)]
    if left_out := sum(1 for _ in rest):
        found[-1] = replace(found[-1], problem=f"{found[-1].problem}; {left_out} more of this kind are left out")
    return found


class Report(NamedTuple):
    findings: Sequence[Finding]
    """The most important one first."""
    summary: str
    """The cluster in a few words."""
    figures: Sequence[str] = ()
    """What the members have measured of their disks and links, a line each."""
    allows_notices: bool = False

    @property
    def has_failed(self) -> bool:
        """Whether DOCTOR exits with 1."""
        counted = (each for each in self.findings if not (self.allows_notices and each.level == NOTICE))
        return any(FINDINGS[each.name].exit is Exit.FAILS for each in counted)

    def text(self) -> str:
        if not self.findings:
            return "\n".join([f"all is well: {self.summary}", *self.figures])
        lines = [f"{each.level}: {each.problem}\n    {each.mend}" for each in self.findings]
        summary = f"({self.summary})" if self.has_failed else f"the checks pass, but read the notices: {self.summary}"
        return "\n".join([*lines, summary, *self.figures])
