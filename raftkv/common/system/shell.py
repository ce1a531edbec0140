"""Writes the commands that messages suggest, for the shell of this system, and explains mistakes in its syntax.

A program on Windows cannot tell whether its user has PowerShell or cmd.exe. So a command uses what both understand, and
PowerShell's syntax where there is no common one. Commands for other machines use `shlex`.
"""

__lazy_modules__ = ["shutil"]

import ntpath
import os
import re
import shlex
from collections.abc import Iterable, Sequence
from shutil import which
from typing import Final

from raftkv.common.system.platforms import IS_WINDOWS

HOSTS_FILE: Final = r"C:\Windows\System32\drivers\etc\hosts" if IS_WINDOWS else "/etc/hosts"
_PLAIN: Final = r"-\w*|(?!-[^-])[\w./\\:=+-]+"
"""Matches a word that needs no quotes on Windows. A word such as -a.b needs them, since PowerShell splits it in two."""
_SPECIAL_IN_DOUBLE_QUOTES: Final = r'["\u201c-\u201e$`%!]|\\\Z'
_SINGLE_QUOTE: Final = r"['\u2018-\u201b]"
"""Matches a single quote. PowerShell also accepts typographic ones."""


def quote(word: str) -> str:
    """Quote an argument. Check `can_pass` first if someone other than the user has chosen it."""
    if not IS_WINDOWS:
        return shlex.quote(word)
    if re.fullmatch(_PLAIN, word):
        return word
    if not re.search(_SPECIAL_IN_DOUBLE_QUOTES, word):
        return f'"{word}"'
    return "'" + re.sub(_SINGLE_QUOTE, r"\g<0>\g<0>", word) + "'"


def quote_for_prompt(word: str) -> str:
    """Quote a word for the client's prompt, and if possible in a way that the shell understands too."""
    quoted = quote(word)
    return shlex.quote(word) if quoted.startswith("'") or "\\\\" in word else quoted


def quote_bytes(word: bytes) -> str:
    """Like `quote`, but unprintable characters become escapes, so that a terminal does not obey them."""
    text = word.decode(errors="surrogateescape")
    if text.isprintable() and (IS_WINDOWS or not text.startswith("=")):  # zsh would expand =word
        return quote(text)
    return "$'" + "".join(chr(byte) if bytes([byte]).isalnum() else f"\\{byte:03o}" for byte in word) + "'"


def can_pass(word: bytes) -> bool:
    """Whether each shell of this system passes the quoted word on unchanged."""
    if not IS_WINDOWS:
        return b"\0" not in word
    text = word.decode(errors="surrogateescape")
    # Windows PowerShell drops an empty argument, and cmd.exe would obey an & between single quotes.
    return bool(text) and text.isprintable() and not quote(text).startswith("'")


def join(arguments: Iterable[str]) -> str:
    return " ".join(map(quote, arguments))


def command(program: str, *arguments: str) -> str:
    """Return a whole command line, quoted for this system's shell. PowerShell needs & before a quoted program, and
    cmd.exe refuses the &. So if the program's path would need quotes and the program is on PATH, only its name is
    used."""
    if not IS_WINDOWS or quote(program) == program:
        return join([program, *arguments])
    name = os.path.basename(program)
    is_on_path = os.path.normcase(which(name) or "") == os.path.normcase(program)
    return join([name, *arguments]) if is_on_path else f"& {join([program, *arguments])}"


def syntax_advice(arguments: Sequence[str]) -> str:
    """Return what to add to an error if cmd.exe seems to have passed on a POSIX shell's syntax, or an empty text."""
    if not IS_WINDOWS:
        return ""
    if any(word.startswith("'") and word.count("'") == 1 for word in arguments):
        return "cmd.exe does not understand single quotes, so use double quotes"
    return "in cmd.exe, # does not begin a comment, so leave the comment out" if "#" in arguments else ""


def path_problem(path: str) -> str:
    """Return why no file on this system can have this path, or an empty text. Windows would accept a colon, but write
    to a hidden alternate data stream of another file."""
    if not IS_WINDOWS:
        return ""
    if '"' in path:
        return (
            f'{path}: a path cannot contain a quote; Windows reads \\" as a quote, so leave out a backslash before the '
            "closing quote, and put no quotes in an environment variable"
        )
    found = re.search(r"[:<>|?*]", ntpath.splitdrive(path)[1])
    return f"{path}: on Windows, a file name cannot contain {found[0]!r}; choose another name" if found else ""


def copy_command(directory: str, copy: str) -> str:
    """The command that copies a directory with all its files."""
    return join(["robocopy", directory, copy, "/E"] if IS_WINDOWS else ["cp", "-a", directory, copy])


def python_of(environment: str) -> str:
    """The path of a virtual environment's interpreter."""
    return os.path.join(environment, r"Scripts\python.exe" if IS_WINDOWS else "bin/python")
