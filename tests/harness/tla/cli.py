"""Trace validation: records random runs of the real Replica and Raft, and lets TLC replay them as behaviours of
Ongaro's raft.tla. Then it plants known bugs, which TLC has to reject. It needs Java, and uses no network."""

import argparse
import sys
from collections import Counter
from collections.abc import Sequence
from itertools import batched
from pathlib import Path

from raftkv.compiling import IS_COMPILED
from tests.harness.tla.controls import CONTROLS, Control
from tests.harness.tla.runs import Recording, record
from tests.harness.tla.tlc import JAR_SOURCE, SPECIFICATION_SOURCE, Tlc, TlcError

REQUIRED = ("leaders", "truncations", "restarts", "snapshots", "overtaken snapshots")
"""Runs in which one of these never occurs are no evidence."""
_BATCH = 14
"""How many seeds are recorded before TLC gets them. This limits the memory of both."""


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jar", type=Path, help=f"the path of tla2tools.jar, from {JAR_SOURCE}")
    parser.add_argument("specification", type=Path, help=f"the path of raft.tla, from {SPECIFICATION_SOURCE}")
    parser.add_argument("--runs", type=int, default=56, help="how many seeds to run (default: %(default)s)")
    parser.add_argument("--first", type=int, default=1, help="the first seed (default: %(default)s)")
    options = parser.parse_args(arguments)
    if IS_COMPILED:
        parser.error("the compiled package can't be recorded: run this in a clone")
    tlc = Tlc(options.jar, options.specification)
    try:
        tlc.check_files()
        results = [validate(tlc, range(options.first, options.first + options.runs))]
        results += [is_rejected(tlc, control) for control in CONTROLS]
    except TlcError as error:
        print(error, file=sys.stderr)
        return 2
    print("passed" if all(results) else "FAILED")
    return 0 if all(results) else 1


def validate(tlc: Tlc, seeds: range) -> bool:
    """Whether TLC accepts all runs, and enough has happened in them."""
    counts: Counter[str] = Counter()
    accepted = 0
    for some in batched(seeds, _BATCH):
        recordings = [record(seed) for seed in some]
        for size in sorted({recording.size for recording in recordings}):
            group = [recording for recording in recordings if recording.size == size]
            for recording, replayed in zip(group, tlc.replay(group), strict=True):
                counts.update(recording.counts, events=replayed)
                accepted += _report_run(recording, replayed)
    print(f"TLC accepted {accepted} of {len(seeds)} runs")
    print(", ".join(f"{counts[name]} {name}" for name in ("events", *REQUIRED)))
    missing = [name for name in REQUIRED if not counts[name]]
    if missing:
        print(f"the runs had no {' and no '.join(missing)}, so they are no evidence: raise --runs")
    return accepted == len(seeds) and not missing


def _report_run(recording: Recording, replayed: int) -> bool:
    """Print the run's result, and return whether it is accepted."""
    name = f"seed {recording.seed}, {recording.size} members"
    if replayed < len(recording.events):
        member = recording.events[replayed]["member"]
        print(f"{name}: REJECTED at event {replayed + 1}, the last of these events of member {member}:")
        for event in [event for event in recording.events[: replayed + 1] if event["member"] == member][-8:]:
            print(f"    {event}")
    elif recording.error is not None:
        print(f"{name}: FAILED with {type(recording.error).__name__}: {recording.error}")
    else:
        print(f"{name}: accepted, {replayed} events", flush=True)
        return True
    print(f"to repeat it, add: --first {recording.seed} --runs 1", flush=True)
    return False


def is_rejected(tlc: Tlc, control: Control) -> bool:
    """Whether TLC rejects a run with the bug, at the expected kind of event, and accepts the same run without it."""
    for correct, faulty in control.changed_runs():
        replayed_correct, replayed = tlc.replay([correct, faulty])
        if replayed_correct < len(correct.events) or replayed == len(faulty.events):
            continue
        kind = faulty.events[replayed]["kind"]
        if kind == control.rejected_at:
            where = f"in seed {faulty.seed}, at event {replayed + 1} ({kind})"
            print(f"control, {control.name}: rejected {where}", flush=True)
            return True
    print(f"control, {control.name}: NOT REJECTED at an event of the kind '{control.rejected_at}'", flush=True)
    return False
