"""What the command DOCTOR has found."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

CRITICAL: Final = "critical"
"""Clients fail now, or data are at risk."""
WARNING: Final = "warning"
"""Nothing fails yet."""
NOTICE: Final = "notice"
"""Worth knowing."""
LEVELS: Final = (CRITICAL, WARNING, NOTICE)
_OF_APPLICATIONS: Final = ("no_worker", "jobs_expired", "job_returns", "long_hold", "denied")
"""These leave the exit status 0: a long task must not stop a script that restarts the members."""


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
    """The kind of problem, such as `no_majority`. Later versions keep these names, since programs may use them."""
    problem: str
    mend: str
    """What to do."""
    members: Sequence[int] = ()
    """The ids of the members that have the problem; empty if the whole cluster has it."""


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
        return any(
            each.level != NOTICE or not (self.allows_notices or each.name in _OF_APPLICATIONS) for each in self.findings
        )

    def text(self) -> str:
        if not self.findings:
            return "\n".join([f"all is well: {self.summary}", *self.figures])
        lines = [f"{each.level}: {each.problem}\n    {each.mend}" for each in self.findings]
        summary = f"({self.summary})" if self.has_failed else f"the checks pass, but read the notices: {self.summary}"
        return "\n".join([*lines, summary, *self.figures])
