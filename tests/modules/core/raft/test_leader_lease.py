"""The leader's lease: when it begins and ends, and that two leases never overlap.

The data structures have their tests in tracker/test_lease.py.
"""

from collections.abc import Callable

import pytest

from raftkv.core.raft.messages import AppendEntries, Message
from raftkv.core.raft.types import Config
from tests.support.lone_member import DEFAULTS, NO_LEASES, LoneMember, at, only, text
from tests.support.raft_cluster import Cluster

HEARTBEAT = DEFAULTS.heartbeat_interval

NO_DRIFT = Config(lease_duration=0.4, clock_drift=0.0)

LONG = Config(lease_duration=2.0)
"""Longer than an election takes, so that a new leader has to wait for it."""


def test_leader_resumed_after_its_lease_serves_no_stale_read() -> None:
    cluster = Cluster(3)
    old = cluster.run_until_serving()
    cluster.write(old.id, "SET k old")
    cluster.run(0.2)
    cluster.pause(old.id)
    cluster.run_until(lambda: cluster.serving() not in (None, old))
    new = cluster.run_until_serving()
    cluster.write(new.id, "SET k new")
    cluster.run(0.1)

    without_lock = old.replica.read_without_lock([b"k"], lambda: cluster.now)
    cluster.members[old.id].paused = False
    in_its_first_turn = cluster.read_key(old.id, b"k")
    cluster.run(1.0)

    assert without_lock is None
    assert in_its_first_turn.outcome is not None
    assert not hasattr(in_its_first_turn.outcome, "value"), "the cluster also checks for stale reads"


def test_clock_that_goes_backwards_does_no_harm() -> None:
    lone = LoneMember()
    lone.serve()
    lone.propose("SET a 1")
    lone.wait(0.3)
    lone.propose("SET b 2")

    lone.now -= 100.0
    lone.propose("SET c 3")
    lone.tick()

    times = [lone.raft.log.entries(i, i, 0)[0].time_ms for i in range(1, 5)]
    assert times == sorted(times)
    assert lone.role == "leader"


def lease_ends(lone: LoneMember) -> float:
    assert lone.raft.lease is not None
    return lone.raft.lease.until


def test_lease_begins_when_the_request_was_sent() -> None:
    """The reply may have been under way for any time."""
    lone = LoneMember(config=NO_DRIFT)
    lone.serve()
    lone.wait(HEARTBEAT)
    sent_at = lone.now

    lone.oversleep(0.07)
    lone.step(lone.ack(2))

    assert lease_ends(lone) == pytest.approx(sent_at + 0.4)


def test_lease_counts_from_the_beginning_of_the_round() -> None:
    lone = LoneMember(config=NO_DRIFT)
    lone.serve()
    lone.wait(HEARTBEAT)
    began_at = lone.now
    lone.oversleep(0.05)

    lone.propose("SET k v")
    lone.step(lone.ack(2))

    assert lease_ends(lone) == pytest.approx(began_at + 0.4)


def test_lease_needs_a_quorum_and_counts_from_its_oldest_round() -> None:
    lone = LoneMember(size=5, config=NO_DRIFT)
    lone.serve(by=[2, 3])
    lone.wait(HEARTBEAT)
    first_round, first_at = lone.leader.rounds.current, lone.now
    lone.wait(HEARTBEAT)

    lone.step(lone.ack(2))
    of_one = lease_ends(lone)
    lone.step(lone.ack(3, round=first_round))
    of_both = lease_ends(lone)

    assert of_one < first_at + 0.4
    assert of_both == pytest.approx(first_at + 0.4)


def test_rejection_renews_the_lease() -> None:
    """A follower whose log differs has promised the lease all the same."""
    lone = LoneMember([1, 1], size=5, config=NO_DRIFT)
    lone.lead(by=[2, 3])
    lone.step(lone.ack(2), lone.ack(3))
    lone.wait(HEARTBEAT)
    current = lone.leader.rounds.current

    lone.step(lone.ack(2), lone.rejection(4, 2, 0, 1, round=current))

    assert lease_ends(lone) == pytest.approx(lone.now + 0.4)


def test_late_reply_does_not_shorten_the_lease() -> None:
    lone = LoneMember(config=NO_DRIFT)
    lone.serve()
    old = lone.ack(2)
    lone.wait(HEARTBEAT)
    lone.step(lone.ack(2))
    before = lease_ends(lone)

    lone.step(old, old)

    assert lease_ends(lone) == before


def test_leader_subtracts_the_clock_drift() -> None:
    lone = LoneMember(config=Config(lease_duration=0.4, clock_drift=0.1))
    lone.serve()
    lone.wait(HEARTBEAT)

    lone.step(lone.ack(2))

    assert lease_ends(lone) == pytest.approx(lone.now + 0.4 * 0.9)


def elect_another_while_the_leader_is_stopped(
    drift: float, rate_of_the_leader: float, rate_of_the_others: float
) -> Cluster:
    """The first leader's process is stopped, but its clock runs on, and so does its lease. The cluster checks after
    each step that nobody else commits during the lease."""
    cluster = Cluster(
        3,
        config=Config(lease_duration=3.0, clock_drift=drift),
        election_delay={1: 0.0, 2: 1.6, 3: 2.0},
        rates={1: rate_of_the_leader, 2: rate_of_the_others, 3: rate_of_the_others},
    )
    cluster.run_until(lambda: cluster.serving() is cluster.members[1])
    cluster.run(1.0)
    assert cluster.members[1].has_lease(cluster.now)
    cluster.pause(1)
    committed = len(cluster.committed)
    assert cluster.run_until(lambda: len(cluster.committed) > committed)
    return cluster


@pytest.mark.parametrize("leader", [0.9, 1.1])
@pytest.mark.parametrize("others", [0.9, 1.1])
def test_leases_do_not_overlap_if_clocks_stay_within_the_drift(leader: float, others: float) -> None:
    cluster = elect_another_while_the_leader_is_stopped(0.1, leader, others)

    assert not cluster.members[1].has_lease(cluster.now)


def test_clocks_beyond_the_drift_can_make_leases_overlap() -> None:
    """The cluster checks that leases never overlap. This shows that the check works."""
    with pytest.raises(AssertionError, match="while S1 holds a lease"):
        elect_another_while_the_leader_is_stopped(0.01, rate_of_the_leader=0.4, rate_of_the_others=1.0)


def test_messages_do_not_depend_on_the_time_of_day() -> None:
    """Members compare only durations: two whose clocks are years apart send the same messages."""

    def conversation(now: float) -> list[Message]:
        lone = LoneMember([1], now=now, config=Config(lease_duration=0.5, heartbeat_interval=0.125, clock_drift=0.0))
        sent = lone.lead()
        sent += lone.step(lone.ack(2), lone.ack(3))
        sent += lone.wait(0.125)
        sent += lone.step(lone.append(3, at(1, 1), term=9, lease_ms=500))
        lone.oversleep(0.25)
        return sent + lone.step(lone.vote_request(3, term=10, last=at(9, 9)), lone.vote_request(2, term=9))

    assert conversation(0.0) == conversation(2.0**26)


def higher_append(lone: LoneMember) -> None:
    lone.raft.step(lone.append(3, term=2), lone.now)


def higher_append_reply(lone: LoneMember) -> None:
    lone.raft.step(lone.rejection(2, 1, term=2), lone.now)


def higher_vote_reply(lone: LoneMember) -> None:
    lone.raft.step(lone.vote(2, granted=False, term=2), lone.now)


def higher_pre_vote_refusal(lone: LoneMember) -> None:
    lone.raft.step(lone.pre_vote(2, granted=False, term=2), lone.now)


def vote_request_without_majority(lone: LoneMember) -> None:
    lone.oversleep(DEFAULTS.election_timeout)
    lone.raft.step(lone.vote_request(2, term=2, last=at(9, 9)), lone.now)


def check_quorum(lone: LoneMember) -> None:
    lone.oversleep(DEFAULTS.election_timeout)
    lone.raft.tick(lone.now)


@pytest.mark.parametrize(
    "step_down",
    [
        higher_append,
        higher_append_reply,
        higher_vote_reply,
        higher_pre_vote_refusal,
        vote_request_without_majority,
        check_quorum,
    ],
)
def test_lease_ends_before_the_leader_sends_anything_about_stepping_down(
    step_down: Callable[[LoneMember], None],
) -> None:
    """Threads that read without the replica's lock see that it has ended before any message is returned."""
    lone = LoneMember(config=Config(lease_duration=60.0))
    lone.serve()
    assert lone.has_lease()

    step_down(lone)

    assert lone.role == "follower"
    assert lone.raft.lease is None
    ready = lone.raft.ready()
    assert ready is not None


def test_reelected_leader_begins_without_a_lease() -> None:
    lone = LoneMember(config=Config(lease_duration=60.0))
    lone.serve()
    old_round = lone.ack(2, round=99)
    lone.step(lone.append(3, term=2))

    lone.lead()
    lone.step(old_round)

    assert lone.raft.lease is None


def test_read_after_the_lease_has_expired_needs_a_round() -> None:
    lone = LoneMember()
    lone.serve()
    lone.oversleep(DEFAULTS.lease_duration)
    assert not lone.has_lease()

    sent = lone.read(7)
    before = list(lone.served)
    lone.step(lone.ack(2))

    assert [message.recipient for message in only(AppendEntries, sent)] == [2, 3]
    assert (before, lone.served) == ([], [7])
    assert lone.has_lease(), "and the round has renewed it"


def test_leader_without_leases_asks_for_no_promise() -> None:
    lone = LoneMember(config=NO_LEASES)
    sent = lone.lead()
    sent += lone.step(lone.ack(2), lone.ack(3))
    sent += lone.wait(HEARTBEAT)
    lone.step(lone.ack(2), lone.ack(3))

    asked = lone.read(7)

    assert {m.lease_duration_ms for m in only(AppendEntries, sent)} == {0}
    assert lone.raft.lease is None
    assert len(only(AppendEntries, asked)) == 2


def test_leader_that_gives_up_its_lease_holds_none_again_and_asks_for_no_promise() -> None:
    lone = LoneMember()
    lone.serve()

    lone.raft.give_up_lease("a test")
    assert not lone.has_lease()
    sent = lone.wait(HEARTBEAT)
    lone.step(lone.ack(2), lone.ack(3))

    assert not lone.has_lease()
    assert {m.lease_duration_ms for m in only(AppendEntries, sent)} == {0}


def test_append_entries_has_the_lease_duration() -> None:
    lone = LoneMember(config=Config(lease_duration=0.25))
    sent = lone.lead()
    sent += lone.wait(HEARTBEAT)

    assert {m.lease_duration_ms for m in only(AppendEntries, sent)} == {250}


def test_lease_needs_a_commit_in_the_leaders_term() -> None:
    lone = LoneMember([1, 1])
    lone.lead()

    lone.step(lone.ack(2, match=2), lone.ack(3, match=2))
    before = lone.raft.lease
    lone.step(lone.ack(2, match=3))

    assert before is None
    assert lone.has_lease()


def test_single_member_renews_its_own_lease() -> None:
    lone = LoneMember(size=1)
    lone.serve(by=[])

    lone.wait(5.0)
    idle = lone.has_lease()
    lone.raft.propose(*text("SET k v"), lone.now)
    lone.settle()

    assert idle
    assert lone.has_lease()


@pytest.mark.parametrize("config", [DEFAULTS, NO_LEASES])
@pytest.mark.parametrize("hands_over", [False, True])
def test_leader_forgets_acknowledged_rounds(config: Config, hands_over: bool) -> None:
    """Otherwise a leader would keep some hundred million rounds in a year."""
    lone = LoneMember(config=config)
    lone.serve()
    if hands_over:
        lone.transfer(2)

    for _ in range(50):
        lone.wait(HEARTBEAT)
        lone.step(lone.ack(2))

    assert lone.leader.rounds.current > 50
    assert len(lone.leader.rounds._began) <= 2


@pytest.mark.parametrize("config", [DEFAULTS, NO_LEASES])
def test_leader_without_followers_forgets_its_rounds(config: Config) -> None:
    cluster = Cluster(1, config=config)
    leader = cluster.run_until_serving().raft.role
    cluster.run(100 * HEARTBEAT)

    assert leader.rounds.current > 50
    assert len(leader.rounds._began) <= 2
