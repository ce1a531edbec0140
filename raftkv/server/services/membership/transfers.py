"""Carries out an operator's leadership transfer, and waits for a target that still catches up.

The calling thread waits, not the algorithm: the leader refuses such a target at once, and so goes on accepting writes.
"""

import time
from collections.abc import Callable
from typing import Final

from raftkv.core.replica.inputs import NotLeader, NotTransferred, TransferOutcome, Transferred, TransferRequest
from raftkv.server.services.host import Host
from raftkv.server.waiting import Slot

_PAUSE_S: Final = 0.05
_SHARE_FOR_WAITING: Final = 0.9
"""The share of the timeout in which the target may catch up. The rest is for the transfer itself, or for the refusal to
reach the caller."""


def transfer_when_ready(
    host: Host, target: int, seconds: float, call_timeout: float, is_wanted: Callable[[], bool] = lambda: True
) -> TransferOutcome | None:
    """Transfer the leadership to `target`, and retry while it catches up. Blocks the calling thread for at most
    `seconds`. Returns None if an attempt has no outcome by then, or within `call_timeout`: this member may be
    partitioned, and the caller should ask another.

    Once this function has begun to wait for the target, it retries after any refusal. A target that installs a snapshot
    may be silent for a while, and the leader may already be handing over to the target because of its priority."""
    began = time.monotonic()
    has_waited = False
    while True:
        slot = Slot[TransferOutcome]()
        host.submit(TransferRequest(target, slot.respond, by_operator=True, can_wait=True))
        outcome = slot.wait(min(began + seconds - time.monotonic(), call_timeout))
        if has_waited and target and outcome == NotLeader(target):
            return Transferred(target)
        may_wait = isinstance(outcome, NotTransferred) and (outcome.is_behind or (has_waited and outcome.was_refused))
        has_time = time.monotonic() + _PAUSE_S < began + _SHARE_FOR_WAITING * seconds
        if not (may_wait and has_time):
            return outcome
        has_waited = True
        time.sleep(_PAUSE_S)
        if not is_wanted():
            return outcome
