"""Partial partitions: some links fail, perhaps in one direction only, and stay so.

A *hub* can send to and receive from a majority, itself included. Only a hub can win an election and stay the leader. If
all logs are equal when the links fail (otherwise the only hub may lack entries, so that nobody can lead):

* with a hub, one leader serves after a while and stays, and terms stop growing;
* if the leader is a hub, it stays;
* without a hub, nobody serves and no term grows;
* once all links work again, a leader serves.
"""

import random
from itertools import combinations, permutations

import pytest

from raftkv.core.raft.types import Config
from raftkv.core.replica.inputs import SeemsStopped
from tests.support.long_tests import LONG, slow_variants
from tests.support.machines import digest_of
from tests.support.raft_cluster import Cluster
from tests.support.raft_member import Member

type Link = tuple[int, int]

TIMEOUT_S = 20.0
"""Seconds within which an election must have succeeded: some 25 tries."""

SETTLING = 2.5
"""Seconds after which what was going on when the links failed is over."""

ALL_LINKS = {size: list(permutations(range(1, size + 1), 2)) for size in (3, 5)}

GRAPHS_OF_3 = [set(cut) for count in range(7) for cut in combinations(ALL_LINKS[3], count)]


def hubs(size: int, cut: set[Link]) -> set[int]:
    members = range(1, size + 1)

    def talks_with(a: int, b: int) -> bool:
        return (a, b) not in cut and (b, a) not in cut

    return {a for a in members if sum(talks_with(a, b) for b in members) > size / 2}


def expect_a_stable_leader(cluster: Cluster, possible: set[int]) -> Member:
    cluster.run(SETTLING)  # until then there may be other leaders and candidates
    leader, term = cluster.run_until_serving(within=TIMEOUT_S), cluster.max_term()
    assert leader.id in possible, cluster.tail()
    cluster.run(SETTLING)
    assert cluster.serving() is leader, cluster.tail()
    assert cluster.max_term() == term == leader.raft.current_term, cluster.tail()
    return leader


def expect_nobody(cluster: Cluster) -> None:
    cluster.run(SETTLING)
    assert cluster.serving() is None, cluster.tail()
    term = cluster.max_term()
    cluster.run(SETTLING)
    assert cluster.serving() is None, cluster.tail()
    assert cluster.max_term() == term, cluster.tail()


def check_new_cluster(size: int, cut: set[Link], seed: int) -> None:
    """The links have never worked."""
    cluster = Cluster(size, seed=seed)
    cluster.cut |= cut
    if possible := hubs(size, cut):
        expect_a_stable_leader(cluster, possible)
    else:
        expect_nobody(cluster)
        assert cluster.max_term() == 0
    cluster.heal()
    cluster.run_until_serving(within=TIMEOUT_S)


def check_working_cluster(size: int, cut: set[Link], seed: int) -> None:
    """The links fail while a leader is at work."""
    cluster = Cluster(size, seed=seed)
    first = cluster.run_until_serving()
    cluster.write(first.id, "SET k v")
    cluster.run(1.0)
    cluster.cut |= cut
    term = cluster.max_term()
    possible = hubs(size, cut)
    if first.id in possible:
        cluster.run(2 * SETTLING)
        assert cluster.serving() is first, cluster.tail()
        assert cluster.max_term() == term, cluster.tail()
    elif possible:
        expect_a_stable_leader(cluster, possible)
    else:
        expect_nobody(cluster)
    cluster.heal()
    leader = cluster.run_until_serving(within=TIMEOUT_S)
    cluster.run(0.5)
    assert {digest_of(m.machine) for m in cluster.members.values()} == {digest_of(leader.machine)}


def name(cut: set[Link]) -> str:
    return " ".join(f"{a}-{b}" for a, b in sorted(cut)) or "none"


@pytest.mark.parametrize("cut", GRAPHS_OF_3, ids=name)
@slow_variants
def test_three_members_survive_every_combination_of_failed_links(cut: set[Link]) -> None:
    check_new_cluster(3, cut, seed=3)
    check_working_cluster(3, cut, seed=3)


@pytest.mark.parametrize("seed", range(24 if LONG else 6))
def test_five_members_survive_random_combinations_of_failed_links(seed: int) -> None:
    rng = random.Random(seed)
    cut = set(rng.sample(ALL_LINKS[5], rng.randint(1, 14)))
    if seed % 2:
        check_new_cluster(5, cut, seed)
    else:
        check_working_cluster(5, cut, seed)


def test_follower_that_can_not_reach_the_leader_does_not_depose_it() -> None:
    """The outage of November 2020: one follower and the leader could not reach each other, but both reached all others
    (blog.cloudflare.com/a-byzantine-failure-in-the-real-world)."""
    cluster = Cluster(3)
    leader = cluster.run_until_serving()
    cluster.run(1.0)
    apart = next(i for i in cluster.members if i != leader.id)
    term = cluster.max_term()

    cluster.cut_between([leader.id], [apart])
    cluster.run(20.0)

    assert cluster.serving() is leader
    assert cluster.max_term() == term


def with_deaf_former_leader() -> Cluster:
    """Member 3 will ask for pre-votes for ever, and be granted them."""
    config = {1: Config(), 2: Config(), 3: Config(election_timeout=0.21)}
    cluster = Cluster(3, election_delay={3: 0.0}, config=config)
    assert cluster.run_until_serving().id == 3
    cluster.run(1.0)
    cluster.cut |= {(1, 3), (2, 3)}
    cluster.restart(3)
    return cluster


def test_distant_members_do_not_yield_for_ever_to_a_pre_candidate_that_receives_nothing() -> None:
    cluster = with_deaf_former_leader()
    cluster.network = lambda message: (0.15,)
    assert cluster.run_until_serving().id != 3


def test_member_that_receives_nothing_does_not_delay_the_election_after_a_leader_has_stopped() -> None:
    cluster = with_deaf_former_leader()
    cluster.run(0.01)
    for id in (1, 2):
        cluster.hand_in(id, SeemsStopped(3))
    assert cluster.run_until_serving().id != 3
