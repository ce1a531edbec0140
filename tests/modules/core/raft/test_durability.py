"""Members whose data directories are deleted while they run."""

import pytest

from raftkv.core.raft.configuration import Remove
from raftkv.core.raft.types import Config, EntryKind, Proposal
from raftkv.core.replica.inputs import Applied, DirectoryLost, Refused, Served, TransferRequest, Unknown
from raftkv.core.state.term_settings import TermSettings, encode_settings
from tests.modules.core.raft.test_stalls import LARGE, led_by_1, links_from
from tests.support.raft_cluster import Cluster


def delete(cluster, *ids):
    for id in ids:
        cluster.hand_in(id, DirectoryLost())
    cluster.run(0.3)
    return cluster


def outcome_of(cluster, response, within=3.0):
    cluster.run_until(lambda: response.outcome is not None, within)
    return type(response.outcome)


def write(cluster, command="SET k v"):
    return outcome_of(cluster, cluster.write(1, command))


def transfer(cluster, target):
    outcomes = []
    cluster.hand_in(1, TransferRequest(target, outcomes.append, by_operator=True))
    assert cluster.run_until(lambda: bool(outcomes))
    return outcomes[0]


@pytest.mark.parametrize(("size", "deleted"), [(3, [1]), (3, [2]), (3, [3]), (5, [1, 2]), (5, [2, 3])])
def test_write_is_acknowledged_once_a_majority_with_directories_has_it(size, deleted):
    cluster = delete(led_by_1(size), *deleted)
    intact = [member for id, member in cluster.members.items() if id not in deleted]
    for _ in range(5):
        assert outcome_of(cluster, cluster.write(1, "SET k v"), within=0.005) is Applied
        assert {member.raft.log.durable_index for member in intact} == {cluster.members[1].raft.log.last_index}


@pytest.mark.parametrize(("size", "deleted"), [(1, [1]), (2, [2]), (3, [1, 2]), (3, [2, 3]), (3, [1, 2, 3])])
def test_writes_are_refused_and_reads_served_without_such_a_majority(size, deleted):
    cluster = led_by_1(size)
    assert write(cluster) is Applied
    delete(cluster, *deleted)
    assert write(cluster, "SET k other") is Refused
    cluster.run(40)
    assert cluster.max_term() == 1
    assert all(member.replica.refuses_writes() for member in cluster.members.values())
    read = cluster.read_key(1, b"k")
    cluster.run(0.1)
    assert read.outcome == Served(b"v")


@pytest.mark.parametrize("deleted", [1, 2])
def test_writes_stop_while_a_needed_member_is_down(deleted):
    cluster = delete(led_by_1(), deleted)
    cluster.crash(3)
    assert write(cluster) is Unknown
    assert write(cluster) is Refused
    cluster.start(3)
    cluster.run(1)
    assert write(cluster) is Applied
    assert not any(member.replica.refuses_writes() for member in cluster.members.values())


def test_entries_that_reads_may_need_are_still_committed():
    cluster = delete(led_by_1(), 2, 3)
    settings = encode_settings(TermSettings(bytes(16), 10, 1000, 10, 0, 10**9, 10**6))
    assert outcome_of(cluster, cluster.propose(1, Proposal(EntryKind.SETTINGS, settings))) is Applied


def test_leadership_moves_only_to_a_member_that_a_majority_with_directories_can_elect():
    cluster = delete(led_by_1(), 2)
    assert transfer(cluster, 2).reason == "node 2 has lost its data directory"
    delete(cluster, 1)
    assert "an election would stop the members" in transfer(cluster, 3).reason


def test_priority_moves_no_leadership_while_writes_are_refused():
    configs = {1: Config(), 2: Config(), 3: Config(priority=1)}
    cluster = Cluster(3, config=configs, election_delay={1: 0.0, 2: 0.5, 3: 0.9})
    assert cluster.run_until_serving().id == 1
    delete(cluster, 1, 2).run(40)
    assert cluster.max_term() == 1


def test_stalled_leader_stays_if_its_successor_would_need_a_vote_that_cannot_be_stored():
    cluster = delete(led_by_1(holes=links_from(1)), 2)
    cluster.write(1, LARGE)
    cluster.run(40)
    assert cluster.members[1].leads
    assert cluster.max_term() == 1


def test_membership_changes_only_towards_a_majority_with_directories():
    cluster = delete(led_by_1(), 2, 3)
    assert outcome_of(cluster, cluster.change(1, Remove(2))) is Refused
    cluster = delete(led_by_1(2), 2)
    cluster.remove(2)
    assert write(cluster) is Applied


@pytest.mark.parametrize("paused", [[1], [2, 3], [1, 2, 3]])
@pytest.mark.parametrize("deleted", [[1, 2], [2, 3], [1, 2, 3]])
def test_leader_that_nobody_can_replace_outlasts_a_pause(deleted, paused):
    cluster = led_by_1()
    assert write(cluster) is Applied
    delete(cluster, *deleted)
    for id in paused:
        cluster.pause(id)
    cluster.run(20)
    for id in paused:
        cluster.resume(id)
    cluster.run(5)
    assert cluster.max_term() == 1
    read = cluster.read_key(1, b"k")
    cluster.run(0.1)
    assert read.outcome == Served(b"v")


def test_leader_that_nobody_can_replace_steps_down_after_a_long_silence():
    cluster = delete(led_by_1(), 2, 3)
    cluster.isolate(1)
    assert cluster.run_until(lambda: not cluster.members[1].leads, within=120)


def test_majority_with_directories_replaces_an_isolated_leader():
    cluster = delete(led_by_1(), 1)
    cluster.isolate(1)
    cluster.run(3)
    assert not cluster.members[1].leads
    assert cluster.serving().id != 1


def test_followers_distrust_commits_until_a_majority_has_stored_the_writes_among_them():
    """A follower acknowledges a forwarded write when it applies it, unless it knows that writes are refused."""
    cluster = delete(led_by_1(), 2)
    cluster.crash(3)
    assert write(cluster) is Unknown
    network = cluster.network
    cluster.network = lambda sent: () if sent.recipient == 3 and getattr(sent, "entries", ()) else network(sent)
    cluster.start(3)
    cluster.run(1)
    assert cluster.members[2].replica.refuses_writes()
    cluster.network = network
    assert cluster.run_until(lambda: not cluster.members[2].replica.refuses_writes())
    assert write(cluster) is Applied
