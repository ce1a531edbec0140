"""Which followers get new entries later than others, and when this ends."""

from collections.abc import Collection

import pytest

from raftkv.core.raft.configuration import Add, Remove
from raftkv.core.raft.messages import AppendEntries, Message, TimeoutNow
from raftkv.core.raft.tracker.quorum_first import MAX_DELAYED_BYTES
from raftkv.core.raft.types import Config, EntryKind, Proposal
from tests.support.lone_member import DEFAULTS, LoneMember, only

HEARTBEAT, THRIFTY_TIMEOUT = DEFAULTS.heartbeat_interval, DEFAULTS.thrifty_timeout


def served(messages: Collection[Message]) -> dict[int, int]:
    """Which followers were sent entries, and how many."""
    return {each.recipient: len(each.entries) for each in only(AppendEntries, messages) if each.entries}


def after_heartbeat(size: int = 3, config: Config = DEFAULTS) -> LoneMember:
    """A leader after a heartbeat. The lower a follower's id, the faster it responds."""
    lone = LoneMember(size=size, config=config)
    followers = range(2, size + 1)
    lone.serve(by=followers)
    lone.propose("SET k 0")
    for follower in followers:
        lone.wait(THRIFTY_TIMEOUT / 10)
        lone.step(lone.ack(follower))
    lone.wait(HEARTBEAT)
    lone.step(*(lone.ack(follower) for follower in followers))
    return lone


def test_entry_is_sent_to_the_fastest_followers_of_a_quorum() -> None:
    assert served(after_heartbeat().propose("SET k 1")) == {2: 1}
    assert served(after_heartbeat(size=5).propose("SET k 1")) == {2: 1, 3: 1}


def test_fastest_followers_commit_the_entry() -> None:
    lone = after_heartbeat()
    lone.propose("SET k 1")

    lone.step(lone.ack(2))

    assert lone.raft.committed_index == lone.raft.log.last_index


def test_delayed_followers_get_the_entries_with_the_next_heartbeat() -> None:
    lone = after_heartbeat()
    for value in range(5):
        lone.propose(f"SET k {value}")
        lone.step(lone.ack(2))

    assert served(lone.wait(HEARTBEAT)) == {3: 5}


def test_delayed_follower_that_waits_gets_the_entry_and_then_the_commit_index_once() -> None:
    lone = after_heartbeat()
    lone.propose("SET k 1")
    lone.raft.follower_waits(3, lone.raft.now)
    assert served(lone.step()) == {3: 1}

    (notice,) = only(AppendEntries, lone.step(lone.ack(2), lone.ack(3)))

    assert (notice.recipient, notice.leader_commit, notice.is_notice) == (3, lone.raft.log.last_index, True)
    assert served(lone.propose("SET k 2")) == {3: 1}, "it has taken the other follower's place"


def test_entry_is_sent_to_all_if_the_follower_that_waits_does_not_respond() -> None:
    lone = after_heartbeat()
    lone.raft.propose(Proposal(EntryKind.TEXT, b"SET k 1"), lone.raft.now)
    lone.raft.follower_waits(3, lone.raft.now)
    assert served(lone.step()) == {3: 1}

    assert served(lone.wait(THRIFTY_TIMEOUT)) == {2: 1}


def test_follower_that_waits_for_an_entry_that_it_has_learns_that_it_is_committed() -> None:
    lone = after_heartbeat()
    lone.propose("SET k 1")
    assert only(AppendEntries, lone.step(lone.ack(2))) == []

    lone.raft.follower_waits(2, lone.raft.now)

    (notice,) = only(AppendEntries, lone.step())
    assert (notice.recipient, notice.leader_commit) == (2, lone.raft.log.last_index)


def test_delayed_followers_get_large_entries_before_the_heartbeat() -> None:
    lone = after_heartbeat()
    assert served(lone.propose("SET k " + "v" * (MAX_DELAYED_BYTES // 2))) == {2: 1}

    assert served(lone.propose("SET k " + "v" * (MAX_DELAYED_BYTES // 2))) == {2: 1, 3: 2}
    lone.step(lone.ack(2))

    assert served(lone.propose("SET k 1")) == {2: 1}, "it is delayed again"


def test_entry_that_is_not_committed_in_time_is_sent_to_all() -> None:
    lone = after_heartbeat()
    lone.propose("SET k 1")

    assert served(lone.wait(THRIFTY_TIMEOUT)) == {3: 1}

    assert served(lone.propose("SET k 2")) == {2: 1, 3: 1}


def test_second_entry_may_wait_for_up_to_twice_the_thrifty_timeout() -> None:
    lone = after_heartbeat()
    lone.propose("SET k 1")
    lone.wait(THRIFTY_TIMEOUT / 2)
    lone.step(lone.ack(2))
    lone.propose("SET k 2")

    assert served(lone.wait(THRIFTY_TIMEOUT / 2)) == {}
    assert served(lone.wait(THRIFTY_TIMEOUT)) == {3: 2}


def test_follower_that_stops_responding_is_no_longer_fast() -> None:
    lone = after_heartbeat()
    lone.propose("SET k 1")
    lone.wait(THRIFTY_TIMEOUT)
    lone.wait(THRIFTY_TIMEOUT / 2)  # longer than the other ever took
    lone.step(lone.ack(3))
    lone.wait(HEARTBEAT)
    lone.step(lone.ack(3))

    assert served(lone.propose("SET k 2")) == {3: 1}


def test_no_follower_is_delayed_if_the_fastest_are_slow() -> None:
    lone = LoneMember()
    lone.serve(by=[2, 3])
    lone.propose("SET k 0")
    lone.wait(THRIFTY_TIMEOUT)
    lone.step(lone.ack(2), lone.ack(3))
    lone.wait(HEARTBEAT)

    assert served(lone.propose("SET k 1")) == {2: 1, 3: 1}


def test_failed_call_ends_the_delay() -> None:
    lone = after_heartbeat()
    lone.propose("SET k 1")

    lone.raft.unreachable(2, lone.now)

    assert served(lone.settle()) == {3: 1}


def test_failed_call_to_a_delayed_follower_does_not_end_the_delay() -> None:
    lone = after_heartbeat(size=5)

    lone.raft.unreachable(5, lone.now)

    assert served(lone.propose("SET k 1")) == {2: 1, 3: 1}


def test_rounds_for_reads_choose_the_delayed_followers_again() -> None:
    lone = after_heartbeat(config=Config(lease_duration=0.0))
    lone.raft.unreachable(2, lone.now)
    assert served(lone.propose("SET k 1")) == {3: 1}
    lone.step(lone.ack(3))
    for token in range(6):  # so often that no heartbeat is ever due
        lone.wait(HEARTBEAT / 2)
        lone.read(token)
        lone.step(lone.ack(2), lone.ack(3))

    assert len(served(lone.propose("SET k 2"))) == 1


def test_delayed_follower_gets_earlier_entries_at_once() -> None:
    """Otherwise a member that was away would catch up by one request for each heartbeat."""
    lone = after_heartbeat(config=Config(max_append_bytes=1))
    lone.raft.unreachable(3, lone.now)
    for value in range(4):
        lone.propose(f"SET k {value}")
        lone.step(lone.ack(2))
    lone.wait(HEARTBEAT)
    before = lone.leader.progress[3].match_index

    responded = lone.step(lone.ack(3, match=before + 1))

    assert served(responded) == {3: 1}
    assert len(only(AppendEntries, responded)) == DEFAULTS.max_appends_in_flight


def test_transfer_target_is_not_delayed() -> None:
    lone = after_heartbeat()
    lone.propose("SET k 1")
    lone.step(lone.ack(2))

    assert served(lone.transfer(3)) == {3: 1}
    assert only(TimeoutNow, lone.step(lone.ack(3)))


def test_configuration_change_is_sent_to_all() -> None:
    """The change may remove one of the fastest followers."""
    assert served(after_heartbeat().change(Remove(2))) == {2: 1, 3: 1}


def test_learner_is_never_delayed() -> None:
    lone = after_heartbeat()
    lone.change(Add(4, "127.0.0.1:5004"))
    lone.step(lone.ack(2), lone.ack(3))
    lone.wait(HEARTBEAT)
    lone.step(lone.ack(2), lone.ack(3), lone.ack(4, match=0))
    assert served(lone.propose("SET k 1")).keys() >= {4}


def test_failed_call_to_a_learner_does_not_end_the_delay() -> None:
    """Calls to a learner that is gone fail as long as it belongs to the cluster."""
    lone = after_heartbeat()
    lone.change(Add(4, "127.0.0.1:5004"))
    lone.step(lone.ack(2), lone.ack(3))
    lone.wait(HEARTBEAT)
    lone.step(lone.ack(2), lone.ack(3))

    lone.raft.unreachable(4, lone.now)

    assert served(lone.propose("SET k 1")) == {2: 1}


def test_removed_leader_does_not_count_itself_when_it_chooses() -> None:
    lone = after_heartbeat()
    lone.change(Remove(1))
    lone.step(lone.ack(2))
    lone.wait(HEARTBEAT)

    assert served(lone.propose("SET k 1")) == {2: 1, 3: 1}


@pytest.mark.parametrize("size", [1, 2])
def test_no_follower_is_delayed_if_all_are_needed(size: int) -> None:
    lone = after_heartbeat(size) if size > 1 else LoneMember(size=1)
    if size == 1:
        lone.wait(HEARTBEAT)

    assert served(lone.propose("SET k 1")).keys() == set(range(2, size + 1))


def test_without_a_thrifty_timeout_entries_are_sent_to_all_at_once() -> None:
    """5.3: "issues AppendEntries RPCs in parallel to each of the other servers"."""
    assert served(after_heartbeat(config=Config(thrifty_timeout=0.0)).propose("SET k 1")) == {2: 1, 3: 1}
