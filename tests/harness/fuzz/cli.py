"""Fuzzes raftkv's own parsers with atheris, which mutates inputs and keeps those that reach new code.

Inputs that were kept, and the output of the last run, are in .fuzz/TARGET/, and the next run goes on from them.
Exits with 1 if a target has failed, and prints the command that replays the input.
"""

import argparse
import importlib
import importlib.util
import multiprocessing
import os
import re
from pathlib import Path

from tests.harness.fuzz import TARGETS

_KEPT = Path(__file__).resolve().parents[3] / ".fuzz"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help=f"{', '.join(TARGETS)} (default: all)")
    parser.add_argument("--minutes", type=float, default=1, help="for each target (default: 1)")
    parser.add_argument("--replay", type=Path, metavar="FILE", help="check this input alone; needs no atheris")
    options = parser.parse_args()
    if unknown := set(options.targets) - set(TARGETS):
        parser.error(f"no such target: {', '.join(sorted(unknown))}; there are {', '.join(TARGETS)}")
    if options.replay:
        if len(options.targets) != 1 or not options.replay.is_file():
            parser.error("--replay needs one target and an existing file")
        importlib.import_module(TARGETS[options.targets[0]]).check(options.replay.read_bytes())
        print("the input passes")
        return 0
    if importlib.util.find_spec("atheris") is None:
        parser.exit(2, "fuzz.py: needs atheris, on Python 3.14: see Fuzzing in docs/maintaining/testing.md\n")
    try:
        passed = [_run(name, max(1, round(60 * options.minutes))) for name in options.targets or TARGETS]
    except KeyboardInterrupt:
        return 130
    return 0 if all(passed) else 1


def _run(name: str, seconds: int) -> bool:
    """Fuzz a target in a process of its own, since libFuzzer ends the process."""
    directory = _KEPT / name
    (directory / "corpus").mkdir(parents=True, exist_ok=True)
    print(f"{name}: fuzzing for {seconds} s", flush=True)
    process = multiprocessing.get_context("spawn").Process(target=_fuzz, args=(name, seconds, directory), daemon=True)
    process.start()
    process.join()
    output = (directory / "output").read_text(errors="replace")
    if process.exitcode == 0:
        runs, edges = re.findall(r"#(\d+)\s+DONE\s+cov: (\d+)", output)[-1]
        print(f"{name}: {int(runs):,} executions, {edges} edges covered, no finding", flush=True)
        return True
    print(output[max(output.find("=== Uncaught"), len(output) - 4000, 0) :].rstrip())
    saved = re.search(r"Test unit written to (.+)", output)
    print(f"{name}: FAILED" + (f"; replay: scripts/fuzz.py {name} --replay {saved[1]}" if saved else ""), flush=True)
    return False


def _fuzz(name: str, seconds: int, directory: Path) -> None:
    output = os.open(directory / "output", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)
    os.dup2(output, 1)
    os.dup2(output, 2)
    import atheris

    with atheris.instrument_imports(include=["raftkv"], exclude=["raftkv.wire"]):
        target = importlib.import_module(TARGETS[name])
    for number, example in enumerate(target.examples()):
        (directory / "corpus" / f"example-{number}").write_bytes(example)
    flags = [f"-max_total_time={seconds}", "-timeout=60", "-max_len=4096", f"-artifact_prefix={directory}/"]
    atheris.Setup([name, *flags, str(directory / "corpus")], target.check)
    atheris.Fuzz()
