"""Remembers which test has killed each mutant, so that a later run tries this test first, or need not try the mutant.

A record holds as long as the mutant's code and the file of the test stay the same. A test that has killed a mutant must
also pass without one. Since this is checked at the end of a run, a run that was interrupted leaves it to the next.
"""

import hashlib
import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from tests.harness.mutants.mutant import ROOT, Mutant


@dataclass(frozen=True)
class Record:
    killers: tuple[str, ...]
    state: str
    """A hash of the mutant's code and the killers' files."""
    is_confirmed: bool = False
    """The killers pass without the mutant."""


class Records:
    def __init__(self, file: Path) -> None:
        self._file = file
        saved = json.loads(file.read_text()) if file.exists() else {}
        self._records = {
            name: Record(tuple(each["killers"]), each["state"], each["is_confirmed"])
            for name, each in saved.items()
            if isinstance(each, dict)
        }

    def killer_of(self, mutant: Mutant) -> str:
        """The test that killed it last, which may not exist any more; empty: none is known."""
        record = self._records.get(mutant.name)
        return next((each for each in record.killers if not each.startswith("seed ")), "") if record else ""

    def holds(self, mutant: Mutant) -> bool:
        """Whether the mutant has been killed, and neither its code nor the killers' files have changed since."""
        record = self._records.get(mutant.name)
        return record is not None and record.state == _state(mutant, record.killers)

    def add(self, mutant: Mutant, killers: tuple[str, ...]) -> None:
        self._records[mutant.name] = Record(killers, _state(mutant, killers))
        self._save()

    def unconfirmed(self, mutants: Iterable[Mutant]) -> set[str]:
        """The killers of these mutants of which it is not known whether they pass without a mutant. Records that no
        longer hold are left out, since their tests may not exist any more."""
        found = ((mutant, self._records.get(mutant.name)) for mutant in mutants)
        left = (record for mutant, record in found if record and not record.is_confirmed and self.holds(mutant))
        return {killer for record in left for killer in record.killers}

    def confirm(self, killers: Iterable[str]) -> None:
        passing = {*killers}
        for name, record in self._records.items():
            if passing.issuperset(record.killers):
                self._records[name] = replace(record, is_confirmed=True)
        self._save()

    def _save(self) -> None:
        self._file.write_text(json.dumps({name: asdict(record) for name, record in self._records.items()}))


def _state(mutant: Mutant, killers: Iterable[str]) -> str:
    """Empty if the mutant's patches no longer fit, or a killer's file is gone."""
    files = sorted({killer.partition("::")[0] for killer in killers if not killer.startswith("seed ")})
    try:
        parts = [*mutant.sources().values(), *((ROOT / file).read_text() for file in files)]
    except LookupError, SyntaxError, OSError:
        return ""
    return hashlib.sha256("\0".join(parts).encode()).hexdigest()
