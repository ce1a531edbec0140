"""The checker's results, and their text."""

from collections.abc import Sequence
from dataclasses import dataclass

from tests.harness.linearizability.history import Operation, shown


@dataclass(frozen=True, slots=True)
class Violation:
    """Why the operations on one key can't be linearized."""

    key: bytes
    prefix: Sequence[Operation]
    """The shortest prefix that can't be linearized, by invocation. Operations that were unfinished at its end have an
    unknown outcome. If some prefixes are undecided, it is the shortest of the others."""
    culprit: Operation
    """The operation whose return ends the prefix."""
    linearization: Sequence[Operation]
    """An order for the prefix without that last return, and without unknown operations that never happened."""
    possible: Sequence[bytes | None]
    """The values that the culprit may have found in the key. Empty if the others are possible only if it did what it
    denies."""
    all_tried: bool
    """Whether `possible` is complete; otherwise there were too many candidates."""

    def __str__(self) -> str:
        """The last operations of the prefix, and what is wrong with the culprit."""
        start = self.prefix[0].invoked_at
        last = self.prefix[-20:]
        lines = [f"key {shown(self.key)} is not linearizable: {self.explanation}"]
        if len(last) < len(self.prefix):
            lines.append(f"    ({len(self.prefix) - len(last)} operations before these)")
        for operation in last:
            end = "" if operation.returned_at is None else f"{operation.returned_at - start:.6f}"
            mark = "  <-- impossible" if operation == self.culprit else ""
            lines.append(f"    {operation.invoked_at - start:12.6f} .. {end:12} {operation}{mark}")
        return "\n".join(lines)

    @property
    def explanation(self) -> str:
        """One sentence."""
        if not self.possible:
            return f"`{self.culprit}` contradicts what the others did and saw"
        values = " or ".join(map(shown, self.possible))
        only = "can only have found" if self.all_tried else "can have found, among others,"
        return f"`{self.culprit}`, but it {only} {values}"


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of `check`."""

    operations: int
    """All operations of the history, including those without influence on the verdict."""
    keys: int
    configurations: int
    """How many were searched, as a measure of the work."""
    violations: Sequence[Violation]
    undecided: Sequence[bytes]
    """Keys whose search reached its limit. They never count as a success."""

    @property
    def linearizable(self) -> bool:
        """Whether the operations on every key are known to be linearizable."""
        return not self.violations and not self.undecided

    def __str__(self) -> str:
        """The verdict as text."""
        what = f"{self.operations:,} operations on {self.keys:,} keys"
        if self.linearizable:
            return f"linearizable: {what}"
        lines = [f"NOT LINEARIZABLE: {what}" if self.violations else f"UNDECIDED: {what}"]
        lines += [f"key {shown(key)} needs more than the allowed number of configurations" for key in self.undecided]
        return "\n".join([*lines, *map(str, self.violations)])
