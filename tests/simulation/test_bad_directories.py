"""Clusters heal from bad directories, and the simulator finds the losses if a protection is taken out."""

from collections.abc import Iterator
from itertools import count, islice

import pytest

from raftkv.core.raft.core import Raft
from raftkv.core.raft.log import Diverged
from raftkv.core.raft.types import Configuration
from raftkv.core.replica.comparison import Comparison
from raftkv.server.peers.transport.copy_check import CopyCheck
from tests.harness.simulation.plan import BAD_DIRECTORIES_FROM, DELETIONS_FROM, OF_DIRECTORIES, Fault, draw
from tests.harness.simulation.simulation import Report, simulate
from tests.harness.simulation.summary import replay_command, summarize
from tests.support.long_tests import long_test, slow_test


def runs_with(fault: Fault, most: int) -> Iterator[Report]:
    first = DELETIONS_FROM if fault is Fault.DELETION else BAD_DIRECTORIES_FROM
    return map(simulate, islice((seed for seed in count(first) if draw(seed).has(fault)), most))


def is_found(fault: Fault, *texts: str) -> bool:
    return any(text in report.violation for report in runs_with(fault, 60) for text in texts)


@slow_test
def test_a_cluster_heals_by_itself() -> None:
    report = simulate(223)
    assert not report.violation, f"{report.violation}\nreplay with: {replay_command(report.seed)}"
    assert report.counts["repairs", "vacant votes given to a disk"]


@long_test
@pytest.mark.parametrize("fault", OF_DIRECTORIES)
def test_each_fault_happens_and_violates_nothing(fault: Fault) -> None:
    summary = summarize(runs_with(fault, 3))
    assert summary.is_well, "\n".join(summary.lines())
    assert summary.counts["faults", fault]


@long_test
def test_the_vote_of_a_wiped_member_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.core.raft.elections._has_vote_for", lambda member, request: True)
    monkeypatch.setattr(Configuration, "allows_incarnation", lambda configuration, member, disk: True)
    assert is_found(Fault.WIPE, "by the votes of")


@long_test
def test_the_election_of_a_copy_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CopyCheck, "check", lambda check, claim, done: done(""))
    assert is_found(Fault.CLONE, "a copy of")


@long_test
def test_a_damaged_batch_that_is_cut_off_as_torn_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.core.storage.segmented_log.is_torn", lambda data, segment, offset: True)
    assert is_found(Fault.FLIP_ANYWHERE, "but what it made durable was")


@long_test
def test_a_loss_that_nobody_reports_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def ignore_leader(member: Raft, message: object, now: float) -> None:
        try:
            step(member, message, now)
        except Diverged:
            member.send(message.rejected(member.current_term))

    step = Raft.step
    monkeypatch.setattr(Raft, "step", ignore_leader)
    monkeypatch.setattr(Comparison, "tick", lambda comparison, now: None)
    assert is_found(Fault.ROLLBACK, "nobody says so", "silently replaces")


@long_test
def test_a_deleted_directory_that_counts_as_a_copy_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.core.raft.durability.with_directories", lambda member, leader, ids: list(ids))
    assert is_found(Fault.DELETION, "no majority with directories")
