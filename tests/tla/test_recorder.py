"""The recorder and the controls work with the current code. These tests need neither Java nor TLC."""

import json
import re
from collections import Counter
from functools import cache, partial
from pathlib import Path

import pytest

from raftkv.core.raft import core
from raftkv.core.raft.messages import RequestVote, RequestVoteReply
from raftkv.core.raft.types import ORIGIN
from tests.harness.tla import recorder, runs
from tests.harness.tla.cli import REQUIRED
from tests.harness.tla.controls import CONTROLS
from tests.harness.tla.recorder import RecordedRaft, Recorder, State
from tests.support.compiled import plain_only
from tests.support.long_tests import quick_test

pytestmark = plain_only

SEEDS = range(1, 8)
"""One run for each item of SIZES."""
RARE_KINDS = {"vote for leader", "unfounded response"}

recorded = cache(runs.record)


def kinds_in(recording):
    return Counter(event["kind"] for event in recording.events)


@quick_test
def test_a_seed_determines_its_trace():
    first = recorded(1)
    second = runs.record(1)

    assert first.error is None
    assert first.events
    assert json.dumps(first.events) == json.dumps(second.events)


def test_recording_does_not_change_a_run(monkeypatch):
    plain = runs.ContestedRun(3, 1)
    plain.run()
    monkeypatch.setattr(core, "Raft", partial(RecordedRaft, Recorder()))
    watched = runs.ContestedRun(3, 1)
    watched.run()

    assert watched.cluster.story == plain.cluster.story


def test_the_runs_have_leaders_truncations_restarts_and_snapshots():
    counts = sum((recorded(seed).counts for seed in SEEDS), Counter())

    assert [name for name in REQUIRED if not counts[name]] == []


@pytest.mark.parametrize("seed", range(runs.DIRECTED_EVERY, 57, runs.DIRECTED_EVERY))
def test_each_directed_run_begins_with_an_overtaken_snapshot(seed, monkeypatch):
    monkeypatch.setattr(runs, "DURATION", 0.0)
    recording = runs.record(seed)

    assert recording.error is None
    assert recording.counts["overtaken snapshots"] == 1


def test_the_runs_have_the_kinds_of_events_that_the_model_replays():
    model = Path(recorder.__file__).with_name("Trace.tla").read_text()
    step = model[model.index("\nStep ==") : model.index("\nTraceInit ==")]
    replayed = set(re.findall(r'"([a-z ]+)"', step))
    seen = {kind for seed in SEEDS for kind in kinds_in(recorded(seed))}

    assert seen | RARE_KINDS == replayed


@pytest.mark.parametrize("seed", SEEDS)
def test_the_trace_has_each_leader_and_no_unfounded_response(seed):
    recording = recorded(seed)
    kinds = kinds_in(recording)

    assert recording.error is None
    assert kinds["become leader"] == recording.counts["leaders"]
    assert kinds["unfounded response"] == 0


@pytest.mark.parametrize("seed", SEEDS)
def test_each_message_is_sent_before_it_arrives_and_leaves_the_network_once(seed):
    wire = set()
    for event in recorded(seed).events:
        kind = event["kind"]
        if kind in ("request vote", "send entry", "heartbeat"):
            wire.add(event["id"])
        elif kind in ("receive", "duplicate", "drop"):
            assert event["id"] in wire, event
            if kind != "duplicate" and not event.get("arrivesAgain"):
                wire.remove(event["id"])
            if "response" in event:
                wire.add(event["response"])

    assert wire == set()


def follower(term):
    return State(term, "follower", vote=0, commit=0, compacted=0, compacted_term=0, entries=())


def test_a_vote_for_a_request_that_counts_as_lost_is_unfounded():
    recorder = Recorder()
    recorder.started(1, follower(term=1))
    ignored = RequestVote(2, 1, 2, ORIGIN)

    recorder.received(ignored, follower(term=1), [RequestVoteReply(1, 2, 2, granted=True)], has_vote=True)

    assert [event["kind"] for event in recorder.trace()] == ["state", "unfounded response", "state"]


def test_no_step_explains_a_term_that_comes_from_no_message():
    recorder = Recorder()
    recorder.started(1, follower(term=1))

    recorder.acted(1, follower(term=2), [])

    assert [(event["kind"], event["term"]) for event in recorder.trace()] == [("state", 1), ("state", 2)]


@pytest.mark.parametrize("control", CONTROLS, ids=lambda control: control.name)
def test_a_control_changes_a_run_and_is_removed_afterwards(control):
    correct, faulty = next(control.changed_runs())

    assert faulty.events != correct.events
    assert runs.record(correct.seed).events == correct.events
