"""A cluster's id shows which clusters it succeeds."""

from raftkv.protocol.cluster_ids import is_made_for, origin_of, succeeds, successor_id

FOUNDED, FOREIGN = b"a founded one...", b"any other one..."


def made(former, seconds, contents=b""):
    return successor_id(former, b"16 random bytes.", seconds, contents)


def test_successor_keeps_the_origin_and_succeeds_all_before_it_even_if_the_clock_is_behind():
    second = made(FOUNDED, 2000)
    third = made(second, 1000)
    assert origin_of(third) == origin_of(FOUNDED)
    chain = [FOUNDED, second, third]
    assert [(i, j) for i in range(3) for j in range(3) if succeeds(chain[i], chain[j])] == [(1, 0), (2, 0), (2, 1)]


def test_later_restore_of_one_backup_succeeds_the_earlier_one():
    assert succeeds(made(FOUNDED, 2000), made(FOUNDED, 1000))


def test_no_cluster_succeeds_a_foreign_or_an_unknown_one():
    assert not succeeds(made(FOUNDED, 2000), FOREIGN)
    assert not succeeds(made(FOUNDED, 2000), b"")
    assert not succeeds(b"", FOUNDED)


def test_id_that_an_earlier_version_has_made_succeeds_nothing():
    assert not succeeds(FOUNDED[:8] + b"\xff" * 8, FOUNDED)


def test_id_fits_only_its_contents():
    assert is_made_for(made(FOUNDED, 1, b"backup"), b"backup")
    assert not is_made_for(made(FOUNDED, 1, b"backup"), b"another")
