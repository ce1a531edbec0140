"""The histogram of durations."""

from raftkv.core.storage.durations import Durations


def test_duration_counts_in_the_first_bucket_whose_limit_it_does_not_exceed():
    durations = Durations((1.0, 2.0, 4.0))
    for seconds in (0.0, 1.0, 1.5, 4.0, 4.5, 100.0):
        durations.add(seconds)
    assert durations.counts == [2, 1, 1, 2]
    assert durations.total_s == 111.0


def test_difference_from_an_earlier_copy_has_only_the_later_durations():
    durations = Durations((1.0, 2.0))
    durations.add(0.5)
    earlier = durations.since(None)
    durations.add(1.5)
    later = durations.since(earlier)
    assert (earlier.counts, earlier.total_s) == ([1, 0, 0], 0.5)
    assert (later.counts, later.total_s) == ([0, 1, 0], 1.5)
