"""Judges a solution, or replays a saved story on it. This is the entry point for the command and the site's editor."""

import json
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from raftkv.lab import cluster
from raftkv.lab.cluster import READS, Step
from raftkv.lab.judge import Run, judge, play
from raftkv.lab.part2.cluster import EVENTS, MESSAGES, STAGES
from raftkv.lab.parts import part_of
from raftkv.lab.program import ONE_FILE, Program, SolutionError
from raftkv.lab.properties import State, Violation
from raftkv.lab.recording import recording
from raftkv.lab.scenarios import SIZES
from raftkv.lab.story import Paragraph, cite, conclusion, quote_rule

_FORMAT: Final = 1


class Verdict(NamedTuple):
    has_passed: bool
    text: str
    story: str | None = None
    """The steps as JSON, for `parse_story`."""
    recording: dict[str, Any] | None = None
    passed_stages: int = 0
    """The last stage that has passed; 0 after a replay."""
    failed_stage: int = 0
    mistake: str | None = None
    rule: str | None = None
    """The rule that the mistake breaks, with its section of the paper; None for an error in Python."""
    hints: Sequence[str] = ()
    steps: Sequence[dict[str, Any]] = ()
    """What the page draws for each step of the story."""
    intervals: Sequence[dict[str, Any]] = ()
    """The intervals that the page draws for a lease that has failed."""


def check(
    source: str,
    stage: int | None = None,
    replay: Run | None = None,
    on_run: Callable[[], object] = lambda: None,
    seed: int = 0,
) -> Verdict:
    """Judge `stage` and those that it builds on with the runs that `seed` selects, or only play the steps of `replay`.

    Without a `stage`, all stages of the solution's part are judged.
    """
    try:
        program = Program(source, on_run)
    except SolutionError as error:
        return Verdict(False, str(error), failed_stage=1, mistake=str(error))
    if needs_part2(stage, replay) and not program.is_part2:
        text = "This needs a solution of the second part, which begins with `from raftkv.lab.part2 import *`."
        return Verdict(False, text, failed_stage=replay.stage if replay else stage or 0, mistake=text)
    if replay:
        return _tell(program, replay)
    stages = part_of(program).stages_for(stage)
    finding, passed, departures = judge(program, stages, seed)
    if not finding:
        return _passed(program, stages, departures)
    verdict = _tell(program, finding.run)
    if verdict.has_passed:
        reason = "There is no story, since the same steps gave another result. Does your node read a clock or a file?"
        hints = [*_import_hints(program), reason]
        verdict = Verdict(False, "\n".join([*hints, conclusion(finding.violation)]), hints=hints)
        verdict = _with_mistake(verdict, finding.run.stage, finding.violation)
    return verdict._replace(passed_stages=passed)


def needs_part2(stage: int | None, replay: Run | None) -> bool:
    if replay:
        return replay.stage > READS or any(step.kind not in cluster.EVENTS + cluster.MESSAGES for step in replay.steps)
    return (stage or 0) > READS


def _passed(program: Program, stages: list[int], departures: dict[str, str]) -> Verdict:
    hints = _import_hints(program) + [f"Hint: {text} ({cite(rule)})" for text, rule in departures.items()]
    subject = "a habit" if program.is_part2 else "a departure from figure 2"
    lines = hints + [f"A hint is no mistake: it names {subject} that did no harm here."] * bool(departures)
    passed = ", ".join(f"{number} ({STAGES[number]})" for number in stages)
    lines.append(f"No mistake found in stage{'s' * (len(stages) > 1)} {passed}.")
    return Verdict(True, "\n".join(lines), passed_stages=stages[-1], hints=hints)


def _import_hints(program: Program) -> list[str]:
    """Return hints if the solution imports a module from outside the standard library, or the real clock.

    A helper module is shared by all nodes, and is missing on other machines.
    """
    foreign = sorted(program.imports - sys.stdlib_module_names - {"raftkv"})
    hints = [f"Hint: Your file imports {name}. {ONE_FILE}" for name in foreign[:1]]
    if program.is_part2 and (clocks := program.imports & {"time", "datetime"}):
        hints.append(f"Hint: Your file imports {min(clocks)}. The judge simulates time, so use only self.now().")
    return hints


def _with_mistake(verdict: Verdict, stage: int, violation: Violation) -> Verdict:
    rule = None if violation.rule == "Python" else quote_rule(violation.rule)
    return verdict._replace(failed_stage=stage, mistake=violation.text, rule=rule)


def _tell(program: Program, run: Run) -> Verdict:
    story = part_of(program).story(program, run.stage, run.size)
    violation = finding.violation if (finding := play(story, run.steps)) else None
    end = conclusion(violation) if violation else "These steps break nothing now. Check again to try all the others."
    steps = [*map(_for_page, story.paragraphs(violation))]
    hints = _import_hints(program) + story.hints(violation) if steps else []
    text = "\n".join([*story.lines(violation), *hints, *program.quote(end), end])
    saved = json.dumps({"format": _FORMAT, **run._asdict()}) if run.steps else None
    verdict = Verdict(not violation, text, saved, recording(story, violation), hints=hints, steps=steps)
    verdict = verdict._replace(intervals=[each._asdict() for each in story.intervals])
    return _with_mistake(verdict, run.stage, violation) if violation else verdict


def _for_page(paragraph: Paragraph) -> dict[str, Any]:
    scene, follows_gap, remarks, changes = paragraph
    nodes = [_node_for_page(state, scene.details.get(id)) for id, state in scene.states.items()]
    step = {"kind": scene.step.kind, "node": scene.step.node, "text": scene.text, "follows_gap": follows_gap}
    return {**step, "remarks": remarks, "changes": changes, "nodes": nodes}


def _node_for_page(state: State, detail: str | None) -> dict[str, Any]:
    vote = "" if state.vote is None else f"S{state.vote}"
    log = [[entry.term, str(entry.command or "")] for entry in state.log[1:]]
    node = {"id": state.id, "role": state.role, "term": state.term, "vote": vote, "commit": state.commit, "log": log}
    return node | {name: value for name, value in (("offset", state.offset), ("detail", detail)) if value}


def parse_story(text: str) -> Run:
    """Parse a story that was saved as JSON. Raises ValueError."""
    match json.loads(text):
        case {"format": number, "stage": int(stage), "size": int(size), "steps": list(steps)}:
            if number == _FORMAT and stage in STAGES and size in SIZES:
                return Run(stage, size, [_parse_step(step, range(1, size + 1)) for step in steps])
    raise ValueError("not a story")


def _parse_step(fields: object, ids: range) -> Step:
    match fields:
        case [str(kind), int(node), int(peer), int(age), int() | None as limit] if min(age, limit or 0) >= 0:
            has_node = node == 0 if kind in ("heal", "wait") else node in ids
            if has_node and (peer in ids if kind in MESSAGES else kind in EVENTS and not peer):
                return Step(kind, node, peer, age, limit)
    raise ValueError("not a step")
