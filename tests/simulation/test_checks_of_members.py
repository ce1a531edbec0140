"""Each check of a member's actions can fail, on real replicas with a changed state."""

import random
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import replace

import pytest

from raftkv.core.raft.configuration import encode_configuration
from raftkv.core.raft.member import Leader
from raftkv.core.raft.messages import RequestVoteReply
from raftkv.core.raft.tracker.lease import LeaderLease
from raftkv.core.raft.types import Config, Configuration, Entry, EntryKind, HardState
from raftkv.core.replica.replica import Replica
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.machine import StateMachine
from tests.harness.simulation.checks import Checks
from tests.harness.simulation.observed_members import incarnation_of
from tests.harness.simulation.world import Clock, Violation, World
from tests.support.memory_storage import MemoryStorage
from tests.support.snapshots import NoSaver


def entry(index: int, term: int) -> Entry:
    return Entry(index, term, EntryKind.TEXT, b"SET k %d" % index)


class Cluster:
    """Three members as the checks see them. Each starts with the term and log that a test gives it."""

    def __init__(self, trusts_clocks: bool = True) -> None:
        world = World(seed=1)
        self.checks = Checks(world, trusts_clocks)
        for member in (1, 2, 3):
            self.checks.watch(member, Clock(world, rate=1.0, start=0.0))

    def start(self, member: int, term: int, entries: Sequence[Entry] = (), voters: int = 3) -> Replica:
        storage = MemoryStorage()
        storage.identity = replace(storage.identity, incarnation=incarnation_of(member, 0))
        hard_state = HardState(term=term)
        storage.persist(hard_state, entries, 0)
        self.durable(member, hard_state, *entries)
        replica = Replica(
            Configuration(frozenset(range(1, voters + 1))),
            member,
            Config(),
            storage,
            StateMachine(),
            random.Random(1),
            0.0,
            lambda message: None,
            lambda note: None,
            SnapshotPolicy(),
            NoSaver(),
        )
        self.checks.started(member, replica)
        return replica

    def durable(self, member: int, hard_state: HardState | None, *entries: Entry) -> None:
        self.checks.persisting(member, hard_state, entries, 0)
        self.checks.persisted(member)

    def elect(self, member: int, replica: Replica, other: int = 0) -> Leader:
        """Let the member win an election with another's vote, with everything durable in time."""
        term, other = replica.raft.current_term + 1, other or member % 3 + 1
        pre_vote = RequestVoteReply(other, member, term, granted=True, pre_vote=True)
        vote = RequestVoteReply(other, member, term, granted=True, incarnation=incarnation_of(other, 0))
        for inputs in ([], [pre_vote], [], [vote]):
            while replica.run_round(inputs, 10.0):
                inputs = []
        self.durable(member, HardState(term, voted_for=member))
        self.checks._votes[other, 0, term] = member
        role = replica.raft.role
        assert isinstance(role, Leader)
        return role


def test_a_term_that_goes_back_is_noticed() -> None:
    cluster = Cluster()
    replica = cluster.start(1, term=5)
    cluster.checks.after_round(1)
    replica.raft.hard_state = HardState(term=4)
    with pytest.raises(Violation, match="goes back from term 5 to 4"):
        cluster.checks.after_round(1)


def test_a_commit_index_that_goes_back_is_noticed() -> None:
    cluster = Cluster()
    for member in (1, 2):
        replica = cluster.start(member, 1, [entry(1, 1), entry(2, 1)])
    replica.raft.log.committed_index = 2
    cluster.checks.after_round(2)
    replica.raft.log.committed_index = 1
    with pytest.raises(Violation, match="commit index goes back from 2 to 1"):
        cluster.checks.after_round(2)


def test_an_entry_that_is_committed_but_not_durable_on_a_majority_is_noticed() -> None:
    cluster = Cluster()
    replica = cluster.start(1, 1, [entry(1, 1)])
    replica.raft.log.committed_index = 1
    with pytest.raises(Violation, match=r"commits entry 1, which is durable only on \[1\]"):
        cluster.checks.after_round(1)


def test_half_of_the_voters_is_not_a_majority() -> None:
    cluster = Cluster()
    cluster.checks.watch(4, Clock(World(seed=1), rate=1.0, start=0.0))
    for member in (1, 2):
        replica = cluster.start(member, 1, [entry(1, 1)], voters=4)
    replica.raft.log.committed_index = 1
    with pytest.raises(Violation, match=r"commits entry 1, which is durable only on \[1, 2\]"):
        cluster.checks.after_round(2)


def test_two_members_that_commit_different_entries_are_noticed() -> None:
    cluster = Cluster()
    replicas = [
        cluster.start(1, 1, [entry(1, 1)]),
        cluster.start(2, 1, [entry(1, 1)]),
        cluster.start(3, 2, [entry(1, 2)]),
    ]
    replicas[0].raft.log.committed_index = replicas[2].raft.log.committed_index = 1
    cluster.checks.after_round(1)
    with pytest.raises(Violation, match="n3 commits 1 of term 2"):
        cluster.checks.after_round(3)


def test_entries_applied_out_of_order_are_noticed() -> None:
    cluster = Cluster()
    replica = cluster.start(1, 1, [entry(1, 1), entry(2, 1)])
    with pytest.raises(Violation, match="applies entry 2 after entry 0"):
        cluster.checks.applied(1, entry(2, 1), replica.machine, 0)


def test_a_leader_without_a_committed_entry_is_noticed() -> None:
    cluster = Cluster()
    replica = cluster.start(1, term=1)
    cluster.checks.committed.append(entry(1, 1))
    cluster.elect(1, replica)
    with pytest.raises(Violation, match="Leader Completeness"):
        cluster.checks.after_round(1)


@pytest.mark.parametrize("has_earlier_entry", [True, False])
def test_a_leader_that_a_delayed_vote_elects_needs_only_the_commits_of_earlier_terms(has_earlier_entry: bool) -> None:
    cluster = Cluster()
    replica = cluster.start(1, 1, [entry(1, 1)] if has_earlier_entry else [])
    cluster.checks.committed += [entry(1, 1), entry(2, 1), entry(3, 3)]
    cluster.checks.committed_in |= {1: 1, 2: 3, 3: 3}
    cluster.elect(1, replica)
    with nullcontext() if has_earlier_entry else pytest.raises(Violation, match="committed entry 1 of term 1"):
        cluster.checks.after_round(1)


def test_a_committed_entry_that_a_later_leader_lacks_is_noticed() -> None:
    """A leader does this that counts an acknowledgement from before the follower voted for another candidate."""
    cluster = Cluster()
    cluster.elect(1, cluster.start(1, term=1))
    cluster.checks.after_round(1)
    former = cluster.start(2, 1, [entry(1, 1)])
    cluster.start(3, 1, [entry(1, 1)])
    former.raft.log.committed_index = 1
    with pytest.raises(Violation, match=r"n2 commits entry 1 of term 1, which n1, .* term 2, does not have"):
        cluster.checks.after_round(2)


def test_a_second_leader_of_a_term_is_noticed_as_soon_as_it_leads() -> None:
    cluster = Cluster()
    cluster.elect(1, cluster.start(1, term=1), other=3)
    cluster.checks.after_round(1)
    cluster.elect(2, cluster.start(2, term=1))
    with pytest.raises(Violation, match="n1 and n2 both lead term 2"):
        cluster.checks.after_round(2)


def test_a_leader_that_counts_an_entry_that_is_not_durable_is_noticed() -> None:
    cluster = Cluster()
    cluster.durable(2, HardState(term=2))
    leader = cluster.elect(1, cluster.start(1, term=1))
    leader.progress[2].match_index = 1
    with pytest.raises(Violation, match="n1 counts on n2 for entry 1"):
        cluster.checks.after_round(1)


def test_an_acknowledged_entry_may_be_replaced_in_a_later_term() -> None:
    cluster = Cluster()
    cluster.durable(2, HardState(term=3))
    leader = cluster.elect(1, cluster.start(1, term=1))
    leader.progress[2].match_index = 1
    cluster.checks.after_round(1)


def test_two_valid_leases_are_noticed() -> None:
    cluster = Cluster()
    for member in (1, 2):
        cluster.start(member, term=member).raft.lease = LeaderLease(member, until=10.0, wall_from=0.0, wall_until=1.0)
    with pytest.raises(Violation, match="n2 holds a valid lease of term 2, and n1 one of term 1"):
        cluster.checks.after_round(2)


def test_a_lease_may_begin_when_another_has_ended() -> None:
    cluster = Cluster()
    for member, until in ((1, -1.0), (2, 10.0)):
        cluster.start(member, term=member).raft.lease = LeaderLease(member, until, wall_from=0.0, wall_until=1.0)
        cluster.checks.after_round(member)


def test_a_commit_inside_an_older_lease_is_noticed() -> None:
    with pytest.raises(Violation, match="n1 commits in term 2 inside the lease of n3, term 1"):
        commit_inside_a_lease(Cluster())


def test_leases_are_not_checked_if_clocks_drift_too_much() -> None:
    commit_inside_a_lease(Cluster(trusts_clocks=False))


def commit_inside_a_lease(cluster: Cluster) -> None:
    replica = cluster.start(1, term=1)
    cluster.elect(1, replica)
    (first,) = replica.raft.log.entries(1, 1, 0)
    cluster.checks.configuration = Configuration(frozenset({1, 2, 3}))
    cluster.durable(1, None, first)
    cluster.durable(2, HardState(term=2), first)
    cluster.start(3, term=1).raft.lease = LeaderLease(1, 10.0, wall_from=0.0, wall_until=1.0)
    replica.raft.log.committed_index = 1
    cluster.checks.after_round(1)


# ---- the membership --------------------------------------------------------------------------------------------------


def configuration(index: int, *voters: int) -> Entry:
    return Entry(index, 1, EntryKind.CONFIGURATION, encode_configuration(Configuration(frozenset(voters))))


def test_an_election_without_a_majority_of_the_present_configuration_is_noticed() -> None:
    cluster = Cluster()
    replica = cluster.start(1, 1)
    cluster.elect(1, replica)
    replica.raft.log.configurations.append([configuration(1, 1, 3, 4)])
    with pytest.raises(Violation, match=r"n1 leads term 2 by the votes of {1, 2} among {1, 3, 4}"):
        cluster.checks.after_round(1)


def test_a_commit_needs_a_majority_of_the_present_configuration() -> None:
    cluster = Cluster()
    entries = [configuration(1, 1, 2, 3, 4)]
    for member in (1, 2):
        replica = cluster.start(member, 1, entries)
    cluster.checks.watch(4, Clock(World(seed=1), rate=1.0, start=0.0))
    cluster.start(4, 1, entries)
    replica.raft.log.committed_index = 1
    cluster.checks.configuration = Configuration(frozenset({1, 2, 3}))
    cluster.checks.after_round(2)
    assert cluster.checks.configuration.voters == {1, 2, 3, 4}


def test_two_votes_that_change_at_once_are_noticed() -> None:
    cluster = Cluster()
    cluster.checks.configuration = Configuration(frozenset({1, 2, 3}))
    for member in (1, 2):
        replica = cluster.start(member, 1, [configuration(1, 1, 2, 3, 4, 5)])
    replica.raft.log.committed_index = 1
    with pytest.raises(Violation, match=r"the votes of {4, 5} change at once"):
        cluster.checks.after_round(2)


def test_possible_members_are_found_in_every_log() -> None:
    cluster = Cluster()
    cluster.checks.configuration = Configuration(frozenset({1, 2, 3}))
    cluster.start(2, 1, [configuration(1, 1, 2, 3, 7)])
    assert cluster.checks.perhaps_members() == {1, 2, 3, 7}


def test_a_voter_with_an_empty_disk_is_another_voter() -> None:
    cluster = Cluster()
    cluster.durable(2, HardState(5, voted_for=1))
    cluster.checks.wiped(2)
    cluster.durable(2, HardState(5, voted_for=3))
    with pytest.raises(Violation, match="n2 votes for n3 and for n1"):
        cluster.durable(2, HardState(5, voted_for=1))
