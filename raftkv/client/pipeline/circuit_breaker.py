"""Lets the calls of a client with `fail_fast` fail at once while the cluster is down."""

from dataclasses import dataclass
from typing import Final

_PAUSE_S: Final = 1.0
"""If a step is late by this time, the process has been frozen, as a serverless function is between two requests."""
_TRIAL_S: Final = 1.0
"""How long the process has to run after a pause before its probes count as evidence of an outage again."""


@dataclass(slots=True)
class CircuitBreaker:
    is_enabled: bool
    timeout: float
    waiting_since: float = 0.0
    """Since when calls have waited without a successful response."""
    why_open: str = ""
    """The error text with which calls fail while the breaker is open; empty while it is closed. The driver probes the
    cluster meanwhile, and clears the text when the cluster responds."""
    _probed_at: float = 0.0
    """The time of the last step while the breaker was open."""
    _trial_until: float = 0.0

    def on_timeout(self, text: str, now: float) -> None:
        # Open only after about a whole timeout without a response. Some calls, such as repeated renewals, have a
        # shorter deadline, which an ordinary election outlasts.
        if self.is_enabled and now - self.waiting_since >= 0.9 * self.timeout:
            self.why_open = f"the cluster is down (fail_fast): {text}"
            self._probed_at = now

    def on_step(self, now: float, tick_s: float) -> None:
        """Detect a pause of the process. Call this at each step while the breaker is open. `tick_s` is the usual time
        between two steps."""
        if now > self._probed_at + tick_s + _PAUSE_S:
            self._trial_until = now + _TRIAL_S
        self._probed_at = now

    @property
    def is_current(self) -> bool:
        """Whether recent probes confirm the outage. If not, calls are let through: a process that runs only during its
        calls would never have the time to find the cluster again."""
        return self._probed_at >= self._trial_until
