"""Turns a word of a command into the name of a file."""

import os

from raftkv.common.system.shell import path_problem
from raftkv.tools.console.words import UsageError, printable


def to_file_name(word: bytes) -> str:
    """Return the word as a file name.

    Raises UsageError if the system cannot have that name: on Windows, names are Unicode, and some characters are not
    allowed.
    """
    try:
        name = os.fsdecode(word)
    except UnicodeDecodeError:
        raise UsageError(f"the file name {printable(word)} is not in UTF-8") from None
    if problem := path_problem(name):
        raise UsageError(problem)
    return name
