"""Followers that need compacted entries catch up by a snapshot (section 7)."""

import random
from collections.abc import Sequence

import pytest

from raftkv.core.raft.messages import InstallSnapshot, InstallSnapshotReply, Message
from raftkv.core.raft.types import Config
from raftkv.core.replica.inputs import Applied
from tests.support.long_tests import LONG, slow_variants
from tests.support.machines import digest_of
from tests.support.raft_cluster import Cluster
from tests.support.raft_member import Member


def snapshots_sent(cluster: Cluster) -> int:
    return sum("snapshot t" in line and "up to" in line for line in cluster.story)


def lead_and_cut_off(cluster: Cluster, writes: int = 5) -> tuple[Member, int]:
    """A leader serves, a follower is cut off, the others write, and the leader compacts its log. Returns the leader and
    the id of the follower."""
    leader = cluster.run_until_serving()
    cluster.run(0.2)
    behind = next(id for id in cluster.members if id != leader.id)
    cluster.isolate(behind)
    write(cluster, leader, writes)
    cluster.compact(leader.id)
    return leader, behind


def write(cluster: Cluster, leader: Member, count: int) -> None:
    for n in range(count):
        response = cluster.write(leader.id, f"SET key-{n} {cluster.now}")
        assert cluster.run_until(lambda: response.outcome is not None)  # noqa: B023 (called at once)
        assert isinstance(response.outcome, Applied)


def expect_equal(cluster: Cluster, within: float = 5.0) -> None:
    """All members reach the same state."""

    def are_equal() -> bool:
        up = [m for m in cluster.members.values() if m.is_up]
        return len({digest_of(m.machine) for m in up}) == 1 and len(up) == len(cluster.members)

    assert cluster.run_until(are_equal, within), cluster.tail()
    cluster.run(0.5)  # what is under way may still arrive
    sent = snapshots_sent(cluster)
    cluster.run(2.0)
    assert snapshots_sent(cluster) == sent, cluster.tail()
    cluster.check_logs()


def test_follower_that_was_away_gets_a_snapshot_and_the_entries_after_it() -> None:
    cluster = Cluster(3)
    leader, behind = lead_and_cut_off(cluster)
    write(cluster, leader, 3)

    cluster.heal()
    expect_equal(cluster)

    assert snapshots_sent(cluster) == 1
    assert cluster.members[behind].storage.previous().index > 1


def test_follower_with_an_empty_disk_gets_everything_back() -> None:
    cluster = Cluster(3)
    leader, behind = lead_and_cut_off(cluster)
    cluster.crash(behind)
    cluster.members[behind].storage.__init__(behind)  # type: ignore[misc]
    cluster.start(behind)

    cluster.heal()
    expect_equal(cluster)

    assert digest_of(cluster.members[behind].machine) == digest_of(leader.machine)


def test_follower_that_needs_only_kept_entries_gets_no_snapshot() -> None:
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    cluster.run(0.2)
    behind = next(id for id in cluster.members if id != leader.id)
    cluster.isolate(behind)
    write(cluster, leader, 5)
    cluster.compact(leader.id, keep_from=2)

    cluster.heal()
    expect_equal(cluster)

    assert snapshots_sent(cluster) == 0


def test_follower_with_conflicting_entries_needs_one_snapshot() -> None:
    """An old leader was cut off with writes of its own, where the others have compacted their logs and after that."""
    cluster = Cluster(3)
    old = cluster.run_until_serving()
    cluster.run(0.2)
    cluster.isolate(old.id)
    for n in range(10):
        cluster.write(old.id, f"SET lost-{n} x")
    assert cluster.run_until(lambda: cluster.serving() not in (None, old))
    new = cluster.serving()
    assert new is not None
    write(cluster, new, 4)
    cluster.compact(new.id)
    assert old.raft.log.last_index > new.raft.log.previous.index

    cluster.heal()
    expect_equal(cluster)

    assert snapshots_sent(cluster) == 1
    assert old.machine.get(b"lost-0") is None


def test_leader_with_an_empty_log_after_its_snapshot_replicates() -> None:
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    write(cluster, leader, 3)
    cluster.run(0.5)
    for id in cluster.members:
        cluster.compact(id)
        cluster.crash(id)
    for id in cluster.members:
        cluster.start(id)

    leader = cluster.run_until_serving()
    write(cluster, leader, 2)
    expect_equal(cluster)

    assert snapshots_sent(cluster) == 0


def test_new_leader_sends_its_own_snapshot() -> None:
    """The old leader stops when it has sent half of what a follower needs."""
    cluster = Cluster(5)
    leader, behind = lead_and_cut_off(cluster)
    for id in cluster.members:
        if id not in (leader.id, behind):
            cluster.run(0.2)
            cluster.compact(id)
    cluster.network = lambda message: () if isinstance(message, InstallSnapshot) else (0.001,)
    cluster.heal()
    cluster.run(0.3)
    assert snapshots_sent(cluster) > 0

    cluster.crash(leader.id)
    cluster.network = lambda message: (0.001,)
    new = cluster.run_until_serving()
    cluster.start(leader.id)
    write(cluster, new, 3)
    expect_equal(cluster)


@pytest.mark.parametrize("lost", [InstallSnapshot, InstallSnapshotReply])
def test_lost_snapshot_is_sent_again_once_per_heartbeat(lost: type[Message]) -> None:
    """Not more often, because a snapshot is large."""
    cluster = Cluster(3)
    leader, behind = lead_and_cut_off(cluster)
    cluster.network = lambda message: () if isinstance(message, lost) else (0.001,)
    cluster.heal()
    cluster.run(2.0)
    assert 2 <= snapshots_sent(cluster) <= 2.0 / Config().heartbeat_interval + 1, cluster.tail()
    if lost is InstallSnapshotReply:
        assert digest_of(cluster.members[behind].machine) == digest_of(leader.machine)

    cluster.network = lambda message: (0.001,)
    expect_equal(cluster)


def test_follower_that_crashes_during_a_transfer_gets_another_snapshot() -> None:
    cluster = Cluster(3)
    leader, behind = lead_and_cut_off(cluster)
    cluster.heal()
    assert cluster.run_until(lambda: cluster.members[behind].storage.snapshot is not None)
    cluster.restart(behind)
    assert cluster.members[behind].machine.applied_index == cluster.members[behind].raft.log.previous.index
    write(cluster, leader, 2)
    expect_equal(cluster)
    assert snapshots_sent(cluster) == 1


def test_snapshot_transfer_causes_no_election() -> None:
    """However long the transfer takes."""
    cluster = Cluster(3)
    leader, behind = lead_and_cut_off(cluster)
    cluster.network = lambda message: (3.0,) if isinstance(message, InstallSnapshot) else (0.001,)
    term = cluster.max_term()
    cluster.heal()
    cluster.run(0.5)
    for _ in range(20):
        write(cluster, leader, 1)
        cluster.run(0.1)

    expect_equal(cluster)

    assert cluster.serving() is leader
    assert cluster.max_term() <= term + 1, "at most the term that the follower had"
    assert snapshots_sent(cluster) == 1
    assert behind != leader.id


def some_time(rng: random.Random) -> Sequence[float]:
    copies = rng.choice([0, 1, 1, 1, 1, 2])
    return [rng.uniform(0.001, 0.3) for _ in range(copies)]


@pytest.mark.parametrize("seed", range(30 if LONG else 8))
@slow_variants
def test_late_and_repeated_snapshots_among_entries(seed: int) -> None:
    rng = random.Random(seed)
    cluster = Cluster(3, seed=seed)
    cluster.run_until_serving()
    cluster.network = lambda message: some_time(rng)
    for _ in range(40):
        leader = cluster.serving()
        if leader is not None:
            cluster.write(leader.id, f"SET key-{rng.randrange(5)} {cluster.now}")
        id = rng.choice(list(cluster.members))
        member = cluster.members[id]
        snapshot = member.storage.snapshot
        if member.machine.applied_index > (snapshot.last.index if snapshot else 0) and rng.random() < 0.4:
            cluster.compact(id)
        if rng.random() < 0.15:
            cluster.isolate(id)
        if rng.random() < 0.3:
            cluster.heal()
        if rng.random() < 0.1:
            cluster.restart(id)
        cluster.run(rng.uniform(0, 0.4))

    cluster.heal()
    cluster.network = lambda message: (0.001,)
    leader = cluster.run_until_serving()
    write(cluster, leader, 1)
    expect_equal(cluster)
