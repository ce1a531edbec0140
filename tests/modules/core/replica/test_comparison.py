"""Replicas compare their states. The test carries their messages, and lets time pass."""

import math
import random
from collections import deque

import pytest

from raftkv.core.raft.messages import InstallSnapshot
from raftkv.core.raft.types import Config, Configuration, Entry, EntryKind, HardState, Proposal
from raftkv.core.replica.comparison import (
    ALARM_AFTER,
    NO_REPLY,
    TICK,
    Comparison,
    HashReply,
    HashRequest,
    Verdict,
    compare_hashes,
)
from raftkv.core.replica.inputs import SnapshotReceived, SnapshotRequest, TransferRequest, Write
from raftkv.core.replica.replica import Replica
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from raftkv.core.state.state_hash import hash_state
from tests.support.lone_replica import ManualSaver
from tests.support.long_tests import slow_test, slow_variants
from tests.support.memory_storage import MemoryStorage
from tests.support.raft_member import Response
from tests.support.snapshots import BytesSource, encoded, file_with
from tests.support.steps import finish

INTERVAL = 100.0
STEPS_IN_TICK = 5


class Member:
    """Its first entry has set a key to `value`. So members with different values have diverged."""

    def __init__(self, cluster, id, value):
        self.cluster, self.id = cluster, id
        self.storage = MemoryStorage(id)
        self.storage.persist(HardState(1), [Entry(1, 1, EntryKind.TEXT, f"SET k {value}".encode())], 1)
        self.hashes = self.alarms = 0
        self.hash_seconds = 0.0
        self.save_seconds = math.inf
        self.saved, self.saving_for = 0, 0.0
        self.compares = True
        self.stopped, self.notes = "", []
        self.start()

    def start(self):
        cluster, machine = self.cluster, StateMachine()
        for entry in self.storage.replay():
            machine.apply(entry)
        self.saver = ManualSaver(self.storage)
        self.replica = Replica(
            *(cluster.configuration, self.id, Config(lease_duration=0.0), self.storage, machine),
            *(random.Random(self.id), cluster.now, cluster.send, lambda _: None, cluster.policy, self.saver),
            index_reached=lambda: self.comparison.index_reached(),
            state_replaced=lambda: self.comparison.state_replaced(),
        )
        self.comparison = Comparison(self.replica, cluster.interval, self, self.notes.append, cluster.now)
        self.is_up, self.jobs = True, []

    def run(self, *inputs):
        while self.is_up and self.replica.run_round(inputs, self.cluster.now):
            inputs = ()

    def ask(self, peer, request):
        def carry():
            other, now = self.cluster[peer], self.cluster.now
            reply = other.comparison.respond(self.id, request, now) if other.is_up and other.compares else NO_REPLY
            self.comparison.replied(peer, reply, now)

        self.cluster.events.append(carry)

    def compute(self, job):
        self.hashes += 1
        self.jobs.append(job)

    def finish_hashes(self):
        while self.jobs and self.jobs[0].began_at + self.hash_seconds <= self.cluster.now:
            job = self.jobs.pop(0)
            self.comparison.hashed(job, finish(hash_state(job.state)), self.cluster.now)

    def continue_save(self):
        if len(self.saver.saves) > self.saved:
            self.saving_for += TICK / STEPS_IN_TICK
            if self.saving_for >= self.save_seconds:
                self.saved, self.saving_for = self.saved + 1, 0.0
                self.run(self.saver.write())

    def stop(self, reason):
        self.stopped, self.is_up = reason, False

    def raise_alarm(self):
        self.alarms += 1


class Cluster:
    def __init__(self, values, down=(), policy=None, interval=INTERVAL):
        self.interval = interval
        self.policy = policy or SnapshotPolicy()
        ids = range(1, len(values) + 1)
        self.configuration = Configuration(frozenset(ids))
        self.now, self.steps, self.events = 0.0, 0, deque()
        self.members = [Member(self, id, value) for id, value in zip(ids, values, strict=True)]
        for id in down:
            self[id].is_up = False

    def __getitem__(self, id):
        return self.members[id - 1]

    def send(self, message):
        self.events.append(lambda: self[message.recipient].run(message))

    @property
    def leader(self):
        return next((m for m in self.members if m.is_up and m.replica.raft.is_serving), None)

    def write(self):
        if self.leader:
            self.leader.run(Write(Proposal(EntryKind.TEXT, b"SET n%d v" % self.steps), Response()))

    def run(self, seconds, writes=0):
        """`writes`: so many entries in each step."""
        for _ in range(round(seconds / TICK * STEPS_IN_TICK)):
            self.steps += 1
            self.now += TICK / STEPS_IN_TICK
            for _ in range(writes):
                self.write()
            for member in self.members:
                member.run()
                member.continue_save()
                if member.is_up and member.compares:
                    member.finish_hashes()
                    if (self.steps + member.id) % STEPS_IN_TICK == 0:
                        member.comparison.tick(self.now)
            while self.events:
                self.events.popleft()()
        return self

    @property
    def outcome(self):
        """The members that have stopped, and whether the alarm was raised."""
        return [m.id for m in self.members if m.stopped], any(m.alarms for m in self.members)


@pytest.mark.parametrize(
    ("hashes", "verdict"),
    [
        ("aaa", Verdict.AGREES),
        ("aab", Verdict.AGREES),
        ("aa-", Verdict.AGREES),
        ("abb", Verdict.DIFFERS),
        ("abc", Verdict.SPLIT),
        ("ab-", Verdict.DISPUTED),
        ("a--", Verdict.UNKNOWN),
        ("ab", Verdict.SPLIT),
        ("a-", Verdict.UNKNOWN),
        ("aabb", Verdict.SPLIT),
        ("abb--", Verdict.DISPUTED),
        ("abbb-", Verdict.DIFFERS),
        ("abcd-", Verdict.SPLIT),
    ],
)
def test_verdict_of_the_first_member(hashes, verdict):
    known = {id: hash.encode() for id, hash in enumerate(hashes, 1) if hash != "-"}
    assert compare_hashes(1, known, set(range(1, len(hashes) + 1))) is verdict


@pytest.mark.parametrize("writes", [0, 1, 7])
def test_equal_members_agree_after_their_start(writes):
    cluster = Cluster("aaa").run(5, writes)
    assert cluster.outcome == ([], False)
    assert all(member.comparison.agreed_index > 1 and not member.notes for member in cluster.members)


@pytest.mark.parametrize("writes", [0, 3])
@pytest.mark.parametrize("odd", [1, 2, 3])
def test_member_that_differs_stops_whether_it_leads_or_follows(odd, writes):
    cluster = Cluster(["b" if id == odd else "a" for id in (1, 2, 3)]).run(5, writes)
    assert cluster.outcome == ([odd], False)
    assert "differs from the majority's (node 1: " in cluster[odd].stopped
    assert all(member.comparison.differing == {odd} for member in cluster.members if member.id != odd)
    assert cluster.leader


def test_member_that_returns_with_another_state_stops_and_is_cleared_once_it_is_repaired():
    cluster = Cluster("aab", down=[3]).run(5)
    cluster[3].start()
    assert cluster.run(2).outcome == ([3], False)
    assert cluster[1].comparison.differing == {3}
    cluster.members[2] = Member(cluster, 3, "a")
    good = cluster[1].storage
    cluster[3].storage.persist(good.hard_state, good.entries(2, good.last_index(), 1 << 20), 1)
    cluster[3].start()
    assert cluster.run(3).outcome == ([], False)
    assert not cluster[1].comparison.differing


def test_idle_members_hash_once_in_each_interval_and_notice_a_change_of_their_memory():
    cluster = Cluster("aaa").run(INTERVAL - 5)
    assert [member.hashes for member in cluster.members] == [1, 1, 1]
    cluster[2].replica.machine.put(b"k", b"flipped", 0, 1)
    assert cluster.run(10).outcome == ([2], False)
    assert [member.hashes for member in cluster.members] == [2, 2, 2]


def test_members_compare_after_a_change_of_the_leader():
    cluster = Cluster("aaa").run(5)
    cluster[2].replica.machine.put(b"k", b"other", 0, 1)
    cluster.leader.run(TransferRequest(0, lambda _: None))
    assert cluster.run(3).outcome == ([2], False)


@pytest.mark.parametrize("values", ["abc", "ab", "aabb"])
def test_without_a_majority_the_alarm_is_raised_and_no_member_stops(values):
    assert Cluster(values).run(5).outcome == ([], True)


def test_two_that_differ_wait_for_the_third_to_decide():
    cluster = Cluster("aba", down=[3]).run(10)
    assert cluster.outcome == ([], False)
    assert cluster[1].comparison.disputed_since is not None
    assert "node 3: no hash" in cluster[1].notes[0]
    cluster[3].start()
    assert cluster.run(5).outcome == ([2], False)
    assert cluster[1].comparison.disputed_since is None


def test_two_that_differ_raise_the_alarm_if_the_third_stays_away():
    assert Cluster("aba", down=[3]).run(ALARM_AFTER + 10).outcome == ([], True)


@slow_test
def test_members_of_an_earlier_version_cause_no_verdict_and_no_work():
    cluster = Cluster("baa")
    cluster[2].compares = cluster[3].compares = False
    assert cluster.run(60, writes=1).outcome == ([], False)
    assert (cluster[1].hashes, cluster[1].comparison.agreed_index, cluster[1].notes) == (0, 0, [])


def test_learner_is_judged_but_does_not_judge():
    hashes = {1: b"a", 2: b"b", 3: b"b"}
    assert [compare_hashes(me, hashes, voters={1}) for me in (1, 2)] == [Verdict.AGREES, Verdict.DIFFERS]
    assert compare_hashes(3, {1: b"a", 3: b"b"}, voters={1, 2}) is Verdict.UNKNOWN


def test_slow_member_is_waited_for():
    cluster = Cluster("aab")
    cluster[3].hash_seconds = 6.0
    assert cluster.run(10, writes=1).outcome == ([3], False)
    assert [member.hashes for member in cluster.members] == [1, 1, 1]


def test_comparison_is_repeated_if_the_writes_end_before_its_index():
    cluster = Cluster("aab")
    while not any(member.replica.awaited_index for member in cluster.members):
        cluster.run(TICK / STEPS_IN_TICK, writes=5)
    assert cluster.run(1).outcome == ([], False)
    assert cluster.run(5).outcome == ([3], False)


def test_requests_alone_never_stop_a_member():
    cluster = Cluster("aaa").run(5)
    for sender in (2, 3):
        cluster[1].comparison.respond(sender, HashRequest(cluster[1].comparison.agreed_index, stops=True), cluster.now)
    assert cluster.run(5).outcome == ([], False)


def test_backup_waits_for_a_hash_and_a_hash_for_a_backup():
    cluster, responses = Cluster("aaa"), []
    member = cluster[1]
    member.hash_seconds = 3.0
    while not member.jobs:
        cluster.run(TICK)
    member.run(SnapshotRequest(1, responses.append))
    assert not member.saver.saves
    cluster.run(4)
    assert len(member.saver.saves) == 1
    cluster.run(INTERVAL + 5)
    assert member.hashes == 1
    member.run(member.saver.write())
    assert len(responses) == 1
    assert cluster.run(5).outcome == ([], False)
    assert member.hashes == 2


def saving(log_entries, *save_seconds):
    """Returns a cluster that has compared once, and has had a write in each step for the last 6 s of the interval."""
    cluster = Cluster("aaa", policy=SnapshotPolicy(log_entries=log_entries), interval=8.0)
    for member, seconds in zip(cluster.members, save_seconds, strict=True):
        member.save_seconds = seconds
    return cluster.run(3).run(6, writes=1)


def test_members_that_are_always_saving_compare_regularly():
    cluster = saving(25, 1.4, 2.1, 4.9)
    before = [member.comparison.agreed_index for member in cluster.members]
    cluster.run(8, writes=1)
    assert [member.hashes for member in cluster.members] == [2, 2, 2]
    assert all(member.comparison.agreed_index > index for member, index in zip(cluster.members, before, strict=True))


def test_member_whose_save_hangs_stops_neither_the_snapshots_nor_the_comparison_of_others():
    cluster = saving(10, 0.1, 0.1, math.inf).run(1)
    member = cluster[1]
    saved, agreed_index = member.saved, member.comparison.agreed_index
    cluster.run(5, writes=1)
    assert member.saved > saved
    cluster.run(38)
    assert member.comparison.agreed_index == cluster[2].comparison.agreed_index > agreed_index
    saved = member.saved
    cluster.run(1, writes=1)
    assert member.saved > saved


def test_hash_of_a_state_that_a_snapshot_has_replaced_is_not_used():
    cluster = Cluster("baa")
    member = cluster[1]
    member.hash_seconds = 3.0
    while not member.jobs:
        cluster.run(TICK)
    machine, last = StateMachine(), member.storage.last_index()
    for entry in [*member.storage.entries(1, last, 1 << 20), Entry(last + 1, 9, EntryKind.NO_OP)]:
        machine.apply(entry)
    meta, data = encoded(machine)
    state = decode(BytesSource(data))[1]
    member.run(SnapshotReceived(InstallSnapshot(2, 1, 9, meta), file_with(member.storage, data), state))
    cluster.events.clear()
    cluster.now += 3.0
    member.finish_hashes()
    assert not cluster.events
    member.run(SnapshotRequest(21, lambda _: None))
    assert len(member.saver.saves) == 1


def test_hashes_of_another_index_are_no_evidence():
    cluster = Cluster("aaa")
    member = cluster[1]
    while not member.jobs:
        cluster.run(TICK / STEPS_IN_TICK)
    index = member.jobs[0].state.applied_index
    member.finish_hashes()
    for peer in (2, 3):
        member.comparison.replied(peer, HashReply(index + 1, b"later"), cluster.now)
    assert cluster.outcome == ([], False)


def test_member_that_is_past_the_index_gives_no_hash():
    cluster = Cluster("aaa").run(5)
    member, index = cluster[1], cluster[1].replica.machine.applied_index + 1
    member.replica.snapshots.lend()  # as during a save
    member.comparison.respond(2, HashRequest(index, invites=True), cluster.now)
    while member.replica.machine.applied_index <= index:
        cluster.write()
        while cluster.events:
            cluster.events.popleft()()
    member.replica.snapshots.take_back()
    member.replica.machine.merge(100)
    member.comparison.respond(2, HashRequest(index), cluster.now)
    assert not member.jobs


@pytest.mark.parametrize("phase", range(STEPS_IN_TICK))
@slow_variants
def test_single_writes_delay_no_comparison(phase):
    cluster = Cluster("aaa", interval=1.0).run(2 + phase * TICK / STEPS_IN_TICK)
    for _ in range(15):
        before = cluster[1].comparison.agreed_at
        for seconds in (1.1, 1.05):
            cluster.write()
            cluster.run(seconds)
        assert cluster[1].comparison.agreed_at > before
