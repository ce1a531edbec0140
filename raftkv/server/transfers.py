"""Carries out an operator's leadership transfer, and waits for a target that still catches up.

The calling thread waits, not the algorithm: the leader refuses such a target at once, and so goes on accepting writes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from raftkv.replica.inputs import NotTransferred, TransferOutcome, TransferRequest
from raftkv.server.host import Host, Slot

_PAUSE_S: Final = 0.05
_SHARE_FOR_WAITING: Final = 0.9
"""The rest of the time is for the transfer itself, or for the refusal to reach the caller."""


def transfer_when_ready(
    host: Host, target: int, seconds: float, call_timeout: float, is_wanted: Callable[[], bool] = lambda: True
) -> TransferOutcome | None:
    """Blocks the calling thread for at most `seconds`. Returns None if an attempt has no outcome by then, or within
    `call_timeout`: this member may be cut off, and the caller should ask another."""
    began = time.monotonic()
    while True:
        slot = Slot[TransferOutcome]()
        host.submit(TransferRequest(target, slot.respond, by_operator=True, can_wait=True))
        outcome = slot.wait(min(began + seconds - time.monotonic(), call_timeout))
        has_time = time.monotonic() + _PAUSE_S < began + _SHARE_FOR_WAITING * seconds
        if not (isinstance(outcome, NotTransferred) and outcome.is_behind and has_time):
            return outcome
        time.sleep(_PAUSE_S)
        if not is_wanted():
            return outcome
