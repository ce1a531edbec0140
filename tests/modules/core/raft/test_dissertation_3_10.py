"""Raft dissertation, section 3.10: leadership transfer. Each test quotes its rule.

test_transfer.py has the tests of leases during a transfer.
"""

import pytest

from raftkv.core.raft.core import NotLeaderError
from raftkv.core.raft.messages import RequestVote, RequestVoteReply, TimeoutNow, TimeoutNowReply
from raftkv.core.raft.tracker.progress import ProgressState
from raftkv.core.raft.transfer import TransferRefused
from raftkv.core.raft.types import Config, Entry, HardState, Leadership
from tests.support.lone_member import DEFAULTS, LoneMember, Persisted, at, only
from tests.support.raft_cluster import Cluster

HEARTBEAT, ELECTION_TIMEOUT = DEFAULTS.heartbeat_interval, DEFAULTS.election_timeout


def serving(size: int = 3) -> LoneMember:
    """A leader whose followers have its whole log."""
    lone = LoneMember(size=size)
    lone.serve(by=range(2, size + 1))
    return lone


def keep_in_touch(lone: LoneMember, *peers: int) -> None:
    """Let more than an election timeout pass, in which only these peers respond."""
    end = lone.now + 2 * ELECTION_TIMEOUT
    while lone.now < end:
        lone.wait(HEARTBEAT)
        lone.step(*(lone.ack(peer, match=lone.leader.progress[peer].match_index) for peer in peers))


# ---- 'The prior leader stops accepting new client requests.' ---------------------------------------------------------


def test_step_1_the_prior_leader_stops_accepting_new_client_requests() -> None:
    """'1. The prior leader stops accepting new client requests.' It names the target to them."""
    lone = serving()
    lone.raft.transfer(3, lone.now)
    last = lone.raft.log.last_index

    with pytest.raises(NotLeaderError) as refused:
        lone.propose("SET k v")

    assert refused.value.leader_id == 3
    assert lone.raft.log.last_index == last
    assert lone.raft.is_transferring


def test_step_1_reads_are_served_as_long_as_it_leads() -> None:
    """'[...] stops accepting new client requests': only writes, because they would make the log grow."""
    lone = serving()
    lone.transfer(2)

    lone.read(7)
    before = list(lone.served)
    lone.step(lone.ack(3))

    assert (before, lone.served) == ([], [7])


# ---- 'The prior leader fully updates the target server's log to match its own' ---------------------------------------


def test_step_2_timeout_now_waits_until_the_targets_log_matches() -> None:
    """'2. The prior leader fully updates the target server's log to match its own, using the normal log replication
    mechanism described in Section 3.5.'"""
    lone = serving()
    lone.propose("SET k v")
    lone.step(lone.ack(2))

    asked = lone.transfer(3)
    caught_up = lone.step(lone.ack(3))

    assert only(TimeoutNow, asked) == []
    assert only(TimeoutNow, caught_up) == [TimeoutNow(1, 3, lone.term)]


def test_step_2_the_prior_leader_continues_to_replicate() -> None:
    """'[...] using the normal log replication mechanism.'"""
    lone = LoneMember([1, 1, 1])
    lone.serve(by=[2])
    lone.step(lone.rejection(3, 3, 0, 1))

    asked = lone.transfer(3)
    caught_up = lone.step(lone.ack(3))

    assert (only(TimeoutNow, asked), lone.leader.progress[3].state) == ([], ProgressState.REPLICATE)
    assert [m.recipient for m in only(TimeoutNow, caught_up)] == [3]


def test_step_2_all_entries_are_committed_first() -> None:
    """Beyond the dissertation: so the leader can respond to every write that it accepted before the transfer."""
    lone = serving(size=5)
    lone.propose("SET k v")

    matching = lone.transfer(3) + lone.step(lone.ack(3))
    committed = lone.step(lone.ack(2))

    assert only(TimeoutNow, matching) == []
    assert [m.recipient for m in only(TimeoutNow, committed)] == [3]
    assert lone.applied[-1].index == lone.raft.log.last_index


def test_step_2_all_entries_are_applied_first() -> None:
    """Beyond the dissertation: a leader that steps down while it applies entries can't respond to their writers."""
    lone = LoneMember(config=Config(max_apply_bytes=1))
    lone.serve(by=[2, 3])
    lone.propose("SET a 1", "SET b 2", "SET c 3")
    lone.transfer(3)
    lone.events.clear()

    [told] = only(TimeoutNow, lone.step(lone.ack(2), lone.ack(3)))

    later = lone.events[lone.events.index(told) :]
    assert [event.index for event in later if isinstance(event, Entry)] == [lone.raft.log.last_index]


# ---- 'The prior leader sends a TimeoutNow request to the target server' ----------------------------------------------


def test_step_3_up_to_date_target_gets_timeout_now_at_once() -> None:
    """'3. The prior leader sends a TimeoutNow request to the target server.'"""
    lone = serving()

    sent = lone.transfer(3)

    assert only(TimeoutNow, sent) == [TimeoutNow(1, 3, lone.term)]


def test_step_3_timeout_now_is_repeated_with_each_heartbeat() -> None:
    """The first message may be lost."""
    lone = serving()
    lone.transfer(3)
    lone.step(lone.timeout_now_reply(3, accepted=False))

    sent = lone.wait(HEARTBEAT)

    assert only(TimeoutNow, sent) == [TimeoutNow(1, 3, lone.term)]


def test_step_3_the_target_starts_a_new_election_at_once() -> None:
    """'This request has the same effect as the target server's election timer firing: the target server starts a new
    election (incrementing its term and becoming a candidate).' Without a pre-vote, which the others would not grant."""
    lone = LoneMember(term=1)
    lone.step(lone.append(2))

    sent = lone.step(lone.timeout_now(2, call=5))

    assert (lone.role, lone.term, lone.raft.voted_for) == ("candidate", 2, 1)
    assert [(m.recipient, m.term, m.pre_vote) for m in only(RequestVote, sent)] == [(2, 2, False), (3, 2, False)]
    assert only(TimeoutNowReply, sent) == [TimeoutNowReply(1, 2, 2, True, call=5)]


def test_step_3_the_targets_vote_is_durable_before_it_requests_votes() -> None:
    """Figure 2: 'updated on stable storage before responding to RPCs'."""
    lone = LoneMember(term=1)
    lone.step(lone.append(2))
    lone.events.clear()

    lone.step(lone.timeout_now(2))

    assert lone.events[0] == Persisted(HardState(2, voted_for=1), ())


@pytest.mark.parametrize("case", ["another sender", "an older term", "a later term", "no leader yet", "a candidate"])
def test_step_3_timeout_now_is_accepted_only_from_the_current_leader(case: str) -> None:
    """'The prior leader sends a TimeoutNow request': other ones are late or misdirected."""
    lone = LoneMember(term=3)
    if case == "a candidate":
        lone.stand()
    elif case != "no leader yet":
        lone.step(lone.append(2))
    role, term = lone.role, lone.term
    request = {"another sender": lone.timeout_now(3), "an older term": lone.timeout_now(2, 2)}.get(case)
    late = lone.timeout_now(2, 4)

    sent = lone.step(late if case == "a later term" else request or lone.timeout_now(2))

    assert lone.role == role
    assert only(RequestVote, sent) == []
    assert [(reply.accepted, reply.term) for reply in only(TimeoutNowReply, sent)] == [
        (False, 4 if case == "a later term" else term)
    ]


def test_step_3_learner_refuses_timeout_now() -> None:
    lone = LoneMember(me=4, size=3, learners=[4], term=1)
    lone.step(lone.append(2))

    sent = lone.step(lone.timeout_now(2))

    assert [reply.accepted for reply in only(TimeoutNowReply, sent)] == [False]
    assert lone.role == "follower"


def test_target_leads_before_another_member_times_out() -> None:
    """'At this point, the target server [...] is highly likely to start an election before any other server and become
    leader in the next term.'"""
    cluster = Cluster(5)
    first = cluster.run_until_serving()
    cluster.run(0.5)
    target = cluster.members[first.id % 5 + 1]
    began, term = cluster.now, first.raft.current_term

    first.raft.transfer(target.id, cluster.now)
    cluster.run_round(first, [])
    assert cluster.run_until(lambda: cluster.serving() is target, within=1.0)

    assert target.raft.current_term == term + 1
    assert cluster.now - began < HEARTBEAT, "nobody has waited for a timeout or for the old lease"


# ---- 'Its next message to the prior leader' --------------------------------------------------------------------------


def test_targets_next_message_makes_the_prior_leader_step_down() -> None:
    """'Its next message to the prior leader will include its new term number, causing the prior leader to step down. At
    this point, leadership transfer is complete.'"""
    lone = serving()
    lone.transfer(3)

    lone.step(lone.timeout_now_reply(3))

    assert (lone.role, lone.term) == ("follower", 2)
    assert not lone.raft.is_transferring


def test_prior_leader_votes_for_the_target() -> None:
    """'[...] causing the prior leader to step down': then it is a voter like any other."""
    lone = serving()
    [told] = only(TimeoutNow, lone.transfer(3))
    released = Leadership(1, told.term)

    sent = lone.step(lone.vote_request(3, told.term + 1, lone.raft.log.last, released=released))

    assert [reply.granted for reply in only(RequestVoteReply, sent)] == [True]
    assert lone.raft.voted_for == 3


# ---- 'If leadership transfer does not complete after about an election timeout' --------------------------------------


@pytest.mark.parametrize("told", [True, False])
def test_prior_leader_accepts_requests_again_after_an_election_timeout(told: bool) -> None:
    """'It is also possible for the target server to fail; in this case, the cluster must resume client operations. If
    leadership transfer does not complete after about an election timeout, the prior leader aborts the transfer and
    resumes accepting client requests.'"""
    lone = serving()
    if not told:
        lone.propose("SET k v")
        lone.step(lone.ack(2))
    lone.transfer(3)
    began = lone.now
    for _ in range(100):  # so that a transfer without an end fails the test
        if not lone.raft.is_transferring:
            break
        lone.wait_until(lone.raft.deadline())
        lone.step(lone.ack(2))

    lone.propose("SET k w")

    assert began + ELECTION_TIMEOUT == pytest.approx(lone.now)
    assert lone.role == "leader"
    assert lone.leader.has_released_lease == told
    assert any("node 3 has not taken over" in note for note in lone.notes)


def test_target_that_takes_over_late_does_no_harm() -> None:
    """'If the prior leader was mistaken and the target server is actually operational, then at worst this mistake will
    result in an extra election, after which client operations will be restored.'"""
    cluster = Cluster(3, election_delay={1: 0.0, 2: 1.0, 3: 1.0})
    first = cluster.run_until_serving()
    cluster.run(0.5)
    cluster.network = lambda message: [2.0 if isinstance(message, TimeoutNow) else 0.001]
    first.raft.transfer(3, cluster.now)
    cluster.run_round(first, [])

    cluster.run(1.0)
    resumed = cluster.write(first.id, "SET k v")
    cluster.run(0.1)
    late_arrival = cluster.run_until(lambda: cluster.serving() is cluster.members[3], within=3.0)

    assert resumed.outcome is not None
    assert late_arrival
    assert cluster.write(3, "SET k w") is not None
    cluster.run(1.0)
    assert first.machine.get(b"k") == b"w"


# ---- targets --------------------------------------------------------------------------


def test_only_a_leader_can_transfer_leadership() -> None:
    lone = LoneMember(term=1)
    lone.step(lone.append(3))

    with pytest.raises(NotLeaderError) as refused:
        lone.raft.transfer(2, lone.now)

    assert refused.value.leader_id == 3


@pytest.mark.parametrize(
    ("target", "why"),
    [(1, "node 1 leads already"), (9, "node 9 is not a voting member"), (4, "node 4 is not a voting member")],
)
def test_target_has_to_be_another_voter(target: int, why: str) -> None:
    """'[...] transfers its leadership to another server' (4 is a learner)."""
    lone = LoneMember(learners=[4])
    lone.serve()

    with pytest.raises(TransferRefused, match=why):
        lone.raft.transfer(target, lone.now)

    assert not lone.raft.is_transferring


def test_silent_target_is_refused() -> None:
    """Clients would wait in vain."""
    lone = LoneMember()
    lone.serve(by=[2])
    keep_in_touch(lone, 2)

    with pytest.raises(TransferRefused, match="node 3 does not respond"):
        lone.raft.transfer(3, lone.now)


def test_second_transfer_is_refused() -> None:
    lone = serving()
    lone.transfer(2)

    with pytest.raises(TransferRefused, match="handed over to node 2 already"):
        lone.raft.transfer(3, lone.now)


def test_single_member_refuses_a_transfer() -> None:
    lone = LoneMember(size=1)
    lone.serve(by=[])

    with pytest.raises(TransferRefused, match="there is no other voter"):
        lone.raft.transfer(0, lone.now)


def test_without_a_target_the_most_up_to_date_voter_is_chosen() -> None:
    """It will be ready first."""
    lone = serving(size=5)
    lone.propose("SET a 1")
    lone.step(lone.ack(4))
    lone.propose("SET a 2")

    assert lone.raft.transfer(0, lone.now) == 4


def test_without_a_target_silent_voters_are_not_chosen() -> None:
    lone = serving(size=5)
    lone.propose("SET a 1")
    lone.step(lone.ack(2))
    keep_in_touch(lone, 3, 4)

    assert lone.raft.transfer(0, lone.now) == 3


def test_transfer_is_refused_if_no_voter_responds() -> None:
    lone = serving()
    lone.oversleep(ELECTION_TIMEOUT + 0.001)

    with pytest.raises(TransferRefused, match="no other voter responds"):
        lone.raft.transfer(0, lone.now)


def test_leader_without_a_commit_in_its_term_refuses_a_transfer() -> None:
    """It does not know yet which entries are committed."""
    lone = LoneMember()
    lone.lead()

    with pytest.raises(TransferRefused, match="the leader has only just been elected"):
        lone.raft.transfer(0, lone.now)


def test_losing_the_leadership_ends_the_transfer() -> None:
    lone = serving()
    lone.transfer(3)
    lone.step(lone.append(2, at(1, 1), term=5))

    lone.lead()

    assert not lone.raft.is_transferring
    assert not lone.leader.has_released_lease


# ---- stalled leaders -----------------------------------------------------------------------------------------------


def test_stalled_leader_transfers_its_leadership() -> None:
    """Its followers have heard nothing for an election timeout, most likely because its disk is too slow. 'Leadership
    transfer might be useful [...] the current leader may not be as well suited.'"""
    lone = serving()
    lone.oversleep(ELECTION_TIMEOUT + HEARTBEAT)
    lone.raft.step(lone.ack(2, round=lone.leader.rounds.current), lone.now)
    lone.leader.rounds.begin(lone.now, lone.raft.wall_time)
    lone.raft.step(lone.ack(2), lone.now)

    lone.tick()

    assert lone.raft.is_transferring
    assert lone.leader.transfer is not None
    assert lone.leader.transfer.target == 2
    assert any("its disk is slow, or its process" in note for note in lone.notes)


def test_leader_with_a_short_delay_keeps_its_leadership() -> None:
    lone = serving()
    lone.oversleep(ELECTION_TIMEOUT - 0.01)
    lone.leader.rounds.begin(lone.now, lone.raft.wall_time)
    lone.raft.step(lone.ack(2), lone.now)

    lone.tick()

    assert lone.role == "leader"
    assert not lone.raft.is_transferring


def test_stalled_single_member_keeps_its_leadership() -> None:
    lone = LoneMember(size=1)
    lone.serve(by=[])
    lone.oversleep(10 * ELECTION_TIMEOUT)

    lone.tick()

    assert lone.raft.is_serving
    assert not lone.raft.is_transferring
