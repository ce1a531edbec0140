"""`Progress`: what a leader knows about a follower's log."""

import pytest

from raftkv.core.raft.tracker.progress import Progress, ProgressState
from raftkv.core.raft.types import Config


def replicating(match: int = 3) -> Progress:
    progress = Progress(next_index=match + 1)
    progress.acknowledged(match, now=1.0)
    return progress


def test_progress_begins_with_a_probe() -> None:
    progress = Progress(next_index=8)
    assert progress.state is ProgressState.PROBE
    assert progress.match_index == 0


def test_one_probe_is_sent_at_a_time() -> None:
    progress = Progress(next_index=8)
    assert progress.can_send(Config(max_appends_in_flight=2))
    progress.entries_sent(9, size=100, now=0.0)
    assert not progress.can_send(Config(max_appends_in_flight=2))
    assert progress.next_index == 8


def test_acknowledgement_ends_the_probe() -> None:
    progress = Progress(next_index=8)
    progress.entries_sent(9, size=100, now=0.0)
    assert progress.acknowledged(9, now=1.0)
    assert (progress.state, progress.match_index, progress.next_index) == (ProgressState.REPLICATE, 9, 10)
    assert progress.can_send(Config(max_appends_in_flight=1))


def test_acknowledgement_below_the_probe_sets_the_next_index() -> None:
    progress = Progress(next_index=8)
    progress.acknowledged(4, now=1.0)  # the late response to an earlier probe, further down
    assert (progress.state, progress.next_index) == (ProgressState.REPLICATE, 5)


def test_new_probe_can_be_sent_at_once() -> None:
    progress = Progress(next_index=8)
    progress.entries_sent(9, size=100, now=0.0)
    progress.acknowledged(9, now=1.0)
    progress.entries_sent(11, size=100, now=1.0)
    progress.probe(10)
    assert progress.can_send(Config(max_appends_in_flight=1))


def test_requests_in_flight_are_limited() -> None:
    progress = replicating(match=3)
    progress.entries_sent(5, size=100, now=0.0)
    progress.entries_sent(7, size=100, now=0.0)
    assert progress.next_index == 8
    assert not progress.can_send(Config(max_appends_in_flight=2))
    progress.acknowledged(5, now=1.0)
    assert progress.can_send(Config(max_appends_in_flight=2))
    assert progress.next_index == 8, "a response to the first request does not call back the second"


@pytest.mark.parametrize(("response_time", "requests"), [(0.001, 2), (0.16, 10)])
def test_requests_to_a_distant_follower_are_limited_only_by_bytes(response_time: float, requests: int) -> None:
    progress, config = replicating(match=3), Config(max_bytes_in_flight=1000)
    progress.entries_sent(4, size=100, now=0.0)
    progress.acknowledged(4, now=response_time)
    while progress.can_send(config):
        progress.entries_sent(progress.next_index, size=100, now=1.0)
    assert len(progress.in_flight) == requests
    progress.acknowledged(5, now=1.0 + response_time)
    assert progress.can_send(config)


def test_probe_that_a_heartbeat_overtakes_stays_in_flight() -> None:
    progress = Progress(next_index=8)
    progress.entries_sent(9, size=100, now=0.0)
    progress.acknowledged(7, now=1.0)
    assert (progress.state, progress.next_index, progress.bytes_in_flight) == (ProgressState.REPLICATE, 10, 100)


def test_one_reply_acknowledges_all_requests_before_it() -> None:
    progress = replicating(match=3)
    progress.entries_sent(5, size=100, now=0.0)
    progress.entries_sent(7, size=100, now=0.0)
    progress.acknowledged(7, now=1.0)
    assert not progress.in_flight


@pytest.mark.parametrize("state", ProgressState)
def test_late_reply_never_lowers_the_match_index(state: ProgressState) -> None:
    progress = replicating(match=7)
    if state is ProgressState.PROBE:
        progress.probe(8)
    assert not progress.acknowledged(4, now=1.0)
    assert progress.match_index == 7
    assert progress.next_index == 8


def test_match_index_after_the_next_index_moves_it() -> None:
    progress = replicating(match=3)
    assert progress.acknowledged(6, now=1.0)  # sent before a probe that has forgotten it
    assert progress.next_index == 7


def test_repeated_acknowledgement_is_not_new() -> None:
    progress = replicating(match=3)
    assert not progress.acknowledged(3, now=1.0)


def test_probe_never_goes_below_the_match_index() -> None:
    progress = replicating(match=5)
    progress.probe(2)
    assert progress.next_index == 6


def test_probe_forgets_the_requests_in_flight() -> None:
    progress = replicating(match=3)
    progress.entries_sent(5, size=100, now=0.0)
    progress.probe(4)
    assert not progress.in_flight
    assert progress.can_send(Config(max_appends_in_flight=1))


@pytest.mark.parametrize(("rejected", "stale"), [(6, True), (7, False), (8, True), (0, True)])
def test_only_the_rejection_of_the_current_probe_counts(rejected: int, stale: bool) -> None:
    assert Progress(next_index=8).is_stale_rejection(rejected) is stale


@pytest.mark.parametrize(("rejected", "stale"), [(2, True), (3, True), (4, False), (5, False)])
def test_rejection_of_matching_entries_is_stale(rejected: int, stale: bool) -> None:
    assert replicating(match=3).is_stale_rejection(rejected) is stale


def test_failed_call_starts_a_probe_with_the_next_heartbeat() -> None:
    progress = replicating(match=3)
    progress.entries_sent(5, size=100, now=0.0)
    progress.call_failed()
    assert (progress.state, progress.next_index) == (ProgressState.PROBE, 6), "the entries may have arrived"
    assert not progress.can_send(Config(max_appends_in_flight=2))


def test_failed_probe_is_repeated_at_the_same_index() -> None:
    progress = Progress(next_index=8)
    progress.call_failed()
    assert (progress.state, progress.next_index) == (ProgressState.PROBE, 8)
    assert not progress.can_send(Config(max_appends_in_flight=2))


def test_reply_is_overdue_after_the_timeout() -> None:
    progress = replicating(match=3)
    assert not progress.is_overdue(now=100.0, timeout=0.5)
    progress.entries_sent(5, size=100, now=1.0)
    progress.entries_sent(7, size=100, now=1.4)
    assert not progress.is_overdue(now=1.5, timeout=0.5)
    assert progress.is_overdue(now=1.6, timeout=0.5)
    progress.acknowledged(5, now=1.0)
    assert not progress.is_overdue(now=1.6, timeout=0.5)


# ---- snapshot transfers --------------------------------------------------------------------------------------------


def awaiting_snapshot() -> Progress:
    """The follower has entry 3, and needs entry 4, which is compacted."""
    progress = replicating(match=3)
    progress.entries_sent(5, size=100, now=0.0)
    progress.probe(4)
    progress.snapshot_sent(7)
    return progress


def test_nothing_is_sent_during_a_snapshot_transfer() -> None:
    progress = awaiting_snapshot()
    assert not progress.can_send(Config(max_appends_in_flight=2))
    assert not progress.is_overdue(now=99.0, timeout=1.0)


@pytest.mark.parametrize("match", [0, 3])
def test_heartbeat_reply_does_not_end_a_snapshot_transfer(match: int) -> None:
    progress = awaiting_snapshot()
    assert not progress.acknowledged(match, now=1.0)
    assert (progress.state, progress.match_index) == (ProgressState.SNAPSHOT, 3)


def test_entries_follow_after_a_snapshot_transfer() -> None:
    progress = awaiting_snapshot()
    assert progress.acknowledged(8, now=1.0)
    assert (progress.state, progress.match_index, progress.next_index) == (ProgressState.REPLICATE, 8, 9)


def test_entries_after_the_snapshot_are_still_needed() -> None:
    progress = awaiting_snapshot()
    assert progress.needs_from == 8
    progress.call_failed()
    assert progress.needs_from == 4, "it has to be sent again, from wherever it ends then"


def test_rejection_during_a_snapshot_transfer_is_stale() -> None:
    assert awaiting_snapshot().is_stale_rejection(3)


def test_lost_snapshot_is_sent_again_once_the_follower_replies() -> None:
    progress = awaiting_snapshot()
    progress.call_failed()
    assert (progress.state, progress.next_index) == (ProgressState.PROBE, 4)
    assert not progress.can_send(Config(max_appends_in_flight=2))
