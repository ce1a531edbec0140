"""Lets a test see the runs of its tasks, and hold them up, without the cluster."""

import time
from pathlib import Path


def pass_gate(gate: str) -> str:
    """Count a run, and wait until the file `gate` exists."""
    with open(f"{gate}.runs", "a") as runs:
        runs.write("x")
    while not Path(gate).exists():
        time.sleep(0.02)
    return "passed"


class Gate:
    def __init__(self, path: Path, is_open: bool = False) -> None:
        self.name, self.open, self._runs = str(path), path.touch, Path(f"{path}.runs")
        self._runs.touch()
        if is_open:
            self.open()

    @property
    def runs(self) -> int:
        return len(self._runs.read_text())
