"""Parses paths that a user has written on a command line, in a file or in the environment."""

import os
from pathlib import Path

from raftkv.common.system.shell import path_problem


def parse_path(text: str) -> Path:
    """Parse a path, and expand `~`, because the shell does not expand it in `--data-dir=~/raft`.

    If a file with the unexpanded name exists, that file is used: release 1323f259ac87 did not expand `~`, and may
    have created it. Raises ValueError with a text for the user.
    """
    if not text:  # probably an unset shell variable; Path would use the current directory
        raise ValueError("the name is empty")
    expanded = text if os.path.lexists(text) else os.path.expanduser(text)
    if expanded == text and text[0] in "~$" and not os.path.lexists(text):
        raise ValueError(
            f"{text!r} has not been expanded: write the full path, or ./{text} if the name really begins with {text[0]}"
        )
    if problem := path_problem(text):
        raise ValueError(problem)
    return Path(expanded)
