"""Drives one real `Replica` from its start to its crash, with storage in memory and the playground's clock."""

import math
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Any, Final, cast

from raftkv.core.raft.member import Follower, Leader
from raftkv.core.raft.messages import InstallSnapshot, Message
from raftkv.core.raft.types import Config, Configuration, Entry
from raftkv.core.replica.inputs import Input, Query, Served, SnapshotReceived
from raftkv.core.replica.replica import Replica
from raftkv.core.replica.saving import Save, load_snapshot, write_snapshot
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from raftkv.core.storage.interface import LogStorage
from raftkv.core.storage.memory import MemoryStorage
from raftkv.server.web.member_view import describe_member
from raftkv.tools.playground.labels import MAX_LETTERS, label_of

CONFIG: Final = Config(
    election_timeout=4.0, heartbeat_interval=1.0, lease_duration=3.0, append_timeout=2.0, thrifty_timeout=0.0
)
"""Elections and heartbeats are about ten times slower than usual, so that a person can follow them."""
_POLICY: Final = SnapshotPolicy(log_entries=300, kept_log_bytes=0)
_KEYS_SHOWN: Final = 50


@dataclass
class ElectionSettings:
    has_timers: bool = True
    """Whether election timers run. If not, a follower's timer runs out only when the learner says so."""
    asks_first: bool = True
    """Whether candidates ask for pre-votes first. If not, elections run as in section 5 of the Raft paper."""


class PlayNode:
    def __init__(
        self,
        disk: MemoryStorage,
        elections: ElectionSettings,
        rng: Random,
        now: float,
        send: Callable[[Message, bytes], None],
    ) -> None:
        self.disk = disk
        self.id = disk.identity.member_id
        self.state = "up"
        """One of up, paused and stopped. A stopped node is kept only for display, and a new PlayNode replaces it at a
        restart."""
        self.error = ""
        """Why the node has stopped itself; empty if it has not."""
        self.inbox: list[Input] = []
        """The inputs that wait for its next round, or for the end of its pause."""
        self._storage = storage = cast(LogStorage, disk)
        self._elections = elections
        self._transmit = send
        self._has_expired = False
        self.machine = machine = StateMachine()
        load_snapshot(storage, machine)
        for entry in storage.replay():
            machine.apply(entry)
        founders = Configuration(frozenset(disk.identity.members))
        self.replica = Replica(
            founders, self.id, CONFIG, storage, machine, rng, now, self._send, lambda line: None, _POLICY, self
        )
        self.raft = self.replica.raft

    @property
    def leads(self) -> bool:
        return self.state == "up" and isinstance(self.raft.role, Leader)

    def deadline(self) -> float:
        if self.state != "up":
            return math.inf
        return 0.0 if self.inbox else self.raft.deadline()

    def run(self, now: float) -> None:
        """Process the inbox, and all that is due."""
        # The learner's faults look like a slow network, so an adaptive election timeout would grow to minutes.
        self.raft.reset_election_timeout()
        inputs, self.inbox = self.inbox, []
        self.replica.step([item for item in inputs if not self._serve_under_lease(item, now)], now)
        self._set_timer(now)
        while self.replica.run_round([], now):
            pass
        self._set_timer(now)  # the round may have changed its role

    def _serve_under_lease(self, item: Input, now: float) -> bool:
        """Serve a read under the leader's lease if possible, and return whether it was served.

        As on a real node, such a read does not wait for other inputs.
        """
        if not isinstance(item, Query) or self.replica.read_without_lock(item.keys, lambda: now) is None:
            return False
        item.caller.respond(Served(item.read(self.machine)))
        return True

    def put_off_heartbeat(self) -> None:
        self.raft.skip_heartbeat()

    def expire(self) -> None:
        self._has_expired = True

    def _set_timer(self, now: float) -> None:
        raft = self.raft
        role = self.raft.role
        elections = self._elections
        has_expired, self._has_expired = self._has_expired, False
        if isinstance(role, Leader):
            return
        if has_expired:
            raft.set_election_deadline(now, now)
        elif not elections.has_timers and (isinstance(role, Follower) or not elections.asks_first):
            raft.set_election_deadline(math.inf, now)
        elif role.election_deadline == math.inf:
            raft.set_election_deadline(None, now)
        if now >= role.election_deadline and not elections.asks_first:
            raft.campaign(now)

    # ---- messages and snapshots --------------------------------------------------------------------------------------

    def _send(self, message: Message) -> None:
        identity = self.disk.identity
        snapshot = b""
        if isinstance(message, InstallSnapshot):
            snapshot = self.disk.open_snapshot().read(0, self.disk.snapshot_bytes)
        self._transmit(replace(message, incarnation=identity.incarnation, joined=identity.joined), snapshot)

    def input_for(self, message: Message, snapshot: bytes) -> Input:
        if not isinstance(message, InstallSnapshot):
            return message
        writer = self.disk.begin_snapshot()
        writer.write(snapshot)
        writer.finish()
        meta, state = decode(writer)
        return SnapshotReceived(replace(message, snapshot=meta), writer, state)

    def save(self, save: Save) -> None:
        """Implements `Saver`."""
        steps = write_snapshot(save, self._storage)
        try:
            while True:
                next(steps)
        except StopIteration as end:
            self.inbox.append(end.value)

    def clean(self) -> None:
        """Implements `Saver`. Memory has no files to delete."""

    # ---- what can be seen --------------------------------------------------------------------------------------------

    def entries(self, first: int = 1) -> Sequence[Entry]:
        """The entries on its disk from this index on, unless they are compacted."""
        first, last = max(first, self.disk.first_index()), self.disk.last_index()
        return self.disk.entries(first, last, sys.maxsize) if first <= last else ()

    def describe(self, now: float) -> dict[str, Any]:
        """Return an `ObservedMember`, extended by the contents of the entries and of the keys."""
        member = describe_member(self.replica, "in memory", now)
        keys = sorted(self.machine.all_keys())
        pairs = [(key + b"=" + (self.machine.get(key) or b"")).decode()[:MAX_LETTERS] for key in keys[:_KEYS_SHOWN]]
        return {
            **member,
            "state": self.state,
            "error": self.error,
            "election": None if member["election"] == math.inf else member["election"],
            "entries": {f"{entry.index}/{entry.term}": label_of(entry) for entry in self.entries()},
            "keys": pairs + [f"and {len(keys) - _KEYS_SHOWN} more"] * (len(keys) > _KEYS_SHOWN),
        }
