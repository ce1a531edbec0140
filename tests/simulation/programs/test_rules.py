"""The rules notice a program that goes on without the lock. tests/mutants shows that whole runs do, too."""

from types import SimpleNamespace

import pytest

from tests.harness.simulation.etcd.committed import CommittedChanges
from tests.harness.simulation.programs.rules import ELECTIONS, FENCED, LOCKS, Rules
from tests.harness.simulation.world import Violation, World
from tests.support.machines import Record

NAME = LOCKS[0]


def place(lease, created, value=b"", name=NAME):
    return {b"%s/%x" % (name, lease): Record(value, created, created, 1, lease)}


class Cluster:
    """States, one after the other."""

    def __init__(self, trusts_clocks=True):
        self.committed = CommittedChanges(World(1))
        self.rules = Rules(self.committed, trusts_clocks)

    def commit(self, state, written=None):
        self.committed.states.append(state)
        self.committed.changes.append(written or {})
        for check in self.committed.at_change:
            check()


class Holder:
    token = 4

    def is_held(self):
        return True


@pytest.fixture
def cluster():
    return Cluster()


def test_a_holder_goes_on_while_its_place_is_the_first(cluster):
    with cluster.rules.watching(SimpleNamespace(name="p1"), NAME, Holder()):
        cluster.commit(place(7, 3) | place(8, 5))


@pytest.mark.parametrize("state", [{}, place(8, 5), place(9, 2) | place(7, 3)])
def test_a_holder_that_has_lost_the_lock_is_noticed(cluster, state):
    with (
        cluster.rules.watching(SimpleNamespace(name="p1"), NAME, Holder()),
        pytest.raises(Violation, match="p1 believes that it holds lock a by token 4"),
    ):
        cluster.commit(state)


def test_without_trust_in_clocks_two_may_believe_that_they_hold_a_lock():
    cluster = Cluster(trusts_clocks=False)
    with cluster.rules.watching(SimpleNamespace(name="p1"), NAME, Holder()):
        cluster.commit(place(8, 5))


def test_a_write_with_an_old_token_is_noticed():
    cluster = Cluster(trusts_clocks=False)
    cluster.commit(place(8, 5))
    cluster.commit(place(8, 5), {FENCED + NAME: Record(b"6 by p2", 6, 6, 1)})
    with pytest.raises(Violation, match="a write with token 4 is applied, and 6 has it"):
        cluster.commit(place(8, 5), {FENCED + NAME: Record(b"4 by p1", 6, 7, 2)})


def test_tokens_have_to_grow(cluster):
    cluster.rules.acquired(NAME, 4)
    with pytest.raises(Violation, match="token 4 follows 4"):
        cluster.rules.acquired(NAME, 4)


def test_an_observer_is_told_of_leaders_in_their_order(cluster):
    name = ELECTIONS[0]
    for state in (place(7, 3, b"first", name), place(8, 5, b"second", name)):
        cluster.commit(state)
    position = cluster.rules.observed(name, 0, b"second")
    assert cluster.rules.is_latest(name, position)
    with pytest.raises(Violation, match="told of b'first', behind b'second'"):
        cluster.rules.observed(name, position, b"first")


def test_key_that_a_program_leaves_behind_is_reported(cluster):
    cluster.commit(place(7, 3))
    assert cluster.rules.left == ["lock a"]
