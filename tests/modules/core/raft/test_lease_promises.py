"""The promises of voters, and how a new leader waits for them before it commits or serves."""

import pytest

from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, RequestVoteReply
from raftkv.core.raft.types import ORIGIN, Config, HardState
from tests.support.lone_member import DEFAULTS, NO_LEASES, LoneMember, Persisted, at, only
from tests.support.raft_cluster import Cluster

HEARTBEAT = DEFAULTS.heartbeat_interval

NO_DRIFT = Config(lease_duration=0.4, clock_drift=0.0)

LONG = Config(lease_duration=2.0)
"""Longer than an election takes, so that a new leader has to wait for it."""

HEARTBEAT, ELECTION_TIMEOUT = DEFAULTS.heartbeat_interval, DEFAULTS.election_timeout

LONG = Config(lease_duration=5.0)
"""Longer than any transfer or election takes."""


def test_restarted_voters_respect_the_old_leaders_lease() -> None:
    cluster = Cluster(3, config=Config(lease_duration=2.0), election_delay={1: 0.0, 2: 0.2, 3: 1.0})
    old = cluster.run_until_serving()
    cluster.run(0.2)
    cluster.pause(old.id)
    stopped_at = cluster.now

    for voter in (2, 3):
        cluster.restart(voter)
    committed = len(cluster.committed)
    assert cluster.run_until(lambda: cluster.members[2].leads, within=1.0)
    assert old.has_lease(cluster.now)
    assert cluster.run_until(lambda: len(cluster.committed) > committed)

    assert not old.has_lease(cluster.now)
    assert cluster.now >= stopped_at + 2.0


def test_follower_that_rejects_entries_still_promises_the_lease() -> None:
    lone = LoneMember(config=Config(clock_drift=0.1), term=1)

    [rejection] = lone.step(lone.append(2, prev=at(7, 1), lease_ms=400))
    [reply] = lone.step(lone.vote_request(3, term=1))

    assert isinstance(rejection, AppendEntriesReply)
    assert not rejection.success
    assert rejection.round > 0
    assert isinstance(reply, RequestVoteReply)
    assert reply.remaining_lease_ms in (440, 441)


def test_member_without_leases_keeps_its_promises() -> None:
    """In its votes, and when it wins an election itself."""
    lone = LoneMember(term=1, config=NO_LEASES)
    lone.step(lone.append(2, lease_ms=2000))

    [reply] = lone.step(lone.vote_request(3, term=1))
    lone.lead(by=[3])
    while lone.raft.committed_index == 0:
        lone.step(lone.ack(3))
        lone.wait(HEARTBEAT)

    assert isinstance(reply, RequestVoteReply)
    assert reply.remaining_lease_ms >= 2000
    assert 2.0 <= lone.now <= 2.0 + 2 * HEARTBEAT


@pytest.mark.parametrize("pre_vote", [False, True])
@pytest.mark.parametrize(("later", "remaining"), [(0.0, 400), (0.1, 300), (0.399, 1), (0.4, 0), (5.0, 0)])
def test_vote_reply_has_the_rest_of_the_promise(later: float, remaining: int, pre_vote: bool) -> None:
    lone = LoneMember(term=1, config=NO_DRIFT)
    lone.step(lone.append(2, lease_ms=400))
    lone.oversleep(later)

    [reply] = lone.step(lone.vote_request(3, term=1, pre_vote=pre_vote))

    assert isinstance(reply, RequestVoteReply)
    assert remaining <= reply.remaining_lease_ms <= remaining + 1


@pytest.mark.parametrize(
    ("own", "of_2", "of_3", "longest"),
    [(0, 0, 0, 0), (0, 700, 300, 700), (0, 300, 700, 700), (900, 300, 700, 900), (900, 0, 0, 900), (100, 0, 800, 800)],
)
def test_new_leader_waits_for_the_longest_promise_of_its_voters(own: int, of_2: int, of_3: int, longest: int) -> None:
    """Its own promises count, too."""
    config = Config(clock_drift=0.0, election_timeout=0.1, heartbeat_interval=0.05)
    lone = LoneMember(size=5, term=1, config=config)
    lone.stand(by=[2, 3])
    lone.raft.promises.promise(leader=5, term=1, duration_ms=own, now=lone.now)

    lone.step(lone.vote(2, remaining_lease_ms=of_2), lone.vote(3, remaining_lease_ms=of_3))

    assert lone.role == "leader"
    assert max(lone.leader.serve_from, lone.now) == pytest.approx(lone.now + longest / 1000)


def test_wait_counts_from_the_arrival_of_the_vote() -> None:
    lone = LoneMember(size=5)
    lone.stand(by=[2, 3])
    lone.step(lone.vote(2, remaining_lease_ms=300))
    first_vote_at = lone.now
    lone.oversleep(0.2)

    lone.step(lone.vote(3, remaining_lease_ms=50))

    assert lone.leader.serve_from == pytest.approx(first_vote_at + 0.3)


def test_members_that_did_not_vote_do_not_delay_the_new_leader() -> None:
    """A lease rests on a quorum, which shares a voter with the quorum of the new leader."""
    lone = LoneMember(size=5)
    lone.stand(by=[2, 3])

    lone.step(lone.vote(4, granted=False, remaining_lease_ms=9000), lone.vote(2), lone.vote(3))
    lone.step(lone.vote(5, remaining_lease_ms=9000))

    assert lone.leader.serve_from <= lone.now


def test_new_leader_notes_how_long_it_waits() -> None:
    lone = LoneMember(size=3)

    lone.lead(remaining_lease_ms=300)

    assert any(note.startswith("waits 0.300 s for an earlier leader's lease") for note in lone.notes)


def test_waiting_leader_replicates() -> None:
    lone = LoneMember()

    first = lone.lead(remaining_lease_ms=1000)
    second = lone.propose("SET k v") + lone.step(lone.ack(2, match=1))

    assert [[e.index for e in m.entries] for m in only(AppendEntries, first)] == [[1], [1]]
    assert [2] in [[e.index for e in m.entries] for m in only(AppendEntries, second)]


def test_waiting_leader_does_not_commit_or_serve() -> None:
    lone = LoneMember()
    lone.lead(remaining_lease_ms=350)
    end = lone.now + 0.35
    lone.read(7)
    lone.propose("SET k v")

    while lone.now < end - HEARTBEAT:
        lone.wait(HEARTBEAT)
        lone.step(lone.ack(2), lone.ack(3))
    lone.wait_until(end - 1e-6)
    lone.tick()
    waiting = (lone.raft.committed_index, lone.applied, lone.served, lone.raft.lease, lone.raft.is_serving)
    lone.wait_until(end + 0.001)  # it commits when the wait ends, without a further reply

    assert waiting == (0, [], [], None, False)
    assert (lone.raft.committed_index, [e.index for e in lone.applied], lone.served) == (2, [1, 2], [7])
    assert lone.has_lease()


def test_waiting_leader_sends_its_old_commit_index() -> None:
    """Followers apply what the leader says is committed, and could show it to clients."""
    lone = LoneMember([1, 1], committed=1)
    sent = lone.lead(remaining_lease_ms=350)

    for _ in range(3):
        sent += lone.step(lone.ack(2), lone.ack(3))
        sent += lone.wait(HEARTBEAT)

    assert {message.leader_commit for message in only(AppendEntries, sent)} == {1}


def test_waiting_leader_serves_no_clients() -> None:
    cluster = Cluster(3, config=LONG, election_delay={1: 0.0, 2: 0.5, 3: 1.0})
    first = cluster.run_until_serving()
    cluster.run(0.2)
    cluster.pause(first.id)
    promised_at = cluster.now
    assert cluster.run_until(lambda: cluster.members[2].leads)

    write = cluster.write(2, "SET k v")
    read = cluster.read_key(2, b"k")
    cluster.run_until(lambda: write.outcome is not None or read.outcome is not None)

    assert cluster.now >= promised_at + LONG.lease_duration - HEARTBEAT - 0.01
    assert not first.has_lease(cluster.now)


def test_longest_promise_is_durable_before_the_reply() -> None:
    lone = LoneMember(term=1)

    lone.step(lone.append(2, lease_ms=400))

    persisted, reply = lone.events
    assert persisted == Persisted(HardState(1, 0, longest_promise_ms=400), ())
    assert isinstance(reply, AppendEntriesReply)


def test_only_a_longer_promise_is_written_to_the_disk() -> None:
    """Heartbeats must not write to the disk."""
    lone = LoneMember(term=1)
    lone.step(lone.append(2, lease_ms=400))
    lone.events.clear()

    lone.step(lone.append(2, lease_ms=400), lone.append(2, lease_ms=100), lone.append(2, lease_ms=0))
    assert only_persisted(lone) == []
    lone.step(lone.append(3, term=2, lease_ms=500))

    assert only_persisted(lone) == [Persisted(HardState(2, 0, longest_promise_ms=500), ())]


@pytest.mark.parametrize("shorter", [400, 0])
def test_shorter_promise_is_stored_once_no_earlier_one_outlasts_it(shorter: int) -> None:
    """Otherwise a lease that was once far too long would delay each later restart of the cluster. Afterwards,
    heartbeats write nothing again."""
    lone = LoneMember(term=1, config=NO_DRIFT)
    lone.step(lone.append(2, lease_ms=2000))
    lone.events.clear()

    lone.oversleep(1.999 - shorter / 1000)
    lone.step(lone.append(2, lease_ms=shorter))
    assert only_persisted(lone) == []
    lone.oversleep(0.002)
    for _ in range(20):
        lone.step(lone.append(2, lease_ms=shorter))
        lone.oversleep(HEARTBEAT)

    assert only_persisted(lone) == [Persisted(HardState(1, 0, longest_promise_ms=shorter), ())]


def test_leader_stores_its_own_shorter_lease_once_its_promises_have_ended() -> None:
    """As long as it leads, no other member asks it for a promise."""
    lone = LoneMember(term=1, longest_promise_ms=2000, config=NO_DRIFT)
    lone.lead()
    lone.events.clear()

    while lone.now < 4.0:
        lone.wait(HEARTBEAT)
        lone.step(lone.ack(2))
        assert lone.storage.hard_state.longest_promise_ms == (2000 if lone.now < 1.6 else 400)

    assert len(only_persisted(lone)) == 1


def test_restart_does_not_shorten_a_promise() -> None:
    """The member assumes that it has given the longest one just now, so a shorter one must not replace that."""
    lone = LoneMember(term=1, longest_promise_ms=2000, config=NO_DRIFT)
    lone.oversleep(1.0)

    lone.step(lone.append(2, lease_ms=400))
    lone.restart()
    [reply] = lone.step(lone.vote_request(3, term=1))

    assert isinstance(reply, RequestVoteReply)
    assert reply.remaining_lease_ms >= 2000


def only_persisted(lone: LoneMember) -> list[Persisted]:
    return [event for event in lone.events if isinstance(event, Persisted)]


def test_restarted_member_assumes_its_longest_promise() -> None:
    lone = LoneMember(term=1, config=NO_DRIFT)
    lone.step(lone.append(2, lease_ms=1000), lone.append(2, lease_ms=100))
    lone.oversleep(0.9)

    lone.restart()
    [reply] = lone.step(lone.vote_request(3, term=1))

    assert isinstance(reply, RequestVoteReply)
    assert 1000 <= reply.remaining_lease_ms <= 1001


def test_restarted_member_that_wins_waits_for_its_longest_promise() -> None:
    lone = LoneMember(term=1, longest_promise_ms=2000, config=NO_DRIFT)

    lone.lead()
    lone.step(lone.ack(2))

    assert lone.leader.serve_from == pytest.approx(2.0)
    assert lone.raft.committed_index == 0


def test_member_that_never_promised_does_not_wait_after_a_restart() -> None:
    lone = LoneMember([1], term=1)

    lone.restart()
    lone.serve()

    assert lone.raft.committed_index == 2


def test_lease_duration_0_is_no_promise() -> None:
    lone = LoneMember(term=1)
    lone.step(lone.append(2, ORIGIN, [1], lease_ms=0))

    [reply] = lone.step(lone.vote_request(3, term=1, last=at(1, 1)))

    assert isinstance(reply, RequestVoteReply)
    assert reply.remaining_lease_ms == 0
    assert lone.raft.hard_state.longest_promise_ms == 0


def test_late_vote_can_shorten_the_wait() -> None:
    """The promises of any quorum are enough to know. So a member that has just been restarted does not delay a
    transfer."""
    lone = LoneMember(config=NO_DRIFT)
    lone.stand(by=[2])
    lone.step(lone.vote(2, remaining_lease_ms=400))
    lone.step(lone.ack(2))
    waiting_until, committed = lone.leader.serve_from, lone.raft.committed_index

    lone.step(lone.vote(3))

    assert waiting_until == pytest.approx(lone.now + 0.4)
    assert committed == 0
    assert lone.raft.committed_index == 1


def test_late_vote_does_not_lengthen_the_wait() -> None:
    lone = LoneMember(config=NO_DRIFT)
    lone.lead(remaining_lease_ms=200)
    serve_from = lone.leader.serve_from

    lone.step(lone.vote(3, remaining_lease_ms=900))

    assert lone.leader.serve_from == serve_from


def test_wait_ends_with_the_promises_of_a_quorum() -> None:
    lone = LoneMember(size=5, config=NO_DRIFT)
    lone.stand(by=[2, 3])
    lone.step(lone.vote(2, remaining_lease_ms=400), lone.vote(3, remaining_lease_ms=300))

    lone.step(lone.vote(4))

    assert lone.leader.serve_from == pytest.approx(lone.now + 0.3)


def test_repeated_late_vote_counts_once() -> None:
    lone = LoneMember(size=5, config=NO_DRIFT)
    lone.stand(by=[2, 3])
    lone.step(lone.vote(2, remaining_lease_ms=400), lone.vote(3, remaining_lease_ms=300))

    lone.step(*[lone.vote(2), lone.vote(3)] * 3)

    assert lone.leader.serve_from == pytest.approx(lone.now + 0.4)
