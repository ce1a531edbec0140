"""A new cluster survives the loss of any minority from its first write on."""

import pytest

from raftkv.core.raft.messages import AppendEntries, RequestVote
from raftkv.core.raft.types import Config
from raftkv.core.replica.inputs import Applied, NotLeader
from tests.support.raft_cluster import Cluster, on_time

TIMEOUT = Config().election_timeout


def elected(size=3, network=on_time, down=(), **options):
    """A new cluster, at the moment at which member 1 is elected."""
    order = {id: min(id - 1, 2) / 2 for id in range(1, size + 1)}
    cluster = Cluster(size, has_incarnations=True, election_delay=order, network=network, **options)
    for id in down:
        cluster.crash(id)
    assert cluster.run_until(lambda: cluster.members[1].leads)
    return cluster


def distant(ids, seconds):
    return lambda message: (seconds if {message.sender, message.recipient} & ids else 0.001,)


def write(cluster, id, within=10.0):
    response = cluster.write(id, "SET k v")
    assert cluster.run_until(lambda: isinstance(response.outcome, Applied), within)


def assert_survives_loss_of(cluster, *ids):
    cluster.isolate(*ids)
    for id in ids:
        cluster.crash(id)
    assert cluster.run_until_serving().machine.get(b"k") == b"v"


@pytest.mark.parametrize("delay", [0.001, 0.01, 0.2])
@pytest.mark.parametrize(("size", "far", "lost"), [(3, {3}, [1]), (3, {3}, [2]), (5, {4, 5}, [1, 2])])
def test_minority_may_fail_right_after_the_first_write(size, far, lost, delay):
    cluster = elected(size, distant(far, delay))
    write(cluster, 1)
    assert_survives_loss_of(cluster, *lost)


def test_first_write_waits_only_until_the_last_founder_has_responded():
    write(elected(network=distant({3}, 0.01)), 1, within=0.06)


def test_founder_that_responds_before_the_first_commit_need_not_respond_again():
    def network(message):
        return () if isinstance(message, RequestVote) and message.recipient == 3 else distant({2}, 0.01)(message)

    write(elected(network=network), 1, within=0.06)


def test_founder_with_a_slow_disk_is_awaited_for_longer_than_a_silent_one():
    def network(message):
        is_synced = message.sender == 3 and not getattr(message, "pre_vote", False)
        return (3 * TIMEOUT,) if is_synced else distant({3}, 0.01)(message)

    cluster = elected(network=network)
    write(cluster, 1)
    cluster.network = on_time
    assert_survives_loss_of(cluster, 1)


@pytest.mark.parametrize(("election_timeout", "within"), [(0.5, 0.7), (10.0, 1.2)])
def test_two_of_three_found_a_cluster_after_a_short_wait(election_timeout, within):
    write(elected(down=[3], config=Config(election_timeout=election_timeout)), 1, within)


def test_founder_that_responds_but_gets_no_entries_does_not_stop_the_cluster():
    def network(message):
        is_lost = isinstance(message, AppendEntries) and message.entries and message.recipient == 3
        return () if is_lost else distant({3}, 0.01)(message)

    write(elected(network=network), 1, within=9 * TIMEOUT)


def test_later_writes_do_not_wait_for_a_founder():
    cluster = elected(down=[3])
    write(cluster, 1)
    cluster.restart(1)
    write(cluster, cluster.run_until_serving().id, within=0.01)


def test_first_leader_may_fail_right_after_its_first_entry():
    cluster = elected()
    assert cluster.run_until(lambda: cluster.members[2].raft.log.last_index > 0)
    cluster.crash(1)
    write(cluster, cluster.run_until_serving().id)


def test_second_leader_gives_the_votes_that_the_first_has_not_given():
    cluster = elected(5, distant({5}, 0.2), down=[5])
    cluster.run_until_serving()
    cluster.crash(1)
    second = cluster.run_until_serving().id
    cluster.start(5)
    write(cluster, second)
    assert_survives_loss_of(cluster, second)


def test_restored_members_need_no_leader_to_get_their_votes():
    cluster = elected(down=[3], logs={1: [1], 2: [1], 3: [1]})
    write(cluster, 1, within=0.01)
    cluster.start(3)
    assert_survives_loss_of(cluster, 1)


def test_waiting_write_is_refused_when_the_leader_steps_down():
    cluster = elected(down=[3])
    response = cluster.write(1, "SET k v")
    cluster.crash(2)
    assert cluster.run_until(lambda: isinstance(response.outcome, NotLeader))


def test_waiting_write_is_refused_when_the_leader_stops():
    cluster = elected(down=[3])
    response = cluster.write(1, "SET k v")
    cluster.members[1].replica.abandon("it stops")
    assert isinstance(response.outcome, NotLeader)


def test_members_that_cannot_be_elected_say_why_once():
    cluster = elected(5, down=[4, 5])
    write(cluster, 1)
    cluster.crash(1)
    before = len(cluster.story)
    cluster.run(60)
    for text in ("asks for pre-votes", "no response from node 1 and node 4 and node 5"):
        assert sum(text in line for line in cluster.story[before:] if "S2: " in line) == 1
