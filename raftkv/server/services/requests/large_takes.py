"""Lets the takes of large jobs enter the log in waves, so that other clients' writes pass between them.

A take (the operation that takes a job from a queue) is a few bytes in the log, so no limit on requests or on
replication slows it, but each member copies its job.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

_WAVE_BYTES: Final = 8 << 20


class LargeTakes:
    """Counts the bytes of the current wave, and resumes the postponed takes when it ends. Safe from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._proposed_bytes = 0
        self._waiting: list[Callable[[], None]] = []

    @property
    def is_full(self) -> bool:
        return self._proposed_bytes >= _WAVE_BYTES or bool(self._waiting)

    def after_wave(self, resume: Callable[[], None]) -> None:
        with self._lock:
            self._waiting.append(resume)
        self.add(0)  # the wave may have ended meanwhile

    def add(self, size: int) -> None:
        """Count the jobs of a proposed take. Call this again with the negative size once it has an outcome."""
        with self._lock:
            self._proposed_bytes += size
            if self._proposed_bytes:
                return
            waiting, self._waiting = self._waiting, []
        for resume in waiting:
            resume()
