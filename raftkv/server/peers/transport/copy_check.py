"""Checks that a candidate is the process at its member's address, and not a copy of that member's data directory.

A copy lacks the entries that the member has acknowledged since the copy was made, and a leader never learns that the
copy exists. So a voter calls the member's address, and asks which process listens there. That takes several round
trips, so it is done in advance, when the member's pings arrive (control_stream.py). A vote waits for the call only if
the candidate has just been started.
"""

import threading
from collections.abc import Callable
from typing import Final, NamedTuple

from raftkv.server.peers.transport.link import SilenceTimeout

_VALID_S: Final = 30.0
"""For how long the result of a check stays valid. The address may pass to another process, for example when a host name
changes."""
_RENEW_AFTER_S: Final = 10.0

type Identify = Callable[[str, float, Callable[[bytes | None], None]], object]
"""Takes an address, a silence timeout, and a function that gets the id of the process there, as in probe.py."""
type Done = Callable[[str], None]
"""Gets the reason to refuse the candidate; empty if there is none."""


class Claim(NamedTuple):
    """A process's claim that it listens at a member's address."""

    member: int
    address: str
    process: bytes


class CopyCheck:
    """Checks the claims of candidates, and caches the results. Safe from any thread. No method blocks."""

    def __init__(self, identify: Identify, timeout: float, clock: Callable[[], float]) -> None:
        self._identify = identify
        self._timeout = SilenceTimeout(timeout)
        self._clock = clock
        self._lock = threading.Lock()  # guards `_timeout` and the rest
        self._found: dict[str, tuple[bytes, float]] = {}
        """Address -> the process that has responded there, and when."""
        self._waiting: dict[str, list[tuple[Claim, Done]]] = {}
        """Address -> the claims that wait for the call to it."""

    def prepare(self, claim: Claim) -> None:
        """Check the claim in the background, unless that has been done recently."""
        if not self._holds(claim, _RENEW_AFTER_S) and claim.address not in self._waiting:
            self._call(claim, lambda refusal: None)

    def check(self, claim: Claim, done: Done) -> None:
        """Check the claim, and pass the result to `done`. That happens at once if the claim was confirmed recently."""
        if self._holds(claim, _VALID_S):
            done("")
        else:
            self._call(claim, done)

    def _holds(self, claim: Claim, seconds: float) -> bool:
        process, found_at = self._found.get(claim.address, (b"", 0.0))
        return bool(process) and process == claim.process and self._clock() - found_at < seconds

    def _call(self, claim: Claim, done: Done) -> None:
        with self._lock:
            is_first = claim.address not in self._waiting
            self._waiting.setdefault(claim.address, []).append((claim, done))
        if is_first:
            began = self._clock()
            self._identify(claim.address, self._timeout.seconds, lambda found: self._take(claim.address, began, found))

    def _take(self, address: str, began: float, process: bytes | None) -> None:
        now = self._clock()
        with self._lock:
            if process:
                self._timeout.replied(now - began, now)
                self._found[address] = process, now
            else:
                self._timeout.failed(now - began, now)
                self._found.pop(address, None)
            waiting = self._waiting.pop(address)
        for claim, done in waiting:
            done(_refusal(claim, process))


def _refusal(claim: Claim, found: bytes | None) -> str:
    where = f"the address of node {claim.member}, {claim.address}"
    if not found:
        return f"the voter gets no response at {where}; only the process there gets a vote"
    if found != claim.process:
        return (
            f"another process responds at {where}; only the process there gets a vote, not a copy of its data directory"
        )
    return ""
