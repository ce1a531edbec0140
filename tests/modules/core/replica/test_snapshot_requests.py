"""Requests for a snapshot that includes a certain entry, as backups need them."""

from dataclasses import replace

import pytest

from raftkv.core.replica.inputs import SnapshotRequest
from raftkv.core.replica.saving import Save, SnapshotFailed
from raftkv.core.state.snapshot_format import check
from raftkv.core.storage.interface import SnapshotReader
from tests.support.compiled import plain_only
from tests.support.lone_replica import POLICY, SavingReplica

NEVER = replace(POLICY, log_bytes=1 << 40)
"""Only a request begins a save."""


class Requested:
    def __init__(self, lone: SavingReplica, index: int | None = None) -> None:
        self.responses: list[SnapshotReader | str] = []
        lone.run_round(SnapshotRequest(lone.machine.applied_index if index is None else index, self.responses.append))

    def last_index(self) -> int:
        (response,) = self.responses
        assert not isinstance(response, str)
        return check(response).meta.last.index


def test_requested_snapshot_is_saved_at_once() -> None:
    lone = SavingReplica(policy=NEVER)
    lone.fill(3)
    wanting = Requested(lone)
    assert len(lone.saver.saves) == 1
    assert not wanting.responses
    lone.fill(2)
    lone.run_round(lone.saver.write())
    assert wanting.last_index() == lone.machine.applied_index - 2


def test_recent_snapshot_satisfies_the_request() -> None:
    lone = SavingReplica(policy=NEVER)
    lone.fill(3)
    first = Requested(lone)
    lone.run_round(lone.saver.write())
    second = Requested(lone)
    assert len(lone.saver.saves) == 1
    assert first.last_index() == second.last_index() == lone.machine.applied_index


def test_save_that_began_too_early_is_followed_by_another() -> None:
    lone = SavingReplica(policy=NEVER)
    lone.fill(3)
    first = Requested(lone)
    lone.fill(2)
    second = Requested(lone)
    assert len(lone.saver.saves) == 1
    lone.run_round(lone.saver.write())
    assert first.last_index() == lone.machine.applied_index - 2
    assert not second.responses
    assert len(lone.saver.saves) == 2, "without waiting for the next write, which may never come"
    lone.run_round(lone.saver.write())
    assert second.last_index() == lone.machine.applied_index


def test_failed_save_is_reported_and_the_next_request_does_not_wait() -> None:
    lone = SavingReplica(policy=NEVER)
    lone.fill(3)
    wanting = Requested(lone)
    lone.run_round(SnapshotFailed(lone.saver.saves[-1], "disk full"))
    assert wanting.responses == ["the state could not be saved: disk full"]
    assert lone.notes[-1] == "could not save its state (disk full)", "it does not try again by itself"
    again = Requested(lone)
    lone.run_round(lone.saver.write())
    assert again.last_index() == lone.machine.applied_index


def test_stopped_member_responds_to_snapshot_requests() -> None:
    lone = SavingReplica(policy=NEVER)
    lone.fill(3)
    wanting = Requested(lone)
    lone.replica.abandon("the node is stopping")
    assert wanting.responses == ["the node is stopping"]


def test_save_is_urgent_and_reports_its_progress_once_a_request_waits_for_it() -> None:
    lone = SavingReplica()
    while not lone.saver.saves:
        lone.fill(1)
    (save,), followed = lone.saver.saves, list[Save]()
    assert not save.is_urgent
    lone.run_round(SnapshotRequest(save.meta.last.index, lambda response: None, followed.append))
    assert (save.is_urgent, followed, save.written_bytes) == (True, [save], 0)
    lone.saver.write()
    assert save.expected_bytes / 2 < save.written_bytes < 2 * save.expected_bytes


@plain_only
def test_save_of_a_large_state_is_urgent_while_it_lags_behind_the_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.core.replica.snapshots._LEAST_ALLOWANCE", 2000)
    lone = SavingReplica(policy=replace(POLICY, log_bytes=30_000))
    while not lone.saver.saves:
        lone.set(f"key-{lone.machine.revision}")
    (save,) = lone.saver.saves
    assert not save.is_urgent
    lone.fill(5)
    assert save.is_urgent
    save.written_bytes = save.expected_bytes * 9 // 10
    lone.fill(1)
    assert not save.is_urgent
