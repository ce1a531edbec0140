"""Copies of the project, like a fresh clone."""

import shutil
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]

_NOT_IN_A_CLONE: Final = (
    ".git",
    ".venv*",
    "data",
    "build",
    "dist",
    "*.egg-info",
    ".*_cache",
    ".coverage*",
)


def copy_project(destination: Path, compiled: bool = False) -> Path:
    """Copy the files that a fresh clone would have: no environment, data or caches. `compiled`: also Python's compiled
    files, since each of several processes that start at once would compile the package."""
    left_out = [*_NOT_IN_A_CLONE, ".hypothesis", *(() if compiled else ["__pycache__"])]
    shutil.copytree(ROOT, destination, symlinks=True, ignore=shutil.ignore_patterns(*left_out))
    return destination
