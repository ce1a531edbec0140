"""A leader's large messages are lost while its heartbeats arrive, and slowness that must not be taken for that."""

from dataclasses import replace
from itertools import pairwise

import pytest

from raftkv.core.raft import stalls
from raftkv.core.raft.configuration import Remove
from raftkv.core.raft.messages import AppendEntries, AppendEntriesReply, InstallSnapshot, RequestVote, Stall
from raftkv.core.raft.types import Config, payload_bytes
from raftkv.core.replica.inputs import Applied, Served, Unknown
from tests.support.lone_member import LoneMember
from tests.support.raft_cluster import Cluster

LARGE = "SET large " + "x" * 3000


class BlackHoles:
    """A network that loses the large messages on the links in `links`."""

    def __init__(self):
        self.links = set()

    def __call__(self, message):
        is_large = isinstance(message, InstallSnapshot) or (
            isinstance(message, AppendEntries) and payload_bytes(message.entries) > 1400
        )
        return () if is_large and (message.sender, message.recipient) in self.links else (0.001,)


def led_by_1(size=3, holes=(), config=None):
    """Member 1 leads, and has the shortest timeout, so that it would also win the next election."""
    configs = {id: config if config and id == 1 else Config() for id in range(1, size + 1)}
    delays = {id: (id - 1) / size for id in configs}
    cluster = Cluster(size, config=configs, network=BlackHoles(), election_delay=delays)
    assert cluster.run_until_serving().id == 1
    cluster.run(1)
    cluster.network.links = set(holes)
    return cluster


def links_from(*senders, size=3):
    return {(sender, recipient) for sender in senders for recipient in range(1, size + 1)}


def has_entries(message):
    return isinstance(message, AppendEntries) and bool(message.entries)


def known(cluster):
    return [stalls.known_stall(member.raft) for member in cluster.members.values() if member.is_up]


def time_to_step_down(cluster, within=30):
    """Send the leader a large write. Returns how long it goes on leading."""
    leader, began = cluster.run_until_serving(), cluster.now
    cluster.write(leader.id, LARGE)
    assert cluster.run_until(lambda: not leader.leads, within), cluster.tail()
    return cluster.now - began


def commits(cluster, command="SET k v"):
    response = cluster.write(cluster.run_until_serving().id, command)
    cluster.run(1)
    return isinstance(response.outcome, Applied)


# ---- the leader steps down -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [3, 5])
def test_writes_resume_under_another_leader(size):
    cluster = led_by_1(size, links_from(1, size=size))
    assert commits(cluster)
    pending = cluster.write(1, LARGE)
    assert 10 <= time_to_step_down(cluster) < 12
    assert isinstance(pending.outcome, Unknown)
    assert cluster.members[1].raft.lease is None
    assert cluster.run_until_serving(within=2).id != 1
    assert commits(cluster, LARGE)
    assert any("steps down" in line and "MTU" in line for line in cluster.story)


def test_long_election_timeout_lengthens_the_wait():
    cluster = led_by_1(holes=links_from(1))
    cluster.members[1].raft.config = Config(election_timeout=2.0)
    cluster.members[1].raft.reset_election_timeout()
    assert 20 <= time_to_step_down(cluster) < 25


def test_leader_steps_down_if_a_stalled_snapshot_is_needed_for_a_quorum():
    cluster = led_by_1()
    cluster.crash(3)
    assert commits(cluster)
    cluster.compact(1)
    cluster.network.links = links_from(1)
    cluster.start(3)
    assert time_to_step_down(cluster) < 12
    assert commits(cluster, LARGE)
    assert cluster.members[3].raft.committed_index == len(cluster.committed)


def between_sites(size):
    """The links between a small site, which has the leader, and a site with a majority."""
    small, large = range(1, size // 2 + 1), range(size // 2 + 1, size + 1)
    return {link for one in small for other in large for link in ((one, other), (other, one))}


@pytest.mark.parametrize("size", [5, 7])
def test_members_with_the_stalled_entries_let_the_other_site_stand_first(size):
    cluster = led_by_1(size, between_sites(size))
    time_to_step_down(cluster)
    cluster.pause(size)
    cluster.run(1.5)
    cluster.resume(size)
    assert cluster.run_until_serving(within=2).id > size // 2
    assert commits(cluster, LARGE)


def test_writes_resume_in_time_even_if_the_neighbour_wins():
    cluster = led_by_1(5, between_sites(5))
    began = cluster.now
    time_to_step_down(cluster)
    cluster.pause(5)
    assert cluster.run_until(lambda: cluster.members[2].leads, 6)
    cluster.resume(5)
    assert cluster.run_until_serving(within=began + 30 - cluster.now).id > 2


def test_member_with_the_stalled_entries_stands_before_their_leader():
    cluster = led_by_1(5, {(1, 3), (1, 4), (1, 5)})
    cluster.crash(5)
    time_to_step_down(cluster)
    assert cluster.run_until_serving(within=3).id == 2


def test_member_with_entries_in_flight_stands_at_once_if_the_leader_dies():
    cluster = led_by_1(5, between_sites(5))
    cluster.write(1, LARGE)
    cluster.run(5)
    cluster.crash(1)
    assert cluster.run_until(lambda: cluster.members[2].leads, 1)


def test_priority_brings_the_leadership_back_only_after_an_hour():
    cluster = led_by_1(holes=links_from(1), config=Config(priority=1))
    time_to_step_down(cluster)
    cluster.run_until_serving()
    assert not cluster.run_until(lambda: cluster.members[1].leads, 70)
    for id in cluster.members:
        cluster.pause(id)
    cluster.run(3600)
    for id in cluster.members:
        cluster.resume(id)
    assert cluster.run_until(lambda: cluster.members[1].leads, 30)


def test_former_leader_stands_last_but_votes():
    cluster = led_by_1(holes=links_from(1))
    time_to_step_down(cluster)
    assert commits(cluster)
    cluster.crash(cluster.run_until_serving().id)
    assert cluster.run_until_serving(within=2).id != 1


def test_former_leader_wins_if_no_other_can():
    cluster = led_by_1(holes=links_from(1))
    time_to_step_down(cluster)
    cluster.crash(2)
    cluster.network.links.clear()
    assert cluster.run_until_serving(within=10).id == 1


def test_leader_steps_down_if_the_others_are_a_quorum_with_a_member_whose_removal_has_not_arrived():
    cluster = led_by_1()
    cluster.network = lambda message: () if has_entries(message) and message.sender == 1 else (0.001,)
    cluster.change(1, Remove(3))
    assert cluster.members[1].raft.configuration.voters == {1, 2}
    assert time_to_step_down(cluster) < 12
    assert commits(cluster, LARGE)


def test_leader_steps_down_if_the_others_are_a_quorum_by_a_change_that_one_of_them_has():
    cluster = led_by_1(6)
    cluster.crash(6)
    cluster.crash(5)
    cluster.run(0.1)
    cluster.network = lambda m: () if has_entries(m) and m.sender == 1 and m.recipient != 2 else (0.001,)
    cluster.change(1, Remove(6))
    assert cluster.run_until(lambda: not cluster.members[1].leads, 12)
    assert cluster.run_until_serving(within=3).id == 2


# ---- no other member can do better -----------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [2, 3])
def test_leader_stays_and_reports_if_the_others_are_no_quorum(size):
    cluster = led_by_1(size, links_from(1))
    if size == 3:
        cluster.crash(3)
    pending = cluster.write(1, LARGE)
    cluster.run(9)
    assert known(cluster) == [Stall.NONE] * 2
    cluster.run(20)
    assert known(cluster) == [Stall.QUORUM] * 2
    assert sum("no write can be committed" in line and "MTU" in line for line in cluster.story) == 2
    assert isinstance(cluster.read_key(1, b"k").outcome, Served)
    cluster.network.links.clear()
    cluster.run(2)
    assert isinstance(pending.outcome, Applied)
    assert known(cluster) == [Stall.NONE] * 2
    assert cluster.max_term() == 1


def test_leader_stays_if_the_others_are_a_quorum_only_by_a_change_that_has_not_arrived():
    cluster = led_by_1(4, links_from(1, size=4))
    cluster.crash(4)
    cluster.write(1, LARGE)
    cluster.network = lambda message: () if has_entries(message) else (0.001,)  # they wait behind the large one
    cluster.change(1, Remove(4))
    assert cluster.members[1].raft.configuration.voters == {1, 2, 3}
    cluster.run(20)
    assert known(cluster) == [Stall.QUORUM] * 3
    assert isinstance(cluster.read_key(1, b"k").outcome, Served)
    assert cluster.max_term() == 1


def test_follower_that_receives_the_entries_goes_on_reporting_a_stalled_quorum():
    cluster = led_by_1(4, {(1, 3)})
    cluster.crash(4)
    cluster.write(1, LARGE)
    cluster.run(12)
    cluster.write(1, "SET k v")
    assert not cluster.run_until(lambda: known(cluster) != [Stall.QUORUM] * 3, 1)


def test_attempts_back_off_if_all_links_lose_large_messages():
    cluster = led_by_1(holes=links_from(1, 2, 3))
    waits = []
    for _ in range(4):
        waits.append(time_to_step_down(cluster, within=90))
        assert isinstance(cluster.read_key(cluster.run_until_serving(within=4).id, b"k").outcome, Served)
    assert waits == pytest.approx([11, 21, 41, 81], abs=1)
    waits[0] -= Config().election_timeout  # only the first leader has not reported the stall before its time is up
    assert all(1.8 < later / earlier < 2.1 for earlier, later in pairwise(waits)), waits


def test_next_leader_of_a_series_reports_early():
    cluster = led_by_1(holes=links_from(1, 2, 3))
    time_to_step_down(cluster)
    cluster.write(cluster.run_until_serving().id, LARGE)
    cluster.run(5)
    assert known(cluster) == [Stall.QUORUM] * 3


def test_series_ends_after_a_minute_of_progress():
    cluster = led_by_1(holes=links_from(1, 2, 3))
    time_to_step_down(cluster)
    cluster.run(1)
    assert commits(cluster)
    cluster.run(60)
    assert time_to_step_down(cluster) < 12


def test_leader_that_serves_nothing_does_not_back_off():
    cluster = led_by_1(holes=links_from(1))
    time_to_step_down(cluster)
    raft = cluster.members[1].raft
    raft.stall_resignation = replace(raft.stall_resignation, stalls=5)
    raft.campaign(cluster.now)
    cluster.run_round(cluster.members[1], [])
    assert cluster.run_until(lambda: cluster.members[1].leads, 5)
    assert cluster.run_until_serving(within=13).id != 1


# ---- one follower ----------------------------------------------------------------------------------------------------


def test_stall_at_a_minority_is_reported_and_changes_no_leader():
    cluster = led_by_1(holes={(1, 3)})
    assert commits(cluster, LARGE)
    cluster.run(20)
    assert known(cluster) == [Stall.NONE, Stall.NONE, Stall.FOLLOWER]
    assert sum("do not arrive at node 3" in line and "MTU" in line for line in cluster.story) == 1
    cluster.network.links.clear()
    cluster.run(2)
    assert known(cluster) == [Stall.NONE] * 3
    assert cluster.max_term() == 1


def test_follower_learns_of_the_end_of_a_stall_under_constant_load():
    """A follower that gets its entries late has some in every round, and so gets no empty requests."""
    cluster = led_by_1(holes={(1, 3)})
    cluster.write(1, LARGE)
    cluster.run(12)
    assert known(cluster) == [Stall.NONE, Stall.NONE, Stall.FOLLOWER]
    cluster.network = lambda message: (0.003 if message.recipient == 3 else 0.001,)
    for _ in range(100):
        cluster.write(1, "SET k v")
        cluster.run(0.03)
    assert known(cluster) == [Stall.NONE] * 3


def test_entries_that_were_held_up_bring_no_outdated_report():
    lone = LoneMember()
    lone.step(replace(lone.append(term=1), round=5, stall=Stall.FOLLOWER))
    lone.step(replace(lone.append(terms=[1], term=1), round=2))
    assert stalls.known_stall(lone.raft) is Stall.FOLLOWER


def test_stall_ends_when_the_follower_stops():
    cluster = led_by_1(holes={(1, 3)})
    assert commits(cluster, LARGE)
    cluster.run(11)
    cluster.crash(3)
    cluster.run(11)
    assert not cluster.members[1].raft.role.progress[3].delivery.is_stalled


def test_short_pause_of_another_follower_does_not_depose_the_leader():
    cluster = led_by_1(5, {(1, 2), (1, 3)})
    assert commits(cluster, LARGE)
    cluster.run(12)
    cluster.pause(4)
    cluster.write(1, "SET k v")
    cluster.run(5)
    assert cluster.members[1].leads


# ---- slowness --------------------------------------------------------------------------------------------------------


def waits_quietly(cluster, seconds, each_second=lambda: None):
    """Whether member 1 goes on leading, and no stall is reported, while a large write gets no acknowledgement."""
    cluster.write(1, LARGE)
    for _ in range(seconds):
        each_second()
        cluster.run(1)
    return cluster.members[1].leads and not any(known(cluster))


def test_bytes_that_arrive_are_progress():
    cluster = led_by_1(holes=links_from(1))
    raft = cluster.members[1].raft
    assert waits_quietly(cluster, 15, lambda: [raft.measured_delivery(peer, True, 0.0) for peer in (2, 3)])


def test_thin_link_to_one_follower_suffices_beside_a_stalled_one():
    cluster = led_by_1(holes=links_from(1))
    waits_quietly(cluster, 15, lambda: cluster.members[1].raft.measured_delivery(2, True, 0.0))
    assert known(cluster) == [Stall.NONE, Stall.NONE, Stall.FOLLOWER]


def test_request_whose_progress_is_hidden_gets_more_time():
    cluster = led_by_1(holes=links_from(1))
    raft = cluster.members[1].raft
    assert waits_quietly(cluster, 3, lambda: [raft.measured_delivery(peer, False, 16.0) for peer in (2, 3)])
    assert waits_quietly(cluster, 22, lambda: [raft.measured_delivery(peer, False, 0.0) for peer in (2, 3)])
    assert cluster.run_until(lambda: not cluster.members[1].leads, 3)


def test_distant_majority_under_load_causes_no_stall():
    cluster = led_by_1()
    cluster.network = lambda message: (0.15,)
    assert waits_quietly(cluster, 15, lambda: cluster.write(1, LARGE))
    for _ in range(60):  # some entry is always in flight
        cluster.write(1, "SET k v")
        cluster.run(0.2)
    assert not any("do not arrive" in line for line in cluster.story)


def test_time_in_which_a_follower_waits_for_its_disk_does_not_count():
    cluster = led_by_1(holes={(1, 3)})
    cluster.write(1, LARGE)
    for _ in range(4):
        cluster.pause(3)
        cluster.run(5)
        cluster.resume(3)
    cluster.run(0.2)
    assert not any(known(cluster))


def test_own_pause_of_the_leader_does_not_count():
    cluster = led_by_1(holes=links_from(1))
    cluster.write(1, LARGE)
    cluster.run(2)
    for id in cluster.members:
        cluster.members[id].raft.set_election_deadline(cluster.now + 100, cluster.now)
    cluster.network = lambda message: () if isinstance(message, RequestVote) or has_entries(message) else (0.001,)
    cluster.pause(1)
    cluster.run(12)
    cluster.members[1].raft.role.rounds.allow_for(12)  # as after a long apply
    cluster.resume(1)
    cluster.run(2)
    assert not any("MTU" in line for line in cluster.story)


def test_follower_in_a_long_apply_says_so():
    lone = LoneMember()
    lone.step(lone.append(terms=[1], term=1))
    (reply,) = lone.raft.heartbeat_during_apply([lone.append(term=1)], lone.now)
    assert reply.is_busy
    assert not any(reply.is_busy for reply in lone.step(lone.append(term=1)))


def test_followers_in_a_long_apply_cause_no_stall():
    cluster = led_by_1(holes=links_from(1))
    hand_in = cluster.hand_in
    cluster.hand_in = lambda id, item: hand_in(
        id, replace(item, is_busy=True) if isinstance(item, AppendEntriesReply) else item
    )
    assert waits_quietly(cluster, 15)


def test_followers_that_are_busy_now_and_then_do_not_hide_a_stall():
    cluster = led_by_1(holes=links_from(1))
    hand_in = cluster.hand_in
    cluster.hand_in = lambda id, item: hand_in(
        id, replace(item, is_busy=cluster.now % 3 < 0.3) if isinstance(item, AppendEntriesReply) else item
    )
    assert time_to_step_down(cluster) < 15


def test_long_search_for_the_place_where_the_logs_agree_is_progress():
    """Each rejection skips one term of the follower's log."""
    logs = {1: [1] * 50 + [60], 2: [1] * 50 + [60], 3: [1, *range(2, 51)]}
    cluster = Cluster(3, logs=logs, election_delay={1: 0.0, 2: 1.0, 3: 1.0})
    cluster.network = lambda message: (0.2 if 3 in (message.sender, message.recipient) else 0.001,)
    cluster.run_until_serving()
    assert not cluster.run_until(lambda: cluster.members[3].raft.committed_index > 50, 12)
    assert cluster.run_until(lambda: cluster.members[3].raft.committed_index > 50, 30)
    assert not any("MTU" in line for line in cluster.story)
