"""The command `raftkv lab`. Exit status 1 is for a mistake in the solution, so a problem with a file gives 2."""

from __future__ import annotations

import argparse
import os
import re
import shlex
from collections.abc import Sequence
from importlib import resources
from pathlib import Path
from typing import Final

from raftkv.cli.arguments import Parser, WrongUsage, path, program_name, whole_number
from raftkv.cli.program import exit_status, print_result
from raftkv.lab.cluster import READS, STAGES
from raftkv.lab.judge import Run
from raftkv.lab.verdict import check, parse_story
from raftkv.protocol.text_file import NotText, has_foreign_bytes, read_lines
from raftkv.view.document import document

_TITLE: Final = "raftkv lab"
_STORY_START: Final = re.compile(r'{"format": \d+, "stage": ')


def main(argv: Sequence[str]) -> int:
    """Returns the exit status."""
    program = f"{program_name()} lab"

    def run() -> int:
        options = _parse_arguments(program, argv)
        return _new(program, options.file) if options.action == "new" else _check(options)

    return exit_status(program, run)


def _parse_arguments(program: str, argv: Sequence[str]) -> argparse.Namespace:
    parser = Parser(
        prog=program,
        description="Write a Raft node, and get each mistake as a short story. `check` runs FILE with your rights.",
        epilog="Exit status: 0 if no mistake is found, 1 if one is found, 2 for wrong usage.",
    )
    stages = ", ".join(f"{number} {name}" for number, name in STAGES.items())
    parser.add_argument("action", choices=("new", "check"), help="write the skeleton, or judge your node")
    parser.add_argument("file", type=path, metavar="FILE")
    steps = parser.add_mutually_exclusive_group()
    steps.add_argument("--stage", type=whole_number(1, READS), metavar="N", help=f"stop after stage N: {stages}")
    steps.add_argument("--replay", type=path, metavar="STORY", help="play only these saved steps, also on changed code")
    parser.add_argument("--save", type=path, metavar="STORY", help="write the story's steps to this file")
    parser.add_argument("--page", type=path, metavar="HTML", help="write the story as a web page")
    options = parser.parse_args(argv)
    if options.action == "new" and (options.stage or options.replay or options.save or options.page):
        parser.error("`new` takes no options")
    return options


def _new(program: str, file: Path) -> int:
    _write(file, (resources.files("raftkv.lab") / "skeleton.txt").read_text("utf-8"), "x")
    command = f"{'python ' * ('.py ' in program)}{program} check {shlex.quote(str(file))} --stage 1"
    interface = Path(__file__).with_name("interface.py")
    return print_result(f"Wrote {file}. Read {interface}, fill in the handlers, and run:\n  {command}", program)


def _check(options: argparse.Namespace) -> int:
    source = _read(options.file)
    if _STORY_START.match(source):
        raise WrongUsage(f"{options.file} is a story; name your solution, and the story after --replay")
    if options.save and options.page and os.path.realpath(options.save) == os.path.realpath(options.page):
        raise WrongUsage("--save and --page need two different files")
    for output in (options.save, options.page):
        if output and os.path.isfile(output):
            if output.samefile(options.file):
                raise WrongUsage(f"the story would overwrite your solution {output}; choose another name")
            if (old := _read(output)) and not _STORY_START.match(old) and f"<title>{_TITLE}</title>" not in old:
                raise WrongUsage(f"{output} exists, and is no story of the lab; choose another name")
    verdict = check(source, options.stage or READS, options.replay and _read_story(options.replay))
    status = print_result(verdict.text, "the verdict could not be printed")
    if options.save and verdict.story:
        _write(options.save, verdict.story + "\n", "w")
    if options.page and verdict.recording:
        _write(options.page, document("recording", verdict.recording, title=_TITLE), "w")
    if (options.save or options.page) and not verdict.story:
        print_result("There is no story, so no file was written.", "the verdict could not be printed")
    return status or int(not verdict.has_passed)


def _read(file: Path) -> str:
    try:
        with file.open("rb") as stream:
            text = "\n".join(read_lines(stream))
    except OSError as error:
        raise WrongUsage(f"can't read {file}: {error.strerror}") from None
    except NotText as error:
        raise WrongUsage(f"{file} {error}") from None
    # Which legacy encoding a comment or a string has does not change the verdict.
    return text.encode(errors="surrogateescape").decode("latin-1") if has_foreign_bytes(text) else text


def _read_story(file: Path) -> Run:
    text = _read(file)
    try:
        return parse_story(text)
    except (ValueError, RecursionError):
        raise WrongUsage(f"{file} is not a story that this version can read; write one with --save") from None


def _write(file: Path, text: str, mode: str) -> None:
    try:
        with file.open(mode, encoding="utf-8") as stream:
            stream.write(text)
    except FileExistsError:
        raise WrongUsage(f"{file} exists already; choose another name") from None
    except OSError as error:
        raise WrongUsage(f"can't write {file}: {error.strerror}") from None
