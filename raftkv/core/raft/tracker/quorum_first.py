"""Sends new entries to a quorum first and to the other followers later.

An entry is committed once a quorum has it. If members share a machine, a disk or a network, the work of any further
follower delays the response to the client. So, of the voters, the leader sends a new entry at once only to those that
respond fastest, as many as form a quorum with it. The others are *delayed*: they get new entries in larger requests, at
the latest with the next heartbeat. But replication.py delays no follower whose clients wait for commits
(`Progress.is_waiting`). (In the literature: a thrifty leader. Moraru et al., *There Is More Consensus in Egalitarian
Parliaments*, 2013.)

Safety does not depend on when an entry is sent. So that progress does not depend on a few followers either, the leader
delays no follower

* if an entry was not committed in time: the limit is `thrifty_timeout`, or up to twice that, because the leader checks
  one entry at a time;
* if a call to one of the fastest followers has failed;
* while one of the fastest followers needs longer than `thrifty_timeout` to respond.
"""

import math
from collections.abc import Collection, Mapping
from typing import Final

from raftkv.core.raft.tracker.progress import Progress
from raftkv.core.raft.tracker.quorum import quorum_size

MAX_DELAYED_BYTES: Final = 32 << 10
"""Entries are delayed until they have this size together. Beyond that, larger requests save nothing: the follower has
more work with the entries than with the request."""
ENTRY_BYTES: Final = 100
"""The assumed size of an entry without its payload."""


class QuorumFirst:
    """Decides which followers a leader delays."""

    __slots__ = ("_awaited_index", "_bytes", "_timeout", "check_at", "choose_at", "delayed", "delayed_after")

    def __init__(self, thrifty_timeout: float) -> None:
        """`thrifty_timeout` is in seconds. If it is 0, no follower is delayed, as in the Raft paper (5.3)."""
        self._timeout = thrifty_timeout
        self.delayed: frozenset[int] = frozenset()
        self.delayed_after = 0
        """Only entries after this index are delayed. Delayed followers get the earlier ones at once."""
        self._bytes = 0
        """The size of the entries after `delayed_after`."""
        self._awaited_index = 0
        self.check_at = math.inf
        """When `_awaited_index` should have been committed."""
        self.choose_at = -math.inf
        """The leader calls `choose` when it sends the first heartbeats after this time."""

    def choose(
        self, leader: int, voters: Collection[int], progress: Mapping[int, Progress], last_index: int, now: float
    ) -> None:
        """Choose the followers to delay. They still get the entries up to `last_index` without delay."""
        self.send_to_all()
        if not self._timeout or leader not in voters:
            return
        response_time = {peer: progress[peer].response_time(now) for peer in voters if peer != leader}
        by_speed = sorted(response_time, key=response_time.__getitem__)
        needed = quorum_size(voters) - 1
        if all(response_time[peer] < self._timeout for peer in by_speed[:needed]):
            self.delayed = frozenset(by_speed[needed:])
            self.delayed_after = last_index
            self._bytes = 0

    def prefer(self, peer: int, progress: Mapping[int, Progress], voters: Collection[int], now: float) -> None:
        """Stop delaying a follower that gets the entries at once anyway, and delay another one in its place. Does
        nothing if the follower is too slow."""
        if peer in self.delayed and progress[peer].response_time(now) < self._timeout:
            for other in voters:
                if other in progress and other not in self.delayed and not progress[other].is_waiting:
                    self.delayed = self.delayed - {peer} | {other}
                    return

    def send_to_all(self) -> None:
        """Delay no follower until the next choice."""
        self.delayed = frozenset()
        self.check_at = math.inf

    def appended(self, index: int, size: int, now: float) -> None:
        """Record that the leader has appended an entry with a payload of `size` bytes."""
        self._bytes += size + ENTRY_BYTES
        if self._bytes >= MAX_DELAYED_BYTES:
            self.delayed_after = index
            self._bytes = 0
        if self.check_at == math.inf:
            self._awaited_index = index
            self.check_at = now + self._timeout

    def check(self, committed_index: int, last_index: int, now: float) -> None:
        """Call this at `check_at`. If the awaited entry is not committed yet, no follower is delayed any more."""
        if committed_index < self._awaited_index:
            self.send_to_all()
        else:
            is_waiting = committed_index < last_index
            self._awaited_index = last_index
            self.check_at = now + self._timeout if is_waiting else math.inf
