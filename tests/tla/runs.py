"""Random runs of real members, recorded for TLC. A seed determines a run completely."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest import mock

from raftkv.raft import core
from raftkv.raft.messages import InstallSnapshot, Message
from raftkv.raft.types import Entry
from raftkv.replica.inputs import TransferRequest
from tests.raft.test_random_cluster import RandomRun
from tests.support.raft_cluster import Cluster
from tests.support.raft_member import Member
from tests.tla.recorder import Event, RecordedRaft, Recorder

SIZES = (3, 3, 5, 3, 4, 3, 2)
"""The seeds take turns with these numbers of members."""
DURATION = 15.0
"""Seconds of virtual time."""
MAX_ENTRIES = 60
"""Clients stop writing to a log of this length. Each message of raft.tla contains a whole log, so TLC slows down."""


@dataclass(frozen=True)
class Recording:
    seed: int
    size: int
    events: list[Event]
    counts: Counter[str]
    error: Exception | None
    """What ended the run early. The events are those before it."""


def record(seed: int, has_assertions: bool = True) -> Recording:
    """Record a run. Without assertions, invariants.py and the cluster's checks are switched off."""
    recorder = Recorder()
    size = SIZES[seed % len(SIZES)]
    replaced: dict[str, Any] = {"Raft": partial(RecordedRaft, recorder)}
    if not has_assertions:
        replaced |= {"check_state": lambda member: None, "check_transition": lambda before, after: None}
    # raft.tla begins in term 1.
    make_cluster = partial(RecordedCluster, recorder, has_assertions, term=1, has_incarnations=seed % 2 == 1)
    error = None
    with mock.patch.multiple(core, **replaced):
        try:
            ContestedRun(size, seed, make_cluster).run()
        except Exception as raised:
            error = raised
    return Recording(seed, size, recorder.trace(), recorder.counts, error)


class RecordedCluster(Cluster):
    def __init__(self, recorder: Recorder, has_assertions: bool, size: int, **options: Any) -> None:
        self._recorder = recorder
        self._has_assertions = has_assertions
        super().__init__(size, **options)

    def _applied(self, member: Member, entry: Entry) -> None:
        self._recorder.applied(member.id, entry)
        super()._applied(member, entry)

    def _require(self, holds: bool, what: str) -> None:
        if self._has_assertions:
            super()._require(holds, what)


class ContestedRun(RandomRun):
    """A run with the faults of `RandomRun`, but with fewer writes, and with rival candidates, isolated leaders,
    transfers and snapshots."""

    def run(self) -> None:
        while self.cluster.now < DURATION:
            self.cluster.run(self.rng.expovariate(1 / 0.04))
            self.next_step()

    def deliver(self, message: Message) -> Sequence[float]:
        delays = super().deliver(message)
        if isinstance(message, InstallSnapshot):
            # A late copy reaches a follower that has the snapshot's entries already, and perhaps later ones.
            return [*delays, self.rng.uniform(0.0, 0.5)]
        return delays

    def send_requests(self) -> None:
        rng = self.rng
        cluster = self.cluster
        ids = sorted(cluster.members)
        awake = [member for member in cluster.members.values() if member.is_up and not member.paused]
        if len(awake) >= 2 and rng.random() < 0.04:
            for rival in rng.sample(awake, 2):  # pre-votes would make two candidates in one term rare
                rival.raft.campaign(rival.clock(cluster.now))
                cluster.run_round(rival, [])
        for member in awake:
            dice = rng.random()
            if dice < 0.015 and member.machine.applied_index > member.raft.log.previous.index:
                cluster.compact(member.id)
            elif member.leads and dice < 0.04:
                cluster.hand_in(member.id, TransferRequest(rng.choice(ids), lambda outcome: None, by_operator=True))
            elif member.leads and dice < 0.09:
                cluster.heal()
                cluster.isolate(member.id, *rng.sample(ids, rng.randint(0, self.size // 2)))
            elif member.leads and dice < 0.3 and member.raft.log.last_index < MAX_ENTRIES:
                cluster.write(member.id, *(f"SET k {rng.random()}" for _ in range(rng.randint(1, 3))))
