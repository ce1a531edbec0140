"""What the commands of the benchmarks share: the option --package, progress on stderr, and one line if they fail."""

import argparse
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from benchmarks import ROOT


def chosen_packages(parser: argparse.ArgumentParser, given: Sequence[Path] | None) -> list[Path]:
    """The directories of a repeated --package, or this checkout."""
    packages = [package.resolve() for package in given or [ROOT]]
    for package in packages:
        if not (package / "raftkv").is_dir():
            parser.error(f"{package} has no raftkv: pip install --no-deps --target {package} .")
    return packages


def run_command(name: str, work: Callable[[], int]) -> int:
    """Return the exit status of `work`, or 1. SIGTERM acts like Ctrl-C, so that the members are stopped too."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        return work()
    except (RuntimeError, OSError) as error:
        say(f"{name}: {error}")
    except KeyboardInterrupt:
        say(f"{name}: interrupted")
    return 1


def say(line: str) -> None:
    print(line, file=sys.stderr, flush=True)
