"""The command `raftkv lab`. Exit status 1 means a mistake in the solution, so a problem with a file gives 2."""

import argparse
import json
import os
import re
import sys
from collections.abc import Sequence
from contextlib import redirect_stdout
from importlib import resources
from pathlib import Path
from typing import Final

from raftkv.common.system import shell
from raftkv.common.system.text_file import MAX_FILE_BYTES
from raftkv.lab.cluster import READS, STAGES
from raftkv.lab.files import read_text, write_text
from raftkv.lab.judge import Run
from raftkv.lab.part2.skeleton import extended, is_part2
from raftkv.lab.parts import FIRST, SECOND, Part
from raftkv.lab.verdict import Verdict, check, needs_part2, parse_story
from raftkv.server.web.document import document
from raftkv.tools.console.arguments import Parser, WrongUsage, path, program_name, whole_number
from raftkv.tools.console.program import exit_status, print_result

_TITLE: Final = "raftkv lab"
_STORY_START: Final = re.compile(r'{"format": \d+, "stage": ')


def main(argv: Sequence[str]) -> int:
    """Run `raftkv lab`, and return its exit status."""
    program = f"{program_name()} lab"

    def run() -> int:
        if argv and argv[0] == "run":
            from raftkv.lab.runner.main import run as run_node  # imported here, since the judge needs no gRPC

            run_node(f"{program} run", argv[1:])
        options = _parse_arguments(program, argv)
        if options.action == "check":
            return _check(program, options)
        return _extend(program, options.file, options.solution) if options.solution else _new(program, options.file)

    return exit_status(program, run)


def _parse_arguments(program: str, argv: Sequence[str]) -> argparse.Namespace:
    parser = Parser(
        prog=program,
        description="Write a Raft node, and see each mistake as a story: the short sequence of events that exposes "
        f"it. `check` runs FILE with your permissions. `{program} run FILE ID ADDRESS...` runs it as a "
        "node of a real cluster; `run --help` shows the details.",
        epilog="Exit status: 0 if no mistake is found, 1 if one is found, 2 for wrong usage.",
    )
    stages = ", ".join(f"{number} {name}" for number, name in STAGES.items())
    later_stages = ", ".join(f"{number} {name}" for number, name in SECOND.stages.items() if number > READS)
    parser.add_argument(
        "action", choices=("new", "check", "run"), help="create the skeleton, check your solution, or run it"
    )
    parser.add_argument("file", type=path, metavar="FILE")
    parser.add_argument(
        "--from",
        dest="solution",
        type=path,
        metavar="SOLUTION",
        help="with `new`: begin the second part. FILE gets a copy of your SOLUTION, and the new empty handlers",
    )
    steps = parser.add_mutually_exclusive_group()
    steps.add_argument(
        "--stage",
        type=whole_number(1, len(SECOND.stages)),
        metavar="N",
        help=f"stop after stage N: {stages}. In the second part, judge these four and stage N: {later_stages}",
    )
    steps.add_argument(
        "--replay",
        type=path,
        metavar="STORY",
        help="replay only the steps saved in this file, even if the code has changed",
    )
    parser.add_argument("--save", type=path, metavar="STORY", help="write the story's steps to this file")
    parser.add_argument("--page", type=path, metavar="HTML", help="write the story as a web page")
    parser.add_argument(
        "--seed",
        type=whole_number(0, 2**63),
        metavar="N",
        help="random seed; another seed tests other runs (default: 0)",
    )
    parser.add_argument(
        "--json",
        action="store_true",
        help="print one JSON object. It has `passed`; the `seed`; the `mistake` and the `rule` that it breaks (null if "
        "the solution passed); a list of `hints`; the whole verdict with its story as `text`; and four `stages` such "
        'as {"stage": 1, "name": "elections", "result": "passed"}. The other results are failed and not_run: the '
        "judge stops at the first stage that fails. The second part has seven stages",
    )
    options = parser.parse_args(argv)
    has_seed = options.seed is not None
    if options.action == "run":
        parser.error("put `run` before its options")
    if options.action == "new" and any(
        (options.stage, options.replay, options.save, options.page, options.json, has_seed)
    ):
        parser.error("`new` takes no options except --from")
    if options.action == "check" and options.solution:
        parser.error("--from belongs to `new`")
    if options.replay and has_seed:
        parser.error("--replay plays fixed steps, so it takes no --seed")
    return options


def _command(program: str, action: str, file: Path) -> str:
    return f"{'python ' * ('.py ' in program)}{program} {action} {shell.quote(str(file))}"


def _new(program: str, file: Path) -> int:
    write_text(file, (resources.files("raftkv.lab") / "skeleton.txt").read_text("utf-8"), "x")
    command = f"{_command(program, 'check', file)} --stage 1"
    interface = Path(__file__).with_name("interface.py")
    return print_result(f"Wrote {file}. Read {interface}, fill in the handlers, and run:\n  {command}", program)


def _extend(program: str, file: Path, solution: Path) -> int:
    source = read_text(solution)
    try:
        text = extended(source)
    except ValueError as error:
        raise WrongUsage(f"{solution} {error}") from None
    write_text(file, text, "x")
    command = f"{_command(program, 'check', file)} --stage 5"
    interface = Path(__file__).with_name("part2") / "interface.py"
    return print_result(
        f"Wrote {file}: your code, and the new handlers. Read {interface}, and run:\n  {command}", program
    )


def _check(program: str, options: argparse.Namespace) -> int:
    source = read_text(options.file)
    if _STORY_START.match(source):
        raise WrongUsage(f"{options.file} is a story; name your solution, and the story after --replay")
    if options.save and options.page and os.path.realpath(options.save) == os.path.realpath(options.page):
        raise WrongUsage("--save and --page need two different files")
    for output in (options.save, options.page):
        if output and os.path.isfile(output):
            if output.samefile(options.file):
                raise WrongUsage(f"the story would overwrite your solution {output}; choose another name")
            old = read_text(output, MAX_FILE_BYTES)
            if old and not _STORY_START.match(old) and f"<title>{_TITLE}</title>" not in old:
                raise WrongUsage(f"{output} exists, and is no story of the lab; choose another name")
    replay = options.replay and _read_story(options.replay)
    part = SECOND if is_part2(source) else FIRST
    if part is FIRST and needs_part2(options.stage, replay):
        command = f"{_command(program, 'new', Path('more.py'))} --from {shell.quote(str(options.file))}"
        raise WrongUsage(f"{options.file} has only the stages from 1 to 4; to begin the second part, run: {command}")
    seed = options.seed or 0
    # Keep the solution's output, such as that of pprint, out of the JSON.
    with redirect_stdout(sys.stderr if options.json else sys.stdout):
        verdict = check(source, options.stage, replay, seed=seed)
    text = _as_json(verdict, part, options.stage, seed) if options.json else verdict.text
    if not options.json and verdict.has_passed and verdict.passed_stages >= READS:
        text += f"\nTo run it as a real cluster: {_command(program, 'run', options.file)} ID ADDRESS..."
    status = print_result(text, "the verdict could not be printed")
    if options.save and verdict.story:
        write_text(options.save, verdict.story + "\n", "w")
    if options.page and verdict.recording:
        write_text(options.page, document("recording", verdict.recording, title=_TITLE), "w")
    if (options.save or options.page) and not (verdict.story or options.json):
        print_result("There is no story, so no file was written.", "the verdict could not be printed")
    return status or int(not verdict.has_passed)


def _as_json(verdict: Verdict, part: Part, stage: int | None, seed: int) -> str:
    results = {each: "passed" for each in part.stages_for(stage) if each <= verdict.passed_stages}
    results[verdict.failed_stage] = "failed"
    if 0 < verdict.passed_stages < READS < verdict.failed_stage:  # a wrong lease, whose story is that of stage 5
        results[verdict.passed_stages + 1] = "failed"
    stages = [
        {"stage": each, "name": name, "result": results.get(each, "not_run")} for each, name in part.stages.items()
    ]
    details = {"mistake": verdict.mistake, "rule": verdict.rule, "hints": verdict.hints, "text": verdict.text}
    return json.dumps({"passed": verdict.has_passed, "seed": seed, "stages": stages, **details})


def _read_story(file: Path) -> Run:
    text = read_text(file, MAX_FILE_BYTES)
    try:
        return parse_story(text)
    except ValueError, RecursionError:
        raise WrongUsage(f"{file} is not a story that this version can read; write one with --save") from None
