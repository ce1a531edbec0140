"""How a replica installs a leader's snapshot."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import pytest

from raftkv.core.raft.log import InvariantBroken
from raftkv.core.raft.messages import AppendEntries, InstallSnapshot, InstallSnapshotReply, Message
from raftkv.core.raft.types import ORIGIN, Config, Configuration, Entry, EntryKind, HardState, LogPosition, SnapshotMeta
from raftkv.core.replica.inputs import SnapshotReceived
from raftkv.core.replica.replica import Replica
from raftkv.core.replica.saving import load_snapshot
from raftkv.core.replica.snapshots import SnapshotPolicy
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import check
from raftkv.core.storage.interface import MustRestart, SnapshotWriter, StorageError
from tests.support.lone_member import at, entries
from tests.support.lone_replica import ManualSaver
from tests.support.machines import digest_of
from tests.support.memory_storage import MemoryStorage
from tests.support.snapshots import encoded, file_with, machine_after


@dataclass(eq=False)
class Recording(MemoryStorage):
    """Records each write and installation."""

    events: list[str] = field(default_factory=list)
    discarded: list[SnapshotWriter] = field(default_factory=list)

    def __post_init__(self) -> None:
        super().__init__()

    def persist(self, hard_state: HardState | None, entries: Sequence[Entry], commit_index: int) -> None:
        super().persist(hard_state, entries, commit_index)
        what = [f"term {hard_state.term}"] if hard_state else []
        self.events.append(" ".join(["persist", *what, *(str(entry.index) for entry in entries)]))

    def install_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter) -> None:
        super().install_snapshot(meta, writer)
        self.events.append(f"install {meta.last.index}")


class Follower:
    """Member 1 of three, with some entries in its log."""

    def __init__(self, policy: SnapshotPolicy = SnapshotPolicy(log_entries=1 << 40)) -> None:  # noqa: B008
        self.storage = Recording()
        self.storage.persist(HardState(1), entries([1, 1]), 2)
        self.machine = StateMachine()
        for entry in self.storage.replay():
            self.machine.apply(entry)
        self.storage.events.clear()
        self.events = self.storage.events
        self.sent: list[Message] = []
        self.saver = ManualSaver(self.storage)
        self.replica = Replica(
            Configuration(frozenset({1, 2, 3})),
            1,
            Config(),
            self.storage,
            self.machine,
            random.Random(1),
            0.0,
            self.send,
            lambda note: None,
            policy,
            self.saver,
        )

    def send(self, message: Message) -> None:
        self.sent.append(message)
        self.events.append(f"send {type(message).__name__}")

    def run_round(self, *inputs: Any) -> None:
        while self.replica.run_round(inputs, 0.0):
            inputs = ()

    def received(self, last: int, term: int = 3, last_term: int = 2, terms: Sequence[int] = ()) -> SnapshotReceived:
        """A complete snapshot from the leader, member 2."""
        machine = machine_after(terms or [1] * (last - 1) + [last_term])
        meta, data = encoded(machine)
        writer = file_with(self.storage, data)
        discard = writer.discard

        def note_discarded() -> None:
            self.storage.discarded.append(writer)
            discard()

        writer.discard = note_discarded  # type: ignore[method-assign]
        return SnapshotReceived(InstallSnapshot(2, 1, term, meta), writer, machine.freeze())


def append(prev: LogPosition, terms: Sequence[int], commit: int = 0) -> AppendEntries:
    return AppendEntries(2, 1, 3, prev, tuple(entries(terms, prev.index + 1)), commit, 0, 1)


def test_snapshot_replaces_the_log_and_the_state_machine() -> None:
    follower = Follower()
    item = follower.received(9)

    follower.run_round(item)

    assert follower.machine.applied_index == 9
    assert (follower.storage.previous(), follower.storage.snapshot) == (at(9, 2), item.message.snapshot)
    assert follower.replica.status().applied_index == 9
    assert follower.storage.discarded == []


def test_term_is_written_before_the_snapshot_and_the_reply_is_sent_last() -> None:
    """Figure 2: persistent state is 'updated on stable storage before responding to RPCs'. A crash in between must not
    leave a log that ends in a later term than the hard state."""
    follower = Follower()

    follower.run_round(follower.received(9), append(at(9, 2), [3]))

    assert follower.events == [
        "persist term 3",
        "install 9",
        "persist 10",
        "send InstallSnapshotReply",
        "send AppendEntriesReply",
    ]


def test_entries_after_the_snapshot_are_applied_to_the_new_state() -> None:
    """They arrive in the same round."""
    follower = Follower()
    item = follower.received(9)

    follower.run_round(item, append(at(9, 2), [3], commit=10))

    assert follower.machine.applied_index == 10
    assert (follower.machine.get(b"k9"), follower.machine.get(b"k10")) == (b"2", b"3")


def test_snapshot_includes_the_client_sessions() -> None:
    """It replaces the whole state: keys, revisions and sessions."""
    follower = Follower()

    follower.run_round(follower.received(9))

    assert digest_of(follower.machine) == digest_of(machine_after([1] * 8 + [2]))
    assert follower.machine.get(b"k1") == b"1"


@pytest.mark.parametrize("last", [1, 2])
def test_snapshot_of_known_entries_is_discarded(last: int) -> None:
    follower = Follower()
    item = follower.received(last, last_term=1)

    follower.run_round(item)

    assert follower.machine.applied_index == 2
    assert follower.storage.snapshot is None
    assert follower.storage.discarded == [item.writer]
    assert follower.sent == [InstallSnapshotReply(1, 2, 3, success=True, match_index=2)]


def test_later_of_two_snapshots_is_installed() -> None:
    follower = Follower()
    longer, shorter, shortest = (follower.received(last, terms=[1, 1] + [2] * (last - 2)) for last in (9, 5, 4))

    follower.run_round(shorter, longer, shortest)

    assert follower.machine.applied_index == 9
    assert follower.storage.snapshot == longer.message.snapshot
    assert len(follower.storage.discarded) == 2
    assert longer.writer not in follower.storage.discarded


def test_entries_on_disk_that_are_being_replaced_do_not_match_a_snapshot() -> None:
    """Entries of term 1 have been replaced by one of term 3, but only in memory. Then the leader of term 4 sends a
    snapshot that ends with one of the replaced entries."""
    follower = Follower()
    follower.run_round(append(LogPosition(1, 2), [1, 1]))
    item = follower.received(4, term=4, last_term=1)

    follower.run_round(append(LogPosition(1, 2), [3]), item)

    assert follower.machine.applied_index == 4
    assert follower.storage.snapshot == item.message.snapshot
    assert follower.storage.previous() == LogPosition(1, 4)
    assert follower.replica.raft.log.last_index == 4


def test_snapshot_of_a_former_leader_is_discarded() -> None:
    follower = Follower()
    item = follower.received(9, term=3)
    follower.run_round(AppendEntries(3, 1, 4, ORIGIN, (), 0, 0, 1))

    follower.run_round(item)

    assert follower.machine.applied_index == 2
    assert follower.storage.discarded == [item.writer]


def test_nothing_is_sent_if_the_installation_fails() -> None:
    """After a disk error the node stops."""
    follower = Follower()
    item = follower.received(9)
    follower.storage.failure = "no space left"

    with pytest.raises(StorageError, match="no space left"):
        follower.run_round(item)

    assert follower.sent == []


def test_snapshot_that_was_not_received_can_not_be_installed() -> None:
    follower = Follower()
    with pytest.raises(InvariantBroken, match="was not received"):
        follower.run_round(follower.received(9).message)


def test_restart_loads_the_installed_snapshot() -> None:
    follower = Follower()
    follower.run_round(follower.received(9), append(at(9, 2), [3], commit=9))

    assert follower.storage.commit_index == 9
    assert list(follower.storage.replay()) == []
    assert follower.storage.entries(10, 10, 0) == [Entry(10, 3, EntryKind.TEXT, b"SET k10 3")]


def test_installed_snapshot_cancels_a_save() -> None:
    follower = Follower(policy=SnapshotPolicy(log_entries=1))
    saver = follower.saver
    follower.run_round(append(at(2, 1), [1], commit=3))
    [save] = saver.saves

    follower.run_round(follower.received(9))
    follower.run_round(saver.write(save))
    follower.run_round(append(at(9, 2), [3], commit=10))

    assert follower.storage.snapshot is not None
    assert follower.storage.snapshot.last == at(9, 2)
    assert saver.cleans == 1, "the files that the installed snapshot has replaced"
    assert [save.meta.last.index for save in saver.saves] == [3, 10], "the next save is of the new state"


def test_snapshot_that_does_not_fit_into_memory_is_stored_but_not_acknowledged_before_the_restart() -> None:
    follower = Follower()
    item = follower.received(9)

    with pytest.raises(MustRestart):
        follower.run_round(replace(item, state=check(item.writer)), append(at(9, 2), [3]))

    assert follower.events == ["persist term 3", "install 9"]
    load_snapshot(follower.storage, restarted := StateMachine())
    assert digest_of(restarted) == digest_of(machine_after([1] * 8 + [2]))


def test_snapshot_that_is_not_needed_causes_no_restart() -> None:
    follower = Follower()
    item = follower.received(2, last_term=1)

    follower.run_round(replace(item, state=check(item.writer)))

    assert follower.sent == [InstallSnapshotReply(1, 2, 3, success=True, match_index=2)]
