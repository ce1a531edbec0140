"""Judges a source, or replays a saved story on it: all that the command and the site's editor call."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from raftkv.lab.cluster import EVENTS, MESSAGES, READS, STAGES, Step
from raftkv.lab.judge import Run, judge, play
from raftkv.lab.program import Program
from raftkv.lab.recording import recording
from raftkv.lab.scenarios import SIZES
from raftkv.lab.story import Story, cite, conclusion

_FORMAT: Final = 1


class Verdict(NamedTuple):
    has_passed: bool
    text: str
    story: str | None = None
    """The steps as JSON, for `parse_story`."""
    recording: dict[str, Any] | None = None


def check(
    source: str, stage: int = READS, replay: Run | None = None, on_run: Callable[[], object] = lambda: None
) -> Verdict:
    """Judge the stages up to `stage`, or only play the steps of `replay`."""
    try:
        program = Program(source, on_run)
    except SyntaxError as error:
        return Verdict(False, f"Line {error.lineno or 1}: {type(error).__name__}: {error.msg}")
    except (ValueError, RecursionError) as error:
        return Verdict(False, f"Python can't compile this text: {error}")
    if replay:
        return _tell(program, replay)
    finding, hints = judge(program, stage)
    if not finding:
        stages = ", ".join(f"{number} ({name})" for number, name in STAGES.items() if number <= stage)
        return Verdict(True, "\n".join([*_hints(hints), f"No mistake found in stage{'s' * (stage > 1)} {stages}."]))
    verdict = _tell(program, finding.run)
    if verdict.has_passed:
        reason = "There is no story, since the same steps gave another result. Does your node read a clock or a file?"
        return Verdict(False, f"{reason}\n{conclusion(finding.violation)}")
    return verdict


def _hints(hints: dict[str, str]) -> list[str]:
    lines = [f"Hint: {text} ({cite(rule)})" for text, rule in hints.items()]
    return [*lines, "A hint is no mistake: it names a departure from figure 2 that did no harm here."] if lines else []


def _quoted(program: Program, error: str) -> list[str]:
    number = int(found[1]) if (found := re.match(r"Line (\d+): ", error)) else 0
    return [f"{number} | {line.strip():.200}" for line in program.lines[number - 1 : number]]


def _tell(program: Program, run: Run) -> Verdict:
    story = Story(program, run.stage, run.size)
    violation = finding.violation if (finding := play(story, run.steps)) else None
    end = conclusion(violation) if violation else "These steps break nothing now. Check again to try all the others."
    text = "\n".join([*story.lines(violation), *_quoted(program, end), end])
    saved = json.dumps({"format": _FORMAT, **run._asdict()}) if run.steps else None
    return Verdict(not violation, text, saved, recording(story, violation))


def parse_story(text: str) -> Run:
    """Raises ValueError."""
    match json.loads(text):
        case {"format": number, "stage": int(stage), "size": int(size), "steps": list(steps)}:
            if number == _FORMAT and stage in STAGES and size in SIZES:
                return Run(stage, size, [_parse_step(step, range(1, size + 1)) for step in steps])
    raise ValueError("not a story")


def _parse_step(fields: object, ids: range) -> Step:
    match fields:
        case [str(kind), int(node), int(peer), int(age), int() | None as limit] if min(age, limit or 0) >= 0:
            has_node = node == 0 if kind == "heal" else node in ids
            if has_node and (peer in ids if kind in MESSAGES else kind in EVENTS and not peer):
                return Step(kind, node, peer, age, limit)
    raise ValueError("not a step")
