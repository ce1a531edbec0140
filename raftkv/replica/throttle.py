"""Delays writes while they would outrun a save or a comparison that is short of memory or disk space (headroom.py).

A leader delays its clients' writes, and a follower the leader's entries. All other inputs pass, so heartbeats, votes
and reads are not delayed. The throttle stands before the replica: to the algorithm, a delayed input has only arrived
later. The delayed inputs keep their order, and their number is bounded by the limits on what is in flight.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import replace
from typing import Final

from raftkv.raft.messages import AppendEntries, AppendEntriesReply, Reply
from raftkv.raft.types import payload_bytes
from raftkv.replica.headroom import Headroom
from raftkv.replica.inputs import FollowerWaits, Input, Write

_MOST_BYTES_PER_ROUND: Final = 4 << 20
"""The most bytes of delayed writes that one round releases. They are released in steps, while the files that the save
has replaced are being deleted."""


class Throttle:
    """The queue of delayed inputs in front of a replica. Only the holder of the replica's lock may call the methods."""

    def __init__(self, headroom: Headroom, retry_s: float = 0.005, least_bytes_per_s: float = 1 << 20) -> None:
        """Delayed inputs are reconsidered every `retry_s`. They pass at `least_bytes_per_s` even if the reader of the
        frozen state makes no progress."""
        self._headroom = headroom
        self._retry_s = retry_s
        self._least_bytes_per_s = least_bytes_per_s
        self.delayed: deque[Input] = deque()
        self.deadline = math.inf
        """When to call `admit` again, even without inputs."""
        self._overdraft_at = 0.0
        """When the next input may pass although there is no allowance."""

    def admit(self, inputs: list[Input], now: float) -> list[Input]:
        """Return the inputs to process now, including earlier ones. The caller may skip this while the state is not
        frozen and nothing is `delayed`."""
        allowance = self._headroom.allowance()
        if self.delayed:
            allowance = min(allowance, _MOST_BYTES_PER_ROUND)
        admitted: list[Input] = []
        total = 0
        while self.delayed and (total < allowance or now >= self._overdraft_at):
            size = _size_of(self.delayed[0])
            if total >= allowance:
                self._overdraft_at = max(self._overdraft_at, now - self._retry_s) + size / self._least_bytes_per_s
            admitted.append(self.delayed.popleft())
            total += size
        for item in inputs:
            size = _size_of(item)
            must_wait = (size > 0 or self._follows_delayed(item)) if self.delayed else size > 0 and total >= allowance
            if must_wait:
                self.delayed.append(item)
            else:
                admitted.append(item)
                total += size
        if self._headroom.is_frozen:
            self._headroom.admit(total)
        self.deadline = now + self._retry_s if self.delayed else math.inf
        return admitted

    def marked(self, reply: Reply) -> Reply:
        """Return the reply to send while inputs are `delayed`. It says so, or the leader would take its entries for
        lost (raft/stalls.py)."""
        return replace(reply, is_busy=True) if isinstance(reply, AppendEntriesReply) else reply

    def _follows_delayed(self, item: Input) -> bool:
        """Whether this input without entries has to stay behind the delayed ones. A leader asks with an empty request
        whether its entries have arrived, and would send them again if that request overtook them."""
        last = self.delayed[-1]
        if isinstance(item, AppendEntries) and isinstance(last, AppendEntries):
            return item.term == last.term and item.prev.index == last.prev.index + len(last.entries)
        return isinstance(item, FollowerWaits)


def _size_of(item: Input) -> int:
    """The bytes that an input adds to the log; at least 1 if it adds an entry."""
    if isinstance(item, Write):
        return len(item.proposal.payload) + 1
    if isinstance(item, AppendEntries):
        return payload_bytes(item.entries) + len(item.entries)
    return 0
