"""Configurations: their encoding, changes, and the history in a log."""

from dataclasses import replace
from itertools import chain, combinations

import pytest

from raftkv.core.raft.configuration import (
    Add,
    Bind,
    Change,
    ChangeRefused,
    Configurations,
    MalformedConfiguration,
    Promote,
    Relocate,
    Remove,
    changed,
    decode_configuration,
    describe_configuration,
    differences,
    encode_configuration,
)
from raftkv.core.raft.log import configurations_of
from raftkv.core.raft.tracker.quorum import is_quorum
from raftkv.core.raft.types import (
    LOST_INCARNATION,
    NO_MEMBERS,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    LogPosition,
    SnapshotMeta,
)
from tests.support.lone_member import members_entry
from tests.support.memory_storage import MemoryStorage

FOUNDERS = Configuration(frozenset({1, 2, 3}), addresses={1: "a:1", 2: "b:1", 3: "c:1"})
WITH_LEARNER = changed(FOUNDERS, Add(4, "[::1]:5"), 57)
INCARNATION = bytes(range(16))
WITH_INCARNATION = changed(WITH_LEARNER, Promote(4, INCARNATION), 60)


@pytest.mark.parametrize(
    "configuration",
    [
        FOUNDERS,
        WITH_LEARNER,
        changed(FOUNDERS, Add((1 << 63) - 1, "d:1"), 57),  # the largest id that the programs take
        WITH_INCARNATION,
        NO_MEMBERS,
        Configuration(frozenset({1, 2})),
        Configuration(frozenset({2**40})),
    ],
)
def test_configuration_survives_encoding(configuration: Configuration) -> None:
    assert decode_configuration(encode_configuration(configuration)) == configuration


def test_configuration_has_the_documented_encoding() -> None:
    assert encode_configuration(WITH_LEARNER).decode() == (
        "raftkv configuration 1\n1 voter 0 a:1\n2 voter 0 b:1\n3 voter 0 c:1\n4 learner 57 [::1]:5"
    )
    assert (
        encode_configuration(WITH_INCARNATION)
        .decode()
        .endswith("\n4 voter 57/000102030405060708090a0b0c0d0e0f [::1]:5")
    )
    assert describe_configuration(WITH_LEARNER) == "1=a:1 2=b:1 3=c:1 4=[::1]:5 (learner)"
    assert describe_configuration(NO_MEMBERS) == "nobody"


@pytest.mark.parametrize(
    "data",
    [
        *(b"", b"\xff\xfe", b"raftkv configuration 2\n1 voter 0 a:1", b"raftkv configuration 1\n"),
        *(b"raftkv configuration 1\n1 voter", b"raftkv configuration 1\n1 emperor 0 a:1"),
        *(b"raftkv configuration 1\n0 voter 0 a:1", b"raftkv configuration 1\n-1 voter 0 a:1"),
        *(b"raftkv configuration 1\n2 voter 0 a:1\n1 voter 0 a:1", b"raftkv configuration 1\n1 voter x a:1"),
        *(b"raftkv configuration 1\n1 voter 0/x a", b"raftkv configuration 1\n1 voter 0/AA a"),
        *(b"raftkv configuration 1\n1 voter 0 a\n1 learner 0 a", b"raftkv configuration 1\n" + b"9" * 5000 + b" voter"),
    ],
)
def test_malformed_configuration_is_refused(data: bytes) -> None:
    with pytest.raises(MalformedConfiguration):
        decode_configuration(data)


# ---- changes ---------------------------------------------------------------------------------------------------------


def test_new_member_is_a_learner_with_the_index_of_its_entry() -> None:
    assert WITH_LEARNER.voters == {1, 2, 3}
    assert WITH_LEARNER.learners == {4}
    assert WITH_LEARNER.joined == {4: 57}


def test_learner_is_promoted() -> None:
    promoted = changed(WITH_LEARNER, Promote(4), 60)
    assert promoted.voters == {1, 2, 3, 4}
    assert not promoted.learners
    assert (promoted.joined, promoted.incarnations) == ({4: 57}, {})


def test_promotion_binds_the_vote_to_the_learners_incarnation() -> None:
    assert WITH_INCARNATION.voters == {1, 2, 3, 4}
    assert WITH_INCARNATION.incarnation_of(4) == INCARNATION
    assert WITH_INCARNATION.incarnation_of(3) == b""
    assert changed(WITH_INCARNATION, Add(4, "d:9"), 61).incarnation_of(4) == INCARNATION
    assert changed(WITH_INCARNATION, Add(5, "e:1"), 61).incarnation_of(4) == INCARNATION
    assert changed(WITH_INCARNATION, Remove(3), 61).incarnation_of(4) == INCARNATION
    assert changed(changed(WITH_INCARNATION, Remove(4), 61), Add(4, "d:9"), 62).incarnations == {}


def test_removal_leaves_no_trace() -> None:
    assert changed(WITH_LEARNER, Remove(4), 60) == FOUNDERS
    back = changed(changed(FOUNDERS, Remove(3), 60), Add(3, "c:1"), 61)
    assert back.joined == {3: 61}
    assert back.learners == {3}


def test_members_can_swap_their_addresses():
    moved = changed(WITH_LEARNER, Relocate({1: "b:1", 2: "a:1", 9: "nobody:1"}), 60)
    assert moved == replace(WITH_LEARNER, addresses={1: "b:1", 2: "a:1", 3: "c:1", 4: "[::1]:5"})


def test_address_is_changed() -> None:
    moved = changed(FOUNDERS, Add(2, "b:2"), 60)
    assert moved.addresses == {1: "a:1", 2: "b:2", 3: "c:1"}
    assert (moved.voters, moved.joined) == (FOUNDERS.voters, {})
    assert changed(moved, Add(2, "b:2"), 61) == moved


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (Add(5, "c:1"), "address c:1 is member 3's"),
        (Add(2, "c:1"), "address c:1 is member 3's"),
        (Promote(2), "member 2 is not a learner"),
        (Promote(9), "member 9 is not a learner"),
        (Remove(9), "there is no member 9"),
    ],
)
def test_impossible_change_is_refused(change: Change, why: str) -> None:
    with pytest.raises(ChangeRefused, match=why):
        changed(FOUNDERS, change, 60)


def test_last_voter_can_not_be_removed() -> None:
    with pytest.raises(ChangeRefused, match="the last one with a vote"):
        changed(changed(Configuration(frozenset({1})), Add(2, "b"), 5), Remove(1), 6)


@pytest.mark.parametrize("size", range(1, 7))
def test_majorities_before_and_after_a_change_overlap(size: int) -> None:
    """Dissertation, figure 4.3."""
    old, new = range(1, size + 1), range(1, size + 2)
    some = list(chain.from_iterable(combinations(new, count) for count in range(size + 2)))
    majorities = [[set(members) for members in some if is_quorum(voters, members)] for voters in (old, new)]
    assert all(a & set(old) & b for a in majorities[0] for b in majorities[1])


# ---- the history -----------------------------------------------------------------------------------------------------


def configuration_entry(index: int, *voters: int) -> Entry:
    return members_entry(index, *voters, term=1)


def voters_of(configurations: Configurations) -> set[int]:
    return set(configurations.latest.voters)


def test_previous_configuration_counts_again_after_a_truncation() -> None:
    history = Configurations(FOUNDERS)
    history.append([Entry(1, 1, EntryKind.NO_OP), configuration_entry(2, 1, 2), configuration_entry(4, 1)])
    assert (voters_of(history), history.latest_index) == ({1}, 4)
    assert history.previous.voters == {1, 2}

    history.truncate(5)
    assert voters_of(history) == {1}
    history.truncate(4)
    assert (voters_of(history), history.latest_index) == ({1, 2}, 2)
    history.truncate(1)
    assert (history.latest, history.latest_index) == (FOUNDERS, 0)
    assert history.previous == FOUNDERS


def test_history_has_the_configuration_as_of_each_entry() -> None:
    history = Configurations(FOUNDERS, base_index=10)
    history.append([configuration_entry(12, 1, 2), configuration_entry(14, 1)])
    assert [len(history.at(index).voters) for index in range(10, 16)] == [3, 3, 2, 2, 1, 1]
    assert [history.count_after(index) for index in range(10, 16)] == [2, 2, 1, 1, 0, 0]

    history.compact(13)
    assert [len(history.at(index).voters) for index in range(13, 16)] == [2, 1, 1]
    history.truncate(14)
    assert voters_of(history) == {1, 2}


@pytest.mark.parametrize(
    ("old", "change", "expected"),
    [
        (FOUNDERS, Add(4, "d:1"), {"added": [4]}),
        (FOUNDERS, Add(3, "d:1"), {"moved": [3]}),
        (FOUNDERS, Remove(2), {"removed": [2]}),
        (FOUNDERS, Bind({1: INCARNATION, 2: LOST_INCARNATION}), {"bound": [1], "suspended": [2]}),
        (WITH_LEARNER, Promote(4, INCARNATION), {"promoted": [4]}),
        (replace(FOUNDERS, incarnations={2: LOST_INCARNATION}), Bind({2: INCARNATION}), {"restored": [2]}),
    ],
)
def test_differences_name_the_change(old: Configuration, change: Change, expected: dict[str, list[int]]) -> None:
    assert differences(old, changed(old, change, 70)) == expected


def test_each_configuration_of_a_batch_has_its_own_changes() -> None:
    history = Configurations(NO_MEMBERS)
    history.append([configuration_entry(1, 1, 2, 3), configuration_entry(4, 1, 2), configuration_entry(6, 1)])
    assert history.changes_after(0) == [(1, {"members": [1, 2, 3]}), (4, {"removed": [3]}), (6, {"removed": [2]})]
    assert history.changes_after(4) == [(6, {"removed": [2]})]


def test_malformed_entry_is_ignored() -> None:
    history = Configurations(FOUNDERS)
    history.append([Entry(1, 1, EntryKind.CONFIGURATION, b"\xff nonsense")])
    assert (history.latest, history.latest_index) == (FOUNDERS, 0)


def test_log_begins_with_the_configuration_of_its_snapshot() -> None:
    """And takes from its entries only those that come later."""
    storage = MemoryStorage(1)
    log = [configuration_entry(1, 1, 2), configuration_entry(2, 1, 2, 3), configuration_entry(3, 1, 3)]
    storage.persist(HardState(1), log, 3)
    writer = storage.begin_snapshot()
    writer.finish()
    as_of_2 = encode_configuration(Configuration(frozenset({1, 2, 3})))
    storage.adopt_snapshot(SnapshotMeta(LogPosition(1, 2), configuration=as_of_2), writer, keep_from=2)

    history = configurations_of(storage, FOUNDERS)

    assert (voters_of(history), history.latest_index) == ({1, 3}, 3)
    assert history.previous.voters == {1, 2, 3}
    assert history.at(2) == history.previous
