"""When a member with a new data directory has caught up, and that a restart does not change the response."""

from dataclasses import replace

import pytest

from raftkv.core.raft.configuration import encode_configuration
from raftkv.core.raft.messages import AppendEntries
from raftkv.core.raft.types import ORIGIN, Configuration, Entry, EntryKind
from tests.support.lone_replica import LoneReplica, leading
from tests.support.raft_member import Machine

OWN_INCARNATION, OTHER_INCARNATION = b"o" * 16, b"x" * 16
VOTERS = frozenset({1, 2, 3})
CONFIGURATIONS = {
    "repaired voter": Configuration(VOTERS, incarnations={1: OTHER_INCARNATION}),
    "founding voter that has stopped after its vote": Configuration(VOTERS, incarnations={1: OWN_INCARNATION}),
    "voter in a log that names no incarnations": Configuration(VOTERS),
    "learner": Configuration(frozenset({2, 3}), frozenset({1})),
}
every_member = pytest.mark.parametrize("configuration", CONFIGURATIONS.values(), ids=CONFIGURATIONS)


class Follower(LoneReplica):
    """Its leader's log has a configuration, and four more entries. The last two are of the leader's term, 2."""

    def __init__(self, configuration):
        super().__init__()
        self.log = [Entry(1, 1, EntryKind.CONFIGURATION, encode_configuration(configuration))]
        self.log += [Entry(index, 1 + (index > 3), EntryKind.TEXT, b"SET k v") for index in range(2, 6)]
        self.restart(incarnation=OWN_INCARNATION)

    def restart(self, **identity):
        self.storage.identity = replace(self.storage.identity, **identity)
        machine = Machine(lambda entry: None)
        for entry in self.storage.replay():
            machine.apply(entry)
        self.start(machine)

    def append(self, last, commit):
        self.run_round(AppendEntries(3, 1, 2, ORIGIN, tuple(self.log[:last]), commit, 0, 1))

    def has_caught_up(self):
        """Before and after a restart."""
        before = self.replica.status().has_caught_up
        self.restart()
        assert self.replica.status().has_caught_up == before
        return before


@every_member
def test_member_has_caught_up_when_it_has_applied_all_that_the_leader_has_committed(configuration):
    member = Follower(configuration)
    assert not member.has_caught_up()
    for last in range(1, 6):
        member.append(last, commit=5)
        assert member.has_caught_up() == (last == 5)


@every_member
def test_commit_index_of_a_leader_counts_only_from_an_entry_of_its_own_term_on(configuration):
    member = Follower(configuration)
    member.append(3, commit=3)
    assert not member.has_caught_up()
    member.append(4, commit=4)
    assert member.has_caught_up()


@every_member
def test_member_that_falls_behind_later_still_shows_its_state(configuration):
    member = Follower(configuration)
    member.append(4, commit=4)
    member.append(4, commit=5)
    assert member.has_caught_up()


def test_committed_entries_count_only_once_they_are_applied():
    member = Follower(CONFIGURATIONS["learner"])
    member.replica.step([AppendEntries(3, 1, 2, ORIGIN, tuple(member.log), 5, 0, 1)], 0.0)
    assert not member.replica.status().has_caught_up


def test_member_that_has_lost_its_commit_index_in_a_power_cut_catches_up_again():
    member = Follower(CONFIGURATIONS["learner"])
    member.append(5, commit=5)
    member.storage.commit_index = 3
    member.restart()
    assert not member.has_caught_up()


@pytest.mark.parametrize(
    ("configuration", "joined", "is_complete"),
    [
        (Configuration(VOTERS, incarnations={1: OWN_INCARNATION}), 0, True),
        (CONFIGURATIONS["voter in a log that names no incarnations"], 0, True),
        (CONFIGURATIONS["learner"], 1, True),
        (CONFIGURATIONS["learner"], 4, False),
        (CONFIGURATIONS["repaired voter"], 0, False),
    ],
)
def test_directory_of_an_earlier_version_is_judged_by_its_log(configuration, joined, is_complete):
    member = Follower(configuration)
    member.append(3, commit=3)
    member.restart(caught_up_at=0, joined=joined)
    assert member.has_caught_up() == is_complete


def test_founding_members_need_no_further_write_to_the_disk():
    follower = Follower(Configuration(VOTERS, incarnations={1: OWN_INCARNATION}))
    follower.append(4, commit=0)
    follower.append(4, commit=4)
    for member in (follower, leading()):
        assert member.replica.status().has_caught_up
        assert not member.storage.identity.caught_up_at
