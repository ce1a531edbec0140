"""A cluster's id shows its origin, and whether it was forced or restored."""

import random

from raftkv.common.protocol.cluster_ids import generation_of, is_derived, is_made_for, share_origin, successor_id

FOUNDED, FOREIGN = b"a founded one...", b"any other one..."


def made(former, seconds, contents=b""):
    return successor_id(former, b"16 random bytes.", seconds, contents)


def test_successor_keeps_the_origin_and_has_a_higher_generation_even_if_the_clock_is_behind():
    second = made(FOUNDED, 2000)
    third = made(second, 1000)
    assert share_origin(third, FOUNDED)
    assert generation_of(FOUNDED) < generation_of(second) < generation_of(third)


def test_two_restores_of_one_backup_are_different_clusters_of_one_origin():
    assert share_origin(made(FOUNDED, 2000), made(FOUNDED, 1000))


def test_no_cluster_shares_its_origin_with_a_foreign_or_an_unknown_one():
    assert not share_origin(made(FOUNDED, 2000), FOREIGN)
    assert not share_origin(made(FOUNDED, 2000), b"")
    assert not share_origin(b"", FOUNDED)


def test_id_that_an_earlier_version_has_made_counts_as_founded():
    assert is_derived(made(FOUNDED, 0))
    assert not is_derived(FOUNDED[:8] + b"\xff" * 8)


def test_id_fits_only_its_contents():
    assert is_made_for(made(FOUNDED, 1, b"backup"), b"backup")
    assert not is_made_for(made(FOUNDED, 1, b"backup"), b"another")


def test_restores_within_one_second_get_different_ids_even_if_the_clock_is_far_ahead():
    rng = random.Random(0)
    for seconds in 2000, 2**40:
        assert len({successor_id(FOUNDED, rng.randbytes(16), seconds, b"") for _ in range(1000)}) == 1000
