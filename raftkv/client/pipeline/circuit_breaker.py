"""Lets the calls of a client with `fail_fast` fail at once while the cluster is down."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class CircuitBreaker:
    is_enabled: bool
    timeout: float
    waiting_since: float = 0.0
    """Since when calls have waited without a successful response."""
    why_open: str = ""
    """The error text while calls fail at once. The driver then probes the cluster, and clears it."""

    def on_timeout(self, text: str, now: float) -> None:
        # Some calls, such as renewals, have a deadline that an election outlasts.
        if self.is_enabled and now - self.waiting_since >= 0.9 * self.timeout:
            self.why_open = f"the cluster is down (fail_fast): {text}"
