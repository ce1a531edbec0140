"""Quorums, by table and by brute force against slow, obvious versions."""

from itertools import chain, combinations, product

import pytest

from raftkv.core.raft.tracker.quorum import is_quorum, quorum_size, reached_by_quorum


def subsets(members: range) -> chain[tuple[int, ...]]:
    return chain.from_iterable(combinations(members, size) for size in range(len(members) + 1))


@pytest.mark.parametrize(("size", "needed"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3), (6, 4), (7, 4)])
def test_quorum_is_more_than_half(size: int, needed: int) -> None:
    voters = range(1, size + 1)
    assert quorum_size(voters) == needed
    assert quorum_size(voters) > size / 2 >= quorum_size(voters) - 1


@pytest.mark.parametrize("size", range(1, 8))
def test_set_is_a_quorum_if_it_overlaps_every_other_quorum(size: int) -> None:
    voters = range(1, size + 1)
    majorities = [set(some) for some in subsets(voters) if is_quorum(voters, some)]
    assert majorities == [set(some) for some in subsets(voters) if len(some) > size / 2]
    assert all(a & b for a in majorities for b in majorities)


@pytest.mark.parametrize("size", range(1, 8))
def test_value_reached_by_a_quorum_equals_counting(size: int) -> None:
    voters = range(1, size + 1)
    for reached in product(range(4), repeat=size):
        values = dict(zip(voters, reached, strict=True))
        obvious = max(v for v in range(4) if sum(r >= v for r in reached) > size / 2)
        assert reached_by_quorum(voters, values) == obvious


@pytest.mark.parametrize(
    ("values", "reached"),
    [
        ({1: 5, 2: 3, 3: 1}, 3),
        ({1: 5, 2: 5, 3: 1}, 5),
        ({1: 5}, 0),
        ({1: 5, 2: 4}, 4),
        ({}, 0),
    ],
)
def test_voter_without_a_value_has_reached_0(values: dict[int, int], reached: int) -> None:
    assert reached_by_quorum({1, 2, 3}, values) == reached


def test_values_of_other_members_do_not_count() -> None:
    assert not is_quorum({1, 2, 3}, [1, 4, 5, 6])
    assert reached_by_quorum({1, 2, 3}, {1: 9, 4: 9, 5: 9}) == 0


def test_repeated_voter_counts_once() -> None:
    assert not is_quorum({1, 2, 3}, [2, 2, 2])
