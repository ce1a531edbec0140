"""The recording of a run contains the members' memory, and does not change the run."""

import json
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.harness.simulation import cli
from tests.harness.simulation.clients import Client
from tests.harness.simulation.memory import algorithm, state_machine
from tests.harness.simulation.plan import draw
from tests.harness.simulation.recording import Recording, difference
from tests.harness.simulation.simulation import Report, Simulation, simulate
from tests.support.compiled import plain_only
from tests.support.long_tests import slow_test

SEED = 7
"""A short run with crashes, partitions, a disk that is full, and changes of the membership."""


def merge(old: Any, patch: Any) -> Any:
    """RFC 7386."""
    if not isinstance(patch, dict):
        return patch
    merged = dict(old) if isinstance(old, dict) else {}
    for key, value in patch.items():
        if value is None:
            merged.pop(key, None)
        else:
            merged[key] = merge(merged.get(key), value)
    return merged


def without_none(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: without_none(item) for key, item in value.items() if item is not None}
    return value


@pytest.fixture(scope="module")
def recorded() -> tuple[Simulation, dict[str, Any], list[str]]:
    recording, runs, lines = Recording(), list[Simulation](), list[str]()

    def write(line: str) -> None:
        lines.append(line)
        recording.write(line)

    def begin(simulation: Simulation) -> None:
        runs.append(simulation)
        recording.begin(simulation)

    assert not simulate(SEED, write, begin).violation
    return runs[0], json.loads(json.dumps(recording.content(), allow_nan=False)), lines


@plain_only
@slow_test
def test_recording_ends_with_the_whole_memory_of_each_member(recorded) -> None:
    simulation, content, _ = recorded
    state: dict[str, Any] = {}
    for _, _, changes, _, _ in content["steps"]:
        state = merge(state, changes)

    running = [member for member in simulation.members.values() if member.replica is not None]
    assert len(running) >= 3
    for member in running:
        record = state[str(member.id)]
        assert record["algorithm"] == without_none(algorithm(member.replica))
        assert record["state machine"] == without_none(state_machine(member.replica))
        assert record["algorithm"]["role"]["class"] in ("Leader", "Follower")
        assert record["algorithm"]["log"]["committed_index"] == member.replica.raft.committed_index


@slow_test
def test_recording_changes_nothing(recorded) -> None:
    _, content, lines = recorded
    plain: list[str] = []

    simulate(SEED, plain.append)

    assert lines == plain
    assert content["trace"].split("\n") == plain


def test_recording_has_events_of_members_faults_and_clients(recorded) -> None:
    _, content, _ = recorded
    events = [event for _, _, _, happened, _ in content["steps"] for event in happened]
    kinds = {kind for _, kind, *_ in events}
    assert {"start", "candidate", "vote", "leader", "serving", "fault", "write", "read"} <= kinds
    responses = [details["answer"] for _, kind, _, _, details in events if kind == "write" and "answer" in details]
    assert any(response.startswith("DONE") for response in responses)


def test_violation_is_the_last_event(monkeypatch: pytest.MonkeyPatch) -> None:
    def break_down(client: Client, source: str, packet: object) -> bool:
        raise ValueError("not what was asked for")

    monkeypatch.setattr(Client, "_receive", break_down)
    recording = Recording()

    violation = simulate(SEED, recording.write, recording.begin).violation

    *_, (member, kind, _, _, details) = recording.content()["steps"][-1][3]
    assert (member, kind, details["text"]) == (0, "violation", violation)


def test_command_writes_the_page(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: Any) -> None:
    def run_briefly(seed: int, write: Any, prepared: Any) -> Report:
        simulation = Simulation(draw(seed), write)
        prepared(simulation)
        simulation.members[1].start()
        simulation.world.run(0.1)
        return Report(seed, "", 1, 0.1, Counter(), 0.1)

    monkeypatch.setattr(cli, "simulate", run_briefly)
    monkeypatch.chdir(tmp_path)

    assert cli.main(["--seed", "7", "--view"]) == cli.main(["--seed", "7", "--view", "other.html"]) == 0

    written = (tmp_path / "simulation-7.html").read_text(encoding="utf-8")
    assert written == (tmp_path / "other.html").read_text(encoding="utf-8")
    assert "n1      starts, process" in capsys.readouterr().out
    assert written.startswith("<!DOCTYPE html>")


def test_view_needs_a_seed(capsys: Any) -> None:
    with pytest.raises(SystemExit) as refused:
        cli.main(["--view"])
    assert refused.value.code == 2
    assert "--view needs --seed" in capsys.readouterr().err


def test_file_that_cannot_be_written_is_refused_before_the_run(tmp_path: Path, capsys: Any) -> None:
    with pytest.raises(SystemExit) as refused:
        cli.main(["--seed", "7", "--view", str(tmp_path / "missing" / "run.html")])
    assert refused.value.code == 2
    told = capsys.readouterr()
    assert "No such file or directory" in told.err
    assert not told.out


@pytest.mark.parametrize(
    ("old", "new", "patch"),
    [
        ({}, {"a": 1}, {"a": 1}),
        ({"a": 1, "b": 2}, {"a": 1, "b": 3}, {"b": 3}),
        ({"a": 1}, {}, {"a": None}),
        ({"a": 1}, {"a": None}, {"a": None}),
        ({"a": None}, {}, {}),
        ({"a": {"b": 1, "c": 2}}, {"a": {"b": 1}}, {"a": {"c": None}}),
        ({"a": [1]}, {"a": {"b": 1}}, {"a": {"b": 1}}),
        ({"a": {"b": 1}}, {"a": [1]}, {"a": [1]}),
    ],
)
def test_recorded_difference_is_a_json_merge_patch(
    old: dict[str, Any], new: dict[str, Any], patch: dict[str, Any]
) -> None:
    assert difference(old, new) == patch
    assert without_none(merge(old, patch)) == without_none(new)
