"""Random runs of real members, recorded for TLC. A seed determines a run completely."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any
from unittest import mock

from raftkv.core.raft import core
from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, InstallSnapshot, Message, RequestVote
from raftkv.core.raft.types import Config, Entry
from raftkv.core.replica.inputs import TransferRequest
from tests.harness.tla.recorder import Event, RecordedRaft, Recorder
from tests.modules.core.raft.test_random_cluster import RandomRun
from tests.support.raft_cluster import Cluster, on_time
from tests.support.raft_member import Member

SIZES = (3, 3, 5, 3, 4, 3, 2)
"""The seeds take turns with these numbers of members."""
DIRECTED_EVERY = 7
"""The multiples of this seed begin with the directed steps of `DirectedRun`. They have three members."""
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
    kind = ContestedRun if seed % DIRECTED_EVERY else DirectedRun
    error = None
    with mock.patch.multiple(core, **replaced):
        try:
            kind(size, seed, make_cluster).run()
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


class DirectedRun(ContestedRun):
    """A run that begins with two situations to which random faults hardly ever lead."""

    def __post_init__(self) -> None:
        make_cluster = self.make_cluster

        def with_pipelining(size: int, config: Config, **options: Any) -> Cluster:
            """Each entry gets a request of its own, which does not wait for the one before it."""
            return make_cluster(size, config=replace(config, max_append_bytes=1, max_appends_in_flight=5), **options)

        self.make_cluster = with_pipelining
        super().__post_init__()

    def run(self) -> None:
        self.cluster.network = on_time
        late_reply = self._overtake_snapshot()
        self._deliver_reply_of_earlier_term(late_reply)
        self.cluster.network = self.deliver
        super().run()

    def _overtake_snapshot(self) -> AppendEntriesReply:
        """A snapshot reaches a follower that has later, matching entries. Returns a reply that is still on its way."""
        cluster = self.cluster
        leader = cluster.run_until_serving()
        cluster.run(0.2)
        follower = min(cluster.members.keys() - {leader.id})
        first = leader.raft.log.last_index + 1
        appends: list[AppendEntries] = []
        replies: list[AppendEntriesReply] = []

        def hold(message: Message) -> Sequence[float]:
            if isinstance(message, AppendEntriesReply) and (message.match_index >= first or not message.success):
                replies.append(message)
            elif isinstance(message, AppendEntries) and message.entries and message.recipient == follower:
                appends.append(message)
            else:
                return on_time(message)
            return ()

        def held_reply(is_wanted: Callable[[AppendEntriesReply], bool]) -> AppendEntriesReply:
            assert cluster.run_until(lambda: any(map(is_wanted, replies)), within=2.0), cluster.tail()
            return next(filter(is_wanted, replies))

        def lose_appends(message: Message) -> Sequence[float]:
            return () if isinstance(message, AppendEntries) else on_time(message)

        # A heartbeat overtakes two entries on their way to the follower, which rejects it and then gets them.
        cluster.network = hold
        cluster.write(leader.id, "SET k 1", "SET k 2")
        acknowledgement = held_reply(lambda reply: reply.match_index == first)
        rejection = held_reply(lambda reply: not reply.success)
        for request in appends:
            cluster.hand_in(follower, request)
        # The leader learns of one copy of the first entry, commits it and compacts it.
        cluster.network = lose_appends
        cluster.hand_in(leader.id, acknowledgement)
        cluster.compact(leader.id)
        # The late rejection asks for that entry, so the leader sends its snapshot.
        cluster.hand_in(leader.id, rejection)
        cluster.run(0.05)
        return replies[-1]

    def _deliver_reply_of_earlier_term(self, reply: AppendEntriesReply) -> None:
        """The leader loses its quorum and is elected again. Then it gets this reply, before any of its new term."""
        cluster = self.cluster
        leader = cluster.members[reply.recipient]

        def elect_only_leader(message: Message) -> Sequence[float]:
            is_rival = isinstance(message, RequestVote) and message.sender != leader.id
            return () if is_rival or isinstance(message, AppendEntries) else on_time(message)

        cluster.network = elect_only_leader
        assert cluster.run_until(lambda: leader.leads and leader.raft.current_term > reply.term), cluster.tail()
        cluster.hand_in(leader.id, reply)
