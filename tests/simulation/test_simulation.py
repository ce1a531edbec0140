"""Whole runs violate nothing and are repeatable. tests/mutants shows that they find bugs."""

import os
import subprocess
import sys
from functools import cache, partial
from pathlib import Path

import pytest

from raftkv.core.replica.replica import Replica
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import pack_head
from raftkv.core.state.store import Found
from tests.harness.linearizability.checker import check
from tests.harness.simulation.clients import Client
from tests.harness.simulation.plan import (
    CONFIRMATIONS_FROM,
    DELETIONS_FROM,
    EXTRA_ROUNDS_BELOW,
    FIREWALLS_FROM,
    WRONG_MTU_FROM,
    Fault,
    draw,
)
from tests.harness.simulation.simulation import Report, Simulation, simulate
from tests.harness.simulation.summary import EXPECTED, replay_command, summarize
from tests.support.long_tests import LONG, long_test, slow_test, slow_variants
from tests.support.memory_disk import SECTOR_BYTES

ROOT = Path(__file__).resolve().parents[2]


@cache
def traced(seed: int) -> tuple[Report, list[str]]:
    """The run, and its trace. A seed gives the same run each time."""
    lines: list[str] = []
    return simulate(seed, lines.append), lines


def simulated(seed: int) -> Report:
    return traced(seed)[0]


SEEDS = [3, 5, 8, 9, 188, 213, 267, 905, EXTRA_ROUNDS_BELOW + 2]
if LONG:
    SEEDS = [
        *range(1, 41),
        *range(222, 300, 9),
        *range(900, 930, 5),
        *range(EXTRA_ROUNDS_BELOW, EXTRA_ROUNDS_BELOW + 12),
    ]


@pytest.mark.parametrize("seed", SEEDS)
@slow_variants
def test_a_run_violates_no_invariant(seed: int) -> None:
    report = simulated(seed)
    assert not report.violation, f"{report.violation}\nreplay with: {replay_command(seed)}"


@long_test
def test_a_job_expires_in_some_run() -> None:
    """It does in the first of these seeds, until a change of the client shifts the runs."""
    assert any(simulate(seed).counts["jobs and times to live", "jobs expired"] for seed in range(236, 1000, 16))


FOUND = {
    32: "a watch told of another key's change, since encoded events were found by the identity of released bytes",
    80: "a leader told a follower the commit index after an entry that it had compacted",
    64: "a write through a follower whose session had ended was reported as done",
    120: "a transaction that was sent twice got a response without its responses",
    40: "a member that was restarted from a snapshot before the first write differed from the others",
    296: "a leader that had been paused ended a lease that its successor had kept alive",
    784: "a watch of a future revision missed changes when its member installed a snapshot",
    470: "a member whose identity was damaged before it had got an entry was taken for one of another cluster",
    782: "after a rollback, a snapshot from a second leader of the same term silently replaced committed entries",
    866: "the same, though both leaders had begun the term at the same index",
    667: "late replies made a leader send entries again that were still on their way over a thin link",
    176: "(checker) the search for an order tried all subsets of the unknown transactions",
    502351: "a new directory whose sync had failed was considered durable by the next start",
    503159: "a late response of a removed member counted for the one that was added again under its id",
    747: "(simulator) a member had less time to catch up than its thin link needed for the missing entries",
    503938: "(simulator) a member without data that gets one entry a message had too little time to catch up",
    502195: "(simulator) a removed member was asked for the leader",
    505281: "(simulator) a snapshot that had arrived completely was never installed",
    507281: "(simulator) a snapshot that can't be read while it is sent",
    507992: "(simulator) a member that was added when faults were over was not started",
    701620: "(simulator) readers stopped their leader when faults were over",
    803363: "(simulator) chunks of snapshots were reordered when faults were over",
    1101058: "(simulator) a wiped member was not started when faults were over",
    1602214: "a segment whose creation had failed was counted by the next start before it was created anew",
    901838: "(simulator) a member that hears late of a leader drops a committed entry that this leader lacks",
}
"""Seeds that have found a bug, and the bug."""


@long_test
@pytest.mark.parametrize("seed", FOUND)
def test_a_bug_that_a_seed_has_found_does_not_come_back(seed: int) -> None:
    test_a_run_violates_no_invariant(seed)


@pytest.mark.parametrize("seed", [5, 8, 11, 12, 16] if LONG else [8])
@slow_test
def test_a_seed_gives_the_same_trace_with_any_hash_seed(seed: int) -> None:
    """This process has another one: Python draws it."""
    command = [sys.executable, str(ROOT / "scripts/simulate.py"), "--seed", str(seed)]
    environment = {**os.environ, "PYTHONHASHSEED": "1"}
    printed = subprocess.run(command, env=environment, capture_output=True, check=True, text=True).stdout.split("\n")
    _, lines = traced(seed)
    assert len(lines) > 100
    assert printed[: len(lines)] == lines


@slow_test
def test_a_seed_with_users_gives_the_same_trace_on_a_slow_machine() -> None:
    """There, ten minutes pass between two readings of a real clock."""
    program = """if True:
        import itertools, time
        time.time = time.monotonic = time.perf_counter = itertools.count(time.time(), 600).__next__
        from tests.harness.simulation.simulation import simulate
        simulate(412, print)
    """
    assert draw(412).has_users
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True)
    assert printed.splitlines() == traced(412)[1]


@slow_test
def test_writing_the_trace_changes_nothing() -> None:
    lines: list[str] = []
    told, untold = simulate(5, lines.append), simulate(5)
    assert lines
    assert (told.events, told.seconds, told.counts) == (untold.events, untold.seconds, untold.counts)


def test_an_exception_in_the_simulator_is_reported_with_seed_and_trace(monkeypatch: pytest.MonkeyPatch) -> None:
    """An exception in the simulator itself, such as for a response that does not fit its request."""

    def break_down(client: Client, source: str, packet: object) -> bool:
        raise ValueError("not what was asked for")

    monkeypatch.setattr(Client, "_receive", break_down)
    lines: list[str] = []
    report = simulate(5, lines.append)
    assert "ValueError in test_simulation.py" in report.violation
    assert report.violation.endswith("break_down: not what was asked for")
    assert lines[-1].endswith(report.violation)
    assert replay_command(5) in "\n".join(summarize([report]).lines())


def test_an_endless_loop_in_a_member_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    def go_round(replica: Replica, inputs: object, now: float) -> bool:
        while True:
            pass

    monkeypatch.setattr("tests.harness.simulation.simulation._CPU_SECONDS", 0.2)
    monkeypatch.setattr(Replica, "run_round", go_round)
    assert simulate(5).violation.startswith("no end within 0.2 s of computing")


@slow_test
def test_a_history_that_is_not_linearizable_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only clients see a wrong read, so only the end of the run notices it."""
    monkeypatch.setattr(StateMachine, "find_each", lambda machine, keys: Found([pack_head(0, 0, 1) + b"of nobody"], 9))
    lines: list[str] = []
    violation = simulate(5, lines.append).violation
    assert "is not linearizable" in violation
    assert "of nobody" in violation
    assert any(line.endswith("<-- impossible") for line in lines), "the story ends with the operations in question"


@pytest.mark.parametrize("power_lost", [False, True])
def test_unsynced_data_is_lost_in_a_power_loss_but_not_in_a_crash(power_lost: bool) -> None:
    member = Simulation(draw(5)).members[1]
    member.start()
    path = f"{member.disk.directory}/new"
    member.disk.create(path).write(0, bytes(100 * SECTOR_BYTES))
    member.crash(power_lost)
    assert bool(member.disk.unsynced()) is not power_lost
    if not power_lost:
        assert member.disk.content(path) == bytes(100 * SECTOR_BYTES)


@slow_test
def test_a_client_that_gets_no_response_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Client, "is_done", False)
    violation = simulate(5).violation
    assert violation.startswith("not recovered within")
    assert "clients that wait: c1" in violation


@slow_test
def test_a_few_seeds_have_many_kinds_of_faults() -> None:
    """Only a thousand seeds show that each kind of fault happens. This test fails if hardly any does."""
    counts = summarize(map(simulated, SEEDS)).counts
    for table, least in (("faults", 12), ("crashes at", 4), ("crashes", 3), ("storage", 2), ("reads", 3)):
        kinds = {row for name, row in counts if name == table}
        assert len(kinds & set(EXPECTED[table])) >= least, table


@slow_test
def test_leaders_commit_groups_of_writes() -> None:
    assert simulated(267).counts["storage", "groups of writes"] > 0


@slow_test
def test_workers_take_and_acknowledge_jobs_in_groups() -> None:
    assert simulated(12).counts["storage", "groups that take or acknowledge jobs"] > 0


@slow_test
def test_an_undecided_history_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.harness.simulation.simulation.check", partial(check, max_configurations=1))
    assert simulate(5).violation.startswith("UNDECIDED: ")


def test_plans_cover_all_options() -> None:
    plans = [
        draw(seed)
        for seed in (*range(300), WRONG_MTU_FROM, FIREWALLS_FROM, *range(DELETIONS_FROM, DELETIONS_FROM + 30))
    ]
    plans += map(draw, range(CONFIRMATIONS_FROM, CONFIRMATIONS_FROM + 10))
    assert {plan.founders for plan in plans} == {1, 2, 3, 5, 7}
    assert {len(plan.members) - plan.founders for plan in plans} == {0, 1, 2, 3}
    assert {plan.drift_violated for plan in plans} == {True, False}
    assert any(config.lease_duration == 0 for plan in plans for config in plan.configs.values())
    assert any(len({config.lease_duration for config in plan.configs.values()}) > 1 for plan in plans)
    assert any(config.lease_duration > config.election_timeout for plan in plans for config in plan.configs.values())
    for fault in Fault:
        assert {plan.has(fault) for plan in plans} == {True, False}
