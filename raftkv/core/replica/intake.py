"""The stage of a replica in which writes wait before they reach the algorithm.

A write passes three queues, in this order:

    gathered    A leader with a slow disk waits for more writers, so that they share a sync (gathering.py).
    throttled   Writes would outrun a save or a comparison that is short of memory or disk space, or a save has
                failed for lack of space (headroom.py). At a follower, the leader's entries wait here.
    blocked     A new cluster's founders have yet to get their votes (raft/founders.py), its history has yet to begin,
                or a leader pauses.

To the algorithm, a held input has only arrived later. The held inputs keep their order, and their number is bounded by
the limits on what is in flight. `FollowerWaits` stays behind them, since it may be waiting for one. All other inputs
overtake them, so heartbeats, votes and reads are never delayed. So do settings while writes wait for the history, since
settings begin it. A follower whose entries are throttled marks its replies as busy (`Replica._send_all`).
"""

import math
from collections import deque
from collections.abc import Callable
from typing import Final

from raftkv.core.raft import founders
from raftkv.core.raft.core import Raft
from raftkv.core.raft.member import Leader
from raftkv.core.raft.messages import AppendEntries
from raftkv.core.raft.types import EntryKind, payload_bytes
from raftkv.core.replica.gathering import Gathering
from raftkv.core.replica.headroom import Headroom
from raftkv.core.replica.inputs import FollowerWaits, Input, Write, respond_not_leader
from raftkv.core.state.machine import StateMachine

_MOST_BYTES_PER_ROUND: Final = 4 << 20
"""The most bytes of throttled writes that one round releases. They are released in steps, while the files that the save
has replaced are being deleted."""


class Intake:
    """The held inputs. The replica's driver calls `admit` before each round, and `end_round` after it and its deferred
    sync. Within the round, the replica calls `blocks` and `unblock`. Only the holder of the replica's lock may call the
    methods."""

    def __init__(self, raft: Raft, machine: StateMachine, headroom: Headroom, expects_history: bool = False) -> None:
        """`expects_history`: the driver of a leader proposes the settings that begin the history. Writes wait for them,
        since an earlier revision would count as compacted."""
        self._expects_history = expects_history
        self._raft = raft
        self._machine = machine
        self.gathered: list[Input] = []
        self.throttled: deque[Input] = deque()
        self.blocked: list[Input] = []

        self.gathering = Gathering()
        self.may_gather = True
        """Only the simulator turns this off, so that its older seeds still replay the same runs."""
        self._gathers = False
        self._durable_index = 0
        """Whether the current round gathers writes, and the durable index at its start."""

        self.headroom = headroom
        self.retry_s = 0.005
        self.least_bytes_per_s = float(1 << 20)
        """Throttled inputs are reconsidered every `retry_s`. They pass at `least_bytes_per_s` even if the reader of the
        frozen state makes no progress."""
        self._retry_at = math.inf
        self._overdraft_at = 0.0
        """When the next throttled input may pass although there is no allowance."""

        self.paused_until = 0.0
        """See `pause`; 0: there is no pause."""

    def admit(self, inputs: list[Input], now: float) -> list[Input]:
        """Return the inputs to process in this round, including earlier ones."""
        raft = self._raft
        self._gathers = raft.disk_speed.is_slow and isinstance(raft.role, Leader) and self.may_gather
        if self._gathers or self.gathered:
            self._durable_index = raft.log.durable_index
            inputs = self._gather(inputs, now)
        if self.headroom.is_frozen or self.headroom.awaits_save or self.throttled:
            inputs = self._throttle(inputs, now)
        return inputs

    def end_round(self, clock: Callable[[], float]) -> None:
        if self._gathers and self._raft.log.durable_index != self._durable_index:
            self.gathering.synced(clock(), self._raft.disk_speed.sync_time, is_waiting=bool(self.gathered))

    def deadline(self) -> float:
        """When the next round is due without an input, for the algorithm or for the held inputs."""
        deadline = self._raft.deadline()
        if self.gathered:
            deadline = min(deadline, self.gathering.deadline)
        return min(deadline, self._retry_at) if self.throttled else deadline

    def abandon(self) -> None:
        """Refuse all held writes, oldest first."""
        for queue in self.blocked, self.throttled, self.gathered:
            held = [*queue]
            queue.clear()
            for item in held:
                respond_not_leader(item, 0)

    # ---- gathered ----------------------------------------------------------------------------------------------------

    def _gather(self, inputs: list[Input], now: float) -> list[Input]:
        gathered = self.gathered
        was_waiting = bool(gathered)
        admitted: list[Input] = []
        for item in inputs:
            if isinstance(item, Write):
                self.gathering.arrived(item.stream)
            is_held = isinstance(item, Write) or (bool(gathered) and isinstance(item, FollowerWaits))
            (gathered if is_held else admitted).append(item)
        if gathered and self.gathering.ends_wait(now, was_waiting):
            admitted += gathered
            gathered.clear()
        return admitted

    # ---- throttled ---------------------------------------------------------------------------------------------------

    def _throttle(self, inputs: list[Input], now: float) -> list[Input]:
        throttled = self.throttled
        allowance = self.headroom.allowance()
        if throttled:
            allowance = min(allowance, _MOST_BYTES_PER_ROUND)
        admitted: list[Input] = []
        total = 0
        while throttled and (total < allowance or now >= self._overdraft_at):
            size = _size_of(throttled[0])
            if total >= allowance:
                self._overdraft_at = max(self._overdraft_at, now - self.retry_s) + size / self.least_bytes_per_s
            admitted.append(throttled.popleft())
            total += size
        for item in inputs:
            size = _size_of(item)
            is_held = (size > 0 or _follows(item, throttled[-1])) if throttled else size > 0 and total >= allowance
            if is_held:
                throttled.append(item)
            else:
                admitted.append(item)
                total += size
        if self.headroom.is_frozen:
            self.headroom.admit(total)
        self._retry_at = now + self.retry_s
        return admitted

    # ---- blocked -----------------------------------------------------------------------------------------------------

    def pause(self, now: float) -> None:
        """Let a leader block new writes until its next heartbeat. Call this after a sync that has taken seconds.

        Its requests to equally slow followers have timed out meanwhile, so it needs a round trip before it can commit,
        or send them new entries. If it blocked in the next sync first, they would be idle, and start an election.
        """
        self.paused_until = now + self._raft.config.heartbeat_interval

    def blocks(self, item: Write | FollowerWaits) -> bool:
        """Hold the input if it has to wait, and return whether it does. The replica asks as it processes each input,
        since an earlier one of the round may have changed the answer."""
        if not isinstance(item, Write):
            is_blocked = bool(self.blocked)
        elif self.paused_until or self._awaits_founders():
            is_blocked = True
        elif self._expects_history and self.awaits_history():
            is_blocked = not _is_settings(item)
        else:
            is_blocked = bool(self.blocked)
        if is_blocked:
            self.blocked.append(item)
        return is_blocked

    def unblock(self, now: float) -> list[Input]:
        """Return the blocked inputs once they may go on."""
        if self.paused_until and self._may_end_pause(now):
            self.paused_until = 0.0
        if self.paused_until or self._awaits_founders():
            return []
        blocked, self.blocked = self.blocked, []
        if not self.awaits_history():
            return blocked
        self.blocked = [item for item in blocked if not _is_settings(item)]
        return [item for item in blocked if _is_settings(item)]

    def awaits_history(self) -> bool:
        if self._expects_history and self._machine.etcd_api_enabled:
            self._expects_history = False  # a history never ends
        return self._expects_history and isinstance(self._raft.role, Leader)

    def _may_end_pause(self, now: float) -> bool:
        raft = self._raft
        syncs_anyway = raft.log.last_index > raft.log.durable_index
        is_over = now >= self.paused_until or not isinstance(raft.role, Leader)
        return (is_over or syncs_anyway) and not raft.is_sync_deferred

    def _awaits_founders(self) -> bool:
        return not self._machine.revision and founders.are_awaited(self._raft)


def _is_settings(item: Input) -> bool:
    return isinstance(item, Write) and item.proposal.kind is EntryKind.SETTINGS


def _follows(item: Input, last: Input) -> bool:
    """Whether an input without entries has to stay behind the last throttled one. A leader asks with an empty request
    whether its entries have arrived, and would send them again if that request overtook them."""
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
