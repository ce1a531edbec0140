"""Finds the command among the arguments of `raftkv`, and tells its words from the client's options and addresses.

A key or value may look like an option, as in `SET flags --json`. So `split_literally` has priority, and `split_freely`
applies only to a command line that would otherwise be refused.
"""

import re
from collections.abc import Collection, Sequence
from itertools import islice
from typing import Final

from raftkv.client.url import is_url
from raftkv.tools.console.arguments import LIKE_AN_ADDRESS
from raftkv.tools.console.words import UsageError
from raftkv.tools.shell.command_table import Command, find, is_command
from raftkv.tools.shell.commands.options import is_option, split_program
from raftkv.tools.subcommands import TOOLS

HELP: Final = ["--help"], ["-h"]
_SWITCHES: Final = ("--json", "--keep-going", "--stop-at-error", "--ssh", "--help", "--version")
_OPTIONS_WITH_VALUES: Final = (
    "--timeout",
    "--log-level",
    "--profile",
    "--cacert",
    "--cert",
    "--key",
    "--user",
    "--password",
    "--password-file",
    "--ssh-user",
)
_TOOLS_OPTIONS_WITH_LISTS: Final = ("--join", "--move")


def is_address(word: str) -> bool:
    return is_url(word) or LIKE_AN_ADDRESS.fullmatch(word) is not None


def may_be_address(word: str) -> bool:
    """True for all valid addresses and URLs, and for most misspelled ones, but not for a prefix such as `user:`."""
    return re.search(":[0-9{/]", word) is not None


def with_tool_first(argv: Sequence[str]) -> list[str]:
    """If the command is a tool, move its name before the options that precede it."""
    start = _start_of_command(argv)
    if start is None or (name := argv[start].lower()) not in TOOLS or "--version" in argv[:start]:
        return [*argv]
    option = ""
    for i, word in enumerate(argv[:start]):
        is_value = option in _TOOLS_OPTIONS_WITH_LISTS or (i > 0 and _takes_value(argv[i - 1], name))
        if word.startswith("-"):
            option = word
        elif not is_value and not (name == "init" and is_address(word)):
            return [*argv]
    return [name, *argv[:start], *argv[start + 1 :]]


def split_literally(argv: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split the arguments into the client's own options and addresses, and a command, as in `raftkv ADDRESS GET k`.

    All words after a command's name belong to the command, with two exceptions:

    * the client's own options, such as --timeout. They must come after all words that the command requires, and before
      any `--`. The words after them are the client's too, up to the next option of the command;
    * addresses, if the command takes no words.
    """
    start = next((i for i, word in enumerate(argv) if _begins_command(word, argv[i - 1] if i else "")), len(argv))
    if start == len(argv) or argv[start].startswith("-"):
        return [*argv], []
    if [*argv[start + 1 :]] in HELP:
        return [*argv[:start]], [*argv[start:]]
    command = find(argv[start])
    needed = start + 1 + (command.words[0] if command else 0)
    program: Sequence[str] = ()
    if command and command.runs_program:
        own, program = split_program(argv[start + 1 :], command.options, command.words[1])
        argv = [*argv[: start + 1], *own]
    rest: Sequence[str] = ()
    if command and command.options and "--" in argv[start + 1 :]:
        end = argv.index("--", start + 1)
        argv, rest = argv[:end], argv[end:]
    options = [*argv[:start]]
    words = [*argv[start:needed]]
    takes_words = command is None or command.words[1] > 0
    place = words
    for word in argv[needed:]:
        if word.startswith("--"):
            place = words if command and is_option(word, command.options) else options
        elif not takes_words and is_address(word):  # as in `raftkv doctor ADDRESS`
            options.append(word)
            continue
        place.append(word)
    return options, [*words, "--", *program] if program else [*words, *rest]


def _begins_command(word: str, before: str) -> bool:
    """Whether a command begins with this word, or with the next one (-c)."""
    if word.startswith("--"):
        return "--command".startswith(word.partition("=")[0])
    is_value = _abbreviates(before, _OPTIONS_WITH_VALUES) and not _abbreviates(before, _SWITCHES)
    return word.startswith("-c") or (is_command(word) and not is_value)


def split_freely(argv: Sequence[str]) -> tuple[list[str], list[str]]:
    """Like `split_literally`, but the command's options may also precede its name, and the client's options may also
    precede the command's words. Finds no command if an option would become one of its words. Raises UsageError."""
    start = _start_of_command(argv)
    if start is None or (command := find(argv[start])) is None:
        return [*argv], []
    options = list[str]()
    words = list[str]()
    before, after = iter(argv[:start]), iter(argv[start + 1 :])
    for word in before:
        is_own = word.startswith("--") and not _is_clients(word) and is_option(word, command.options)
        (words if is_own else options).extend([word, *islice(before, _takes_value(word, command.name))])
    moved = len(words)
    follows_option = False
    for word in after:
        action = command.actions.get(words[0].upper(), command) if words else command
        is_value = command.last_is_raw and len(words) == 1
        has_required_words = len(words) - moved - (action is not command) >= action.words[0]
        if word.startswith("--") and not (is_value or _belongs_to(command, word)):
            if not _is_clients(word):
                return [*argv], []
            options += [word, *islice(after, _takes_value(word, command.name))]
            follows_option = True
        elif not action.words[1] and is_address(word):
            options.append(word)
        elif follows_option and has_required_words and is_address(word):
            # `split_literally` takes this word for an address. Taking it for a key would send the command to the
            # default cluster.
            raise UsageError("put the address and the client's options before the command")
        else:
            words.append(word)
            follows_option = False
            if word == "--" or (command.runs_program and split_program(words, command.options, command.words[1])[1]):
                break
    words += after
    if command.options and len(words) <= command.words[0] and any(word.startswith("--") for word in words):
        # There are so few words that `parse` would take an option for one of the command's required arguments.
        # So return as if the line had no command.
        return [*argv], []
    return options, [argv[start], *words]


def _belongs_to(command: Command, option: str) -> bool:
    return bool(command.options or command.runs_program) if option == "--" else is_option(option, command.options)


def _start_of_command(argv: Sequence[str]) -> int | None:
    """The index of the first name of a command that is not an option's value; None if -c comes first."""
    for i, word in enumerate(argv):
        if word.startswith("-") and _begins_command(word, ""):
            break
        is_value = (i > 0 and _takes_value(argv[i - 1], word)) or (i > 1 and argv[i - 2] == "--move")
        if is_command(word) and not is_value:
            return i
    return None


def _takes_value(word: str, name: str) -> bool:
    """Whether the word is an option whose value is the next word, if the command has this name."""
    if not word.startswith("--") or "=" in word:
        return False
    if _is_clients(word):
        return not _abbreviates(word, _SWITCHES)
    if command := find(name):
        return not _abbreviates(word, [f"--{option}" for option, read in command.options.items() if read is None])
    return name.lower() not in TOOLS or word not in TOOLS[name.lower()].switches


def _is_clients(word: str) -> bool:
    return _abbreviates(word.partition("=")[0], (*_SWITCHES, *_OPTIONS_WITH_VALUES))


def _abbreviates(word: str, options: Collection[str]) -> bool:
    if not word.startswith("--keep-"):  # a shorter word may mean BACKUP's --keep
        options = [option for option in options if option != "--keep-going"]
    return len(word) > len("--") and any(option.startswith(word) for option in options)
