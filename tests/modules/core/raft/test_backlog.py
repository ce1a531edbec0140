"""A member counts as up to date only once it has applied its log, or nearly so."""

from dataclasses import replace

import pytest

from raftkv.core.raft.configuration import Add, ChangeRefused, Promote, Remove
from raftkv.core.raft.messages import AppendEntriesReply
from raftkv.core.raft.tracker.backlog import Backlog
from raftkv.core.raft.transfer import TargetBehind, require_log
from raftkv.core.raft.types import Config
from raftkv.server.peers.transport.conversion import reply_from_wire, reply_to_wire
from tests.modules.core.raft.test_priority import attempts, targets
from tests.modules.core.raft.test_slow_conditions import HEARTBEAT, TIMEOUT, serving, sync
from tests.support.lone_member import LoneMember, at

LONG = 20_000


def report(lone, backlogs, **reply):
    """`backlogs`: follower -> milliseconds. Each has the whole log. Returns the recipients of TimeoutNow."""
    return targets(lone.step(*(replace(lone.ack(peer), backlog_ms=ms, **reply) for peer, ms in backlogs.items())))


def leading(backlogs):
    lone = serving()
    report(lone, backlogs)
    return lone


def one_ready(lone, seconds=0.1):
    """Carry out one Ready, whose entries take this long to apply. Returns its messages."""
    ready = lone.raft.ready()
    lone.storage.persist(ready.hard_state, ready.entries, ready.commit_index)
    lone.raft.advance(ready)
    lone.raft.applied_in(seconds)
    return ready.messages


def applying(entries=100):
    """A follower that applies ten entries a second."""
    lone = LoneMember(term=1, config=Config(max_apply_bytes=1))
    lone.raft.step(lone.append(terms=[1] * entries, commit=entries), lone.now)
    one_ready(lone)
    return lone


def seconds_until_it_stands(lone):
    began = lone.now
    while lone.role == "follower":
        assert lone.now < began + 100 * TIMEOUT
        lone.now = lone.raft.deadline()
        lone.raft.tick(lone.now)
    return lone.now - began


# ---- the follower's report -------------------------------------------------------------------------------------------


def test_estimate_follows_the_bytes_and_the_latest_pace():
    backlog = Backlog()
    backlog.update(1_000, 40_000_000)
    assert backlog.ms == pytest.approx(10_000, abs=1)
    for applying, expected in ((200_000, 40_000), (2_000_000, 4_000)):
        backlog.update(applying, 40_000_000)
        for _ in range(30):
            backlog.applied_in(0.2)
        assert backlog.ms == pytest.approx(expected, rel=0.01)


def test_run_of_large_values_does_not_hide_the_small_writes_behind_it():
    backlog = Backlog()
    for applying, seconds in [(250_000, 0.25)] * 10 + [(1_000_000, 0.002)] * 20:
        backlog.update(applying, 20_000_000)
        backlog.applied_in(seconds)
    assert backlog.ms == pytest.approx(20_000, rel=0.1)
    backlog.update(1_000_000, 0)
    backlog.update(1_000_000, 20_000_000)
    assert backlog.ms < 100, "the next backlog begins with the latest pace"


def test_reply_counts_the_entries_that_it_acknowledges():
    lone = applying(2)
    lone.settle()
    lone.raft.step(lone.append(prev=at(2, 1), terms=[1] * 6, commit=8), lone.now)
    (reply,) = one_ready(lone)
    assert (reply.match_index, reply.backlog_ms) == (8, pytest.approx(500, abs=1))


def test_heartbeats_report_the_backlog_until_it_is_applied():
    lone = applying(9)
    one_ready(lone)
    (reply,) = lone.raft.heartbeat_during_apply([lone.append()], lone.now)
    assert reply.backlog_ms == pytest.approx(700, abs=1)
    lone.settle()
    assert [reply.backlog_ms for reply in lone.step(lone.append())] == [0]


def test_snapshot_ends_the_backlog():
    lone = applying()
    lone.step(lone.install(2, lone.snapshot(200, 1)))
    assert [reply.backlog_ms for reply in lone.step(lone.append())] == [0]


def test_backlog_is_transmitted():
    reply = AppendEntriesReply(2, 1, 3, True, 4, backlog_ms=LONG)
    assert reply_from_wire(reply_to_wire(reply), 2, 1) == reply


# ---- a leader that could stay ----------------------------------------------------------------------------------------


def test_priority_waits_for_the_backlog_and_no_longer():
    lone = serving()
    assert not attempts(lone, 20, backlog_ms=600)
    assert attempts(lone, 1, backlog_ms=400)


def test_highest_priority_with_a_backlog_does_not_block_the_second():
    lone, sent = serving(), set()
    for _ in range(70):
        lone.wait(HEARTBEAT)
        sent |= report(lone, {2: 0}, priority=1) | report(lone, {3: LONG}, priority=2)
    assert sent == {2}


@pytest.mark.parametrize(("backlogs", "expected"), [({2: LONG, 3: 0}, {3}), ({2: LONG, 3: LONG}, set())])
def test_slow_leader_hands_over_only_to_a_voter_without_a_backlog(backlogs, expected):
    lone, sent = serving(), set()
    for _ in range(3):
        lone.propose("SET k v")
        sync(lone, 0.3)
        report(lone, backlogs)
        sent |= targets(lone.tick())
    assert (sent, lone.raft.is_transferring) == (expected, bool(expected))


@pytest.mark.parametrize("backlog_ms", [0, LONG])
def test_stalled_leader_stays_if_all_others_have_backlogs(backlog_ms):
    lone = serving()
    lone.oversleep(2 * TIMEOUT)
    lone.raft.reachable(2, lone.now)
    lone.leader.heartbeat_due -= 2 * TIMEOUT
    report(lone, {2: backlog_ms, 3: LONG})
    lone.tick()
    assert lone.raft.is_transferring == (not backlog_ms)


@pytest.mark.parametrize("target", [0, 2])
def test_operators_transfer_does_not_begin_during_the_backlog(target):
    lone = leading({2: LONG, 3: 2 * LONG})
    with pytest.raises(TargetBehind, match=r"node 2 needs about 20\.0 s more to apply its log"):
        lone.raft.transfer(target, lone.now, by_operator=True)
    assert lone.propose("SET k v")


@pytest.mark.parametrize(("backlog_ms", "expected"), [(700, {2}), (LONG, set())])
def test_backlog_that_shows_during_a_transfer_delays_or_ends_it(backlog_ms, expected):
    lone = serving()
    lone.propose("SET k v")
    lone.transfer(2)
    assert not report(lone, {2: backlog_ms})
    assert lone.has_lease()
    assert report(lone, {2: 0}) == expected


@pytest.mark.parametrize("is_compacted", [False, True])
def test_target_that_lacks_much_of_the_log_is_behind(is_compacted):
    lone = LoneMember(config=Config(max_bytes_in_flight=10))
    lone.serve(by=[2, 3])
    lone.propose("SET k v", "SET k w")
    require_log(lone.raft, 3)
    report(lone, {2: 0})
    if is_compacted:
        lone.compact(3)
    with pytest.raises(TargetBehind, match="node 3 still lacks 2 entries"):
        require_log(lone.raft, 3)


# ---- a leader that has to go -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("least", [0, LONG])
def test_stopping_leader_waits_for_the_least_backlog_whatever_the_priorities(least):
    lone = leading({2: 2 * LONG, 3: least})
    lone.transfer()
    lone.wait(2 * HEARTBEAT)
    assert not report(lone, {2: 2 * LONG}, priority=1)
    assert report(lone, {3: least}) == {3}


def test_stopping_leader_prefers_a_voter_with_a_failed_call_to_one_with_a_backlog():
    lone = leading({2: LONG, 3: 0})
    lone.raft.unreachable(3, lone.now)
    assert lone.raft.transfer(0, lone.now) == 3


@pytest.mark.parametrize(("by_operator", "expected"), [(False, {2}), (True, set())])
def test_only_a_stopping_leader_accepts_a_target_with_a_backlog_if_the_better_voter_falls_silent(by_operator, expected):
    lone, sent = leading({2: LONG, 3: 0}), set()
    lone.raft.transfer(0, lone.now, by_operator)
    for _ in range(7):
        sent |= report(lone, {2: LONG}) | targets(lone.wait(HEARTBEAT))
    assert sent == expected


def test_leader_is_removed_only_once_another_voter_can_serve():
    lone = leading({2: LONG, 3: LONG})
    with pytest.raises(ChangeRefused, match="still apply their logs") as refused:
        lone.change(Remove(1))
    assert refused.value.try_again
    report(lone, {3: 0})
    lone.change(Remove(1))
    assert report(lone, {2: LONG, 3: 0}) == {3}


# ---- learners --------------------------------------------------------------------------------------------------------


def with_learner(is_held):
    lone = serving()
    lone.change(Add(4, "four:4", is_held=is_held))
    report(lone, {2: 0, 3: 0, 4: LONG})
    return lone


def test_learner_is_promoted_once_it_has_applied_its_log():
    lone = with_learner(is_held=False)
    assert 4 in lone.raft.configuration.learners
    report(lone, {4: 0})
    assert 4 in lone.raft.configuration.voters


def keep_reporting(lone, backlogs, timeouts):
    until = lone.now + timeouts * TIMEOUT
    while lone.now < until:
        lone.wait(HEARTBEAT)
        report(lone, backlogs)


@pytest.mark.parametrize("is_held", [False, True])
def test_lasting_backlog_delays_a_promotion_only_for_a_while(is_held):
    lone = with_learner(is_held)
    keep_reporting(lone, {2: 0, 3: 0, 4: LONG}, 18)
    assert 4 in lone.raft.configuration.learners
    keep_reporting(lone, {2: 0, 3: 0, 4: LONG}, 3)
    assert (4 in lone.raft.configuration.learners) == is_held


def test_learner_that_no_longer_keeps_up_with_the_log_gets_no_vote_by_waiting():
    lone = with_learner(is_held=False)
    stuck_at = lone.raft.log.last_index
    lone.change(Add(2, "moved:2"))
    for _ in range(30):
        keep_reporting(lone, {2: 0, 3: 0}, 1)
        report(lone, {4: LONG}, match_index=stuck_at)
    assert 4 in lone.raft.configuration.learners


@pytest.mark.parametrize(
    ("later", "removed"),
    [({2: 0, 3: 0, 4: 0}, 2), ({3: 0, 4: LONG}, 2), ({2: 0, 3: 0, 4: LONG}, 4)],
    ids=["the backlog ends", "the old voter stops", "the addition is undone"],
)
def test_live_voter_stays_while_its_replacement_has_a_backlog(later, removed):
    lone = with_learner(is_held=False)
    keep_reporting(lone, {2: 0, 3: 0, 4: LONG}, 22)
    with pytest.raises(ChangeRefused, match="new member 4 still applies its log") as refused:
        lone.change(Remove(2))
    assert refused.value.try_again
    keep_reporting(lone, later, 2)
    lone.change(Remove(removed))
    assert removed not in lone.raft.configuration.members


def test_second_replacement_does_not_hide_the_backlog_of_the_first():
    lone = with_learner(is_held=False)
    keep_reporting(lone, {2: 0, 3: 0, 4: LONG}, 22)
    lone.change(Add(5, "five:5"))
    keep_reporting(lone, {2: 0, 3: 0, 4: LONG, 5: 0}, 2)
    assert 5 in lone.raft.configuration.voters
    with pytest.raises(ChangeRefused, match="new member 4 still applies its log"):
        lone.change(Remove(2))


def test_request_to_promote_is_refused_during_the_backlog():
    lone = with_learner(is_held=True)
    with pytest.raises(ChangeRefused, match="has not caught up"):
        lone.change(Promote(4, is_requested=True))
    report(lone, {4: 0})
    lone.change(Promote(4, is_requested=True))
    assert 4 in lone.raft.configuration.voters


# ---- elections -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seems_stopped", [False, True])
def test_member_with_a_backlog_stands_last_and_can_win(seems_stopped):
    lone = applying()
    lone.raft.step(replace(lone.append(), rank=1), lone.now)
    if seems_stopped:
        lone.raft.seems_stopped(2, lone.now)
    assert 4 * TIMEOUT < seconds_until_it_stands(lone) < 7 * TIMEOUT
    for reply in (lone.pre_vote, lone.vote):
        lone.raft.step(reply(3), lone.now)
        one_ready(lone)
    assert lone.role == "leader"


def postponing():
    lone = applying()
    lone.oversleep(2 * TIMEOUT)
    lone.raft.tick(lone.now)
    return lone


def test_member_stands_as_soon_as_its_backlog_is_applied():
    lone = postponing()
    lone.settle()
    assert seconds_until_it_stands(lone) == pytest.approx(HEARTBEAT)


def test_member_stands_last_again_after_it_has_heard_the_leader():
    lone = postponing()
    lone.oversleep(4 * TIMEOUT)
    lone.raft.step(lone.append(), lone.now)
    assert seconds_until_it_stands(lone) > 4 * TIMEOUT


def test_member_with_a_backlog_votes():
    lone = postponing()
    lone.raft.step(lone.vote_request(3, 2, at(100, 1)), lone.now)
    assert [reply.granted for reply in one_ready(lone)] == [True]
