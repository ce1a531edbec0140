"""Timeouts and flow control under conditions that last: long round trips, slow syncs, late heartbeats."""

import pytest

from raftkv.core.raft.configuration import Add
from raftkv.core.raft.messages import AppendEntries, RequestVote, TimeoutNow
from raftkv.core.raft.types import Config
from tests.support.lone_member import DEFAULTS, LoneMember, only, text
from tests.support.long_tests import slow_variants
from tests.support.raft_cluster import Cluster

TIMEOUT, HEARTBEAT = DEFAULTS.election_timeout, DEFAULTS.heartbeat_interval


def distant(round_trip, size=3, seed=0, config=DEFAULTS):
    return Cluster(size, config=config, network=lambda message: (round_trip / 2,), seed=seed)


def sync(lone, seconds):
    """Let the Ready that has just been carried out take this long."""
    lone.oversleep(seconds)
    lone.raft.carried_out(lone.now)


# ---- elections -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("seed", range(3))
@slow_variants
def test_round_trip_of_a_second_elects_a_leader_that_stays(size, seed):
    cluster = distant(1.0, size, seed)
    for _ in range(2):
        leader = cluster.run_until_serving(within=30)
        term = cluster.max_term()
        cluster.run(60)
        assert (cluster.serving(), cluster.max_term()) == (leader, term)
        cluster.restart(leader.id)


def test_failed_election_lengthens_the_candidates_timeout():
    lone = LoneMember()
    lone.stand()
    lone.time_out()
    assert lone.raft.election_timeout == 2 * TIMEOUT


def test_voter_that_hears_no_winner_lengthens_its_timeout():
    lone = LoneMember()
    lone.step(lone.vote_request(2, term=1))
    lone.time_out()
    assert lone.raft.election_timeout == 2 * TIMEOUT


def test_voter_whose_winner_has_led_keeps_its_timeout():
    lone = LoneMember()
    lone.step(lone.vote_request(2, term=1))
    lone.step(lone.append(2))
    lone.time_out()
    assert lone.raft.election_timeout == TIMEOUT


def test_leader_that_hears_no_first_reply_lengthens_its_timeout():
    lone = LoneMember()
    lone.lead()
    lone.wait(TIMEOUT + HEARTBEAT)
    assert (lone.role, lone.raft.election_timeout) == ("follower", 2 * TIMEOUT)


def test_leader_that_steps_down_after_its_own_pauses_learns_to_outlast_them():
    lone = LoneMember()
    roles = []
    for _ in range(3):
        lone.serve()
        lone.oversleep(1.5 * TIMEOUT)
        lone.tick()
        roles.append(lone.role)
    assert roles == ["follower", "follower", "leader"]


def test_leader_that_is_cut_off_again_and_again_keeps_its_timeout():
    lone = LoneMember()
    for _ in range(3):
        lone.serve()
        lone.wait(TIMEOUT + HEARTBEAT)
        assert (lone.role, lone.raft.election_timeout) == ("follower", TIMEOUT)


def test_winner_allows_its_first_round_twice_the_time_of_its_election():
    lone = LoneMember()
    lone.stand()
    lone.oversleep(0.45)
    lone.step(lone.vote(2))
    assert lone.raft.election_timeout == pytest.approx(0.9)


def test_partitioned_member_keeps_its_timeout():
    lone = LoneMember()
    lone.wait(100)
    assert lone.raft.election_timeout == TIMEOUT


def test_late_heartbeats_lengthen_a_followers_timeout_and_prompt_ones_shorten_it():
    lone = LoneMember(term=1)
    for _ in range(3):
        lone.step(lone.append(2))
        lone.wait(0.45)
    assert lone.raft.election_timeout > 2 * TIMEOUT
    for _ in range(400):
        lone.step(lone.append(2))
        lone.wait(HEARTBEAT)
    assert lone.raft.election_timeout == TIMEOUT


def test_follower_that_times_out_while_its_leader_works_learns_to_wait():
    lone = LoneMember(term=1)
    asked = []
    for _ in range(6):
        lone.step(lone.append(2))
        asked.append(bool(only(RequestVote, lone.wait(1.2))))
    assert asked == [True, True, False, False, False, False]


# ---- slow syncs ------------------------------------------------------------------------------------------------------


def test_candidates_timer_starts_when_its_requests_have_left():
    lone = LoneMember()
    lone.stand()
    sync(lone, 2.0)
    lone.wait(0.99 * TIMEOUT)
    lone.step(lone.vote(2))
    assert lone.role == "leader"


def test_candidate_allows_its_voters_a_sync_as_slow_as_its_own():
    """Just after a start, it has measured no other."""
    lone = LoneMember()
    lone.stand()
    sync(lone, 2.0)
    lone.wait(3.4)
    lone.step(lone.vote(2))
    assert lone.role == "leader"


def test_follower_still_hears_its_leader_after_its_own_sync():
    lone = LoneMember(term=1)
    lone.step(lone.append(2, lease_ms=400))
    sync(lone, 2.0)
    [reply] = lone.step(lone.vote_request(3, term=2, pre_vote=True))
    assert not reply.granted


def test_time_without_a_sync_counts_towards_the_election_timeout():
    lone = LoneMember(term=1)
    lone.step(lone.append(2))
    sync(lone, 2 * TIMEOUT)
    assert only(RequestVote, lone.tick())


def test_repeated_slow_syncs_lengthen_the_timeout_and_a_fast_one_shortens_it():
    lone, timeouts = LoneMember(), []
    lone.serve()
    for seconds in (1.0, 1.0, 0.001):
        lone.propose("SET k v")
        sync(lone, seconds)
        timeouts.append(lone.raft.election_timeout)
    assert timeouts == [TIMEOUT, 6.0, TIMEOUT]


def test_leader_discounts_only_its_latest_sync_when_no_quorum_responds():
    lone = LoneMember()
    lone.serve()
    roles = []
    for _ in range(10):
        if lone.role == "leader" and not lone.raft.is_transferring:
            lone.propose("SET k v")
        sync(lone, 0.6)
        lone.tick()
        roles.append(lone.role)
    assert (roles[0], roles[-1]) == ("leader", "follower")


# ---- flow control ----------------------------------------------------------------------------------------------------


def test_each_write_takes_one_round_trip_however_many_are_in_flight():
    cluster = distant(0.16)
    leader = cluster.run_until_serving()
    cluster.run(1)
    responses = []
    for _ in range(100):
        responses.append(cluster.write(leader.id, "SET k v"))
        cluster.run(0.01)
        assert all(response.outcome for response in responses[:-16])


def test_late_entries_are_not_sent_again():
    sent = []

    def network(message):
        is_bulk = isinstance(message, AppendEntries) and (message.entries or message.is_notice)
        if is_bulk:
            sent.extend((message.recipient, entry.index) for entry in message.entries)
        return (5.0 if is_bulk else 0.001,)

    cluster = Cluster(3, network=network)
    leader = cluster.run_until_serving()
    response = cluster.write(leader.id, "SET k v")
    assert cluster.run_until(lambda: response.outcome is not None)
    assert len(sent) == len(set(sent))


def test_entries_that_have_arrived_are_not_sent_again_after_a_failed_call():
    lone = LoneMember()
    lone.serve(by=[2, 3])
    lone.propose("SET k v")
    lone.raft.unreachable(3, lone.now)
    [heartbeat] = [m for m in only(AppendEntries, lone.wait(HEARTBEAT)) if m.recipient == 3]
    assert not heartbeat.entries
    assert not only(AppendEntries, lone.step(lone.ack(3, match=heartbeat.prev.index)))


def test_catching_up_is_spread_over_several_readies():
    """Heartbeats are sent and received only between two of them."""
    lone = LoneMember(config=Config(max_append_bytes=1))
    lone.lead(by=[2])
    lone.oversleep(0.05)
    lone.step(lone.ack(2))
    for write in text(*["SET k v"] * 10):
        lone.raft.propose(write, lone.now)

    ready = lone.raft.ready()
    lone.storage.persist(None, ready.entries, 0)
    lone.raft.advance(ready)

    assert len(ready.urgent) == 3
    assert lone.raft.has_ready()
    assert len(lone.settle()) == 7


def test_distant_follower_learns_of_a_commit_while_entries_are_in_flight():
    lone = LoneMember()
    lone.lead(by=[2])
    lone.oversleep(0.05)
    lone.step(lone.ack(2))
    lone.propose("SET k 1")
    lone.raft.follower_waits(2, lone.now)
    lone.propose("SET k 2")
    lone.oversleep(0.04)
    [notice] = only(AppendEntries, lone.step(lone.ack(2, match=2)))
    assert (notice.recipient, notice.leader_commit) == (2, 2)


def test_distant_follower_gets_no_notice_after_an_entry_that_is_compacted():
    lone = LoneMember()
    lone.lead(by=[2])
    lone.oversleep(0.05)
    lone.step(lone.ack(2), lone.ack(3))
    lone.propose("SET k 1", "SET k 2")
    lone.step(lone.ack(3))
    lone.compact(3)
    lone.leader.progress[2].commit_sent = 0
    lone.raft.follower_waits(2, lone.now)
    assert not lone.settle()


def test_distant_learner_gets_its_vote_under_sustained_writes():
    cluster = Cluster(3, network=lambda message: (0.5 if 4 in (message.sender, message.recipient) else 0.001,))
    leader = cluster.run_until_serving()
    cluster.join(4)
    leader.raft.measured_round_trip(4, 1.0)
    cluster.change(leader.id, Add(4, "far away"))
    for _ in range(200):
        cluster.write(leader.id, "SET k v")
        cluster.run(0.05)
    assert 4 in leader.raft.configuration.voters


# ---- handing over ----------------------------------------------------------------------------------------------------


def serving():
    lone = LoneMember()
    lone.serve(by=[2, 3])
    return lone


def test_leader_hands_over_to_the_voter_that_responds_during_the_transfer():
    lone = serving()
    assert not only(TimeoutNow, lone.transfer())
    assert [m.recipient for m in only(TimeoutNow, lone.step(lone.ack(3)))] == [3]


def test_failed_call_to_the_chosen_voter_makes_the_leader_choose_another():
    lone = serving()
    lone.transfer()
    lone.raft.unreachable(2, lone.now)
    assert not only(TimeoutNow, lone.step(lone.ack(2)))
    assert [m.recipient for m in only(TimeoutNow, lone.step(lone.ack(3)))] == [3]


def test_voter_that_has_refused_to_take_over_is_not_chosen_again():
    lone = serving()
    lone.transfer()
    lone.step(lone.ack(2), lone.ack(3))
    lone.raft.unreachable(2, lone.now)
    assert not lone.raft.is_transferring
    assert [m.recipient for m in only(TimeoutNow, lone.transfer())] == [3]
    assert not lone.has_lease()


def test_distant_target_gets_time_to_take_over():
    cluster = Cluster(3, election_delay={1: 0.0, 2: 1.0, 3: 0.1})
    leader = cluster.run_until_serving()
    cluster.network = lambda message: (0.4 if 3 in (message.sender, message.recipient) else 0.001,)
    cluster.members[3].raft.round_trips = {1: 0.8, 2: 0.8}
    cluster.members[1].raft.round_trips = cluster.members[2].raft.round_trips = {3: 0.8}
    cluster.run(2)
    leader.raft.transfer(3, cluster.now)
    cluster.run(0.7)
    assert leader.raft.is_transferring
    cluster.run(10)
    assert (cluster.serving(), cluster.max_term()) == (cluster.members[3], 2)
