"""A program whose calls wait without a timeout (waiter_program.py), and what must hold for it."""

import signal
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from tests.harness.nemesis.lock_programs import Program
from tests.harness.nemesis.waiter_program import CALLS

_RECOVERY_S: Final = 90.0


class Watched(Program):
    """A program that must not end by itself."""

    is_immortal = False
    """Faults pause it, but do not kill it."""
    has_died = False

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def start(self) -> None:
        if not (self.is_immortal and self._process):
            super().start()

    def send(self, number: signal.Signals) -> None:
        self.has_died |= not self.is_running
        if not (self.is_immortal and number == signal.SIGKILL):
            super().send(number)

    def failures(self) -> list[str]:
        """Call this after the program has ended."""
        text = self.errors.read_text(errors="replace")
        has_failed = self.has_died or "Traceback" in text or "did not end" in text
        return [f"{self.name}: {text[-500:] or 'has ended'}"] if has_failed else []


class Waiters:
    def __init__(self, addresses: Sequence[str], directory: Path) -> None:
        self.program = Watched("waiters", addresses, directory, "waiter_program")
        self.program.is_immortal = True
        self._stuck = {call.__name__ for call in CALLS}

    def start(self) -> None:
        self.program.log.touch()
        self.program.start()

    def stop(self) -> None:
        """Call this when the faults are over. It first waits until each call has returned once more."""
        self.program.send(signal.SIGCONT)
        before, deadline = len(self._returns()), time.monotonic() + _RECOVERY_S
        while self._stuck and self.program.is_running and time.monotonic() < deadline:
            time.sleep(0.2)
            self._stuck -= {*self._returns()[before:]}
        self.program.send(signal.SIGTERM)
        self.program.wait()

    def examine(self) -> Iterator[tuple[str, list[str], str]]:
        """As EtcdClients.examine."""
        calls = f"{len(self._returns())} calls"
        yield "no call that waits without a timeout has raised", self.program.failures(), calls
        yield "all waiting calls go on after the faults", [f"{name} does not" for name in sorted(self._stuck)], calls

    def _returns(self) -> list[str]:
        return self.program.log.read_text().split()
