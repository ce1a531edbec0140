"""The program `raftkv` (`client.py` in a clone): runs commands for the cluster, from a prompt or from a script.

It reads commands from a terminal, a pipe, `-c` or the command line itself. shell/ parses and runs them, and
responses.py writes the responses.
"""

from __future__ import annotations

import argparse
import logging
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from subprocess import DEVNULL
from typing import Final, TextIO

from raftkv.cli import words
from raftkv.cli.arguments import (
    LIKE_AN_ADDRESS,
    Parser,
    WrongUsage,
    access_in,
    add_access,
    program_name,
    seconds,
    version,
)
from raftkv.cli.commands.options import is_option, split_program
from raftkv.cli.commands.programs import Terminated, disable_fork_handlers
from raftkv.cli.commands.users import ask_password
from raftkv.cli.shell.command_table import advice, can_begin, find, help_by_task, help_on, is_command, pasted, unknown
from raftkv.cli.shell.runner import Shell
from raftkv.cli.startup import INTERRUPTED, give_up_output, leave_ctrl_c
from raftkv.client import arguments as client_arguments
from raftkv.client.client import Client, Error, NodeStatus
from raftkv.client.url import is_url
from raftkv.protocol.text_file import NotText, has_foreign_bytes, read_lines
from raftkv.version import __version__

_HELP: Final = ["--help"], ["-h"]
_OPTIONS_WITH_VALUES: Final = (
    "--timeout",
    "--profile",
    "--cacert",
    "--cert",
    "--key",
    "--user",
    "--password",
    "--password-file",
)
_START: Final = """\
start a server:
  serve                 one node on this machine, at {address}; --nodes 3: a cluster of three
  playground            a cluster, and a web page in which you can break it
  setup                 write the files of a secured cluster, for systemd, Compose or Kubernetes
  init                  found the cluster that setup has described, once its nodes run
  app add               give an application its user, quotas and profile in such a cluster
  restore               make a member of a new cluster out of a backup, or a snapshot of etcd
  recover               after the loss of a majority: make a new cluster in the directory of a stopped node
  cert                  make certificates for TLS

A first value: run `{program} serve`, and in another terminal `{program} SET colour blue` and `{program} GET colour`.
Without a command, {program} opens a prompt, or reads commands from standard input. `{program} help COMMAND` tells more.
"""


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program. Returns the exit status: 0; 1 if a command failed or DOCTOR has found a problem; 2 for wrong
    usage; 130 after Ctrl-C; or that of a program that a command has run."""
    program = program_name()
    if sys.stdout is None:  # closed by the caller; the commands are run all the same
        sys.stdout = open(os.devnull, "w")  # noqa: SIM115 (open to the end)
    disable_fork_handlers()
    if sys.stderr is None or not sys.stderr.isatty():  # a script may take any output there for a failure
        logging.getLogger("raftkv.client.certificate").addHandler(logging.NullHandler())
    try:
        arguments = _parse_arguments(program, sys.argv[1:] if argv is None else argv)
        access = access_in(arguments, os.environ, _password_of)
        shell = Shell(Client(arguments.addresses or None, arguments.timeout, **access), sys.stdout, arguments.json)
    except (Error, WrongUsage) as error:
        print(f"{program}: {error}", file=sys.stderr)
        return 2
    try:
        leave_ctrl_c()
        with closing(shell):
            if arguments.commands:
                lines = (words.to_text(os.fsencode(command)) for command in arguments.commands)
                _run_lines(shell, lines, arguments.stop_at_error)
                if shell.status and any(map(_lacks_quotes, arguments.commands, arguments.commands[1:])):
                    print(f"{program}: after -c, put each whole command in quotes: -c 'GET key'", file=sys.stderr)
            elif sys.stdin is None:
                pass  # closed by the caller: there are no commands
            elif sys.stdin.isatty() and sys.stdout.isatty():
                _run_prompt(shell, arguments.timeout)
            else:
                _run_lines(shell, _lines_of(sys.stdin, program), arguments.stop_at_error, program_input=DEVNULL)
    except KeyboardInterrupt as interruption:
        return interruption.args[0] if interruption.args else INTERRUPTED
    except NotText as error:
        print(f"{program}: standard input {error}", file=sys.stderr)
        return 1
    except OSError as error:
        give_up_output(f"{program}: cannot write the responses", error)
        return 1
    return shell.status


# ---- the command line ------------------------------------------------------------------------------------------------


def _parse_arguments(program: str, argv: Sequence[str]) -> argparse.Namespace:
    """Raises WrongUsage."""
    parser = Parser(
        prog=program,
        usage="%(prog)s [address ...] [COMMAND | -c COMMAND ...] [--json] [--timeout SECONDS] ...",
        description=_START.format(program=program, address=client_arguments.DEFAULT_ADDRESS) + help_by_task(),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "addresses",
        nargs="*",
        metavar="address",
        help=f"host:port of any member (default: RAFTKV_ADDRESSES, the profile, or {client_arguments.DEFAULT_ADDRESS})",
    )
    parser.add_argument(
        "-c",
        "--command",
        action="extend",
        nargs="+",
        dest="commands",
        metavar="COMMAND",
        help="carry out these commands, in order, and leave; may be given several times",
    )
    parser.add_argument("--stop-at-error", action="store_true", help="run no more commands after one has failed")
    parser.add_argument("--json", action="store_true", help="print one JSON object for each response")
    parser.add_argument(
        "--timeout", type=seconds, default=10.0, metavar="SECONDS", help="for each command (default: 10)"
    )
    parser.add_argument("--version", action="version", version=version())
    add_access(parser)
    options, command = _split_at_command(argv)
    if command[1:] in _HELP and find(command[0]):
        print(help_on(command[0]))
        parser.exit()
    arguments, unexpected = parser.parse_known_args(options)
    if command:
        arguments.commands = [" ".join([command[0], *map(words.quoted, command[1:])])]
    elif not arguments.addresses:
        # argparse takes all words after -c for commands, even addresses at the end. No command looks like an address.
        given: list[str] = arguments.commands or []
        arguments.addresses = [word for word in given[1:] if _is_address(word)]
        arguments.commands = [word for word in given if word not in arguments.addresses]
    non_address = next((word for word in arguments.addresses if ":" not in word), None)
    if non_address is not None and not arguments.commands:
        parser.error(unknown(non_address, may_be_address=non_address == arguments.addresses[0]))
    if unexpected:
        known = find(command[0]) if command else None
        if command and not known:
            parser.error(unknown(command[0]))
        hint = advice(known, [*command, *unexpected]) if known else ""
        parser.error(f"unrecognized arguments: {' '.join(unexpected)}{hint}")
    return arguments


def _is_address(word: str) -> bool:
    return is_url(word) or LIKE_AN_ADDRESS.fullmatch(word) is not None


def _lacks_quotes(line: str, after: str) -> bool:
    """Whether the line is only the name of a command that needs more words, and `after` is no command."""
    command = find(line)
    return command is not None and command.words[0] > 0 and not can_begin(after)


def _split_at_command(argv: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split the arguments into the client's own options and addresses, and a command, as in `raftkv ADDRESS GET k`.

    All words after a command's name belong to the command, with two exceptions:

    * the client's own options, such as --timeout. They must come after all words that the command requires, and before
      any `--`. The words after them are the client's too, up to the next option of the command;
    * addresses, if the command takes no words.
    """
    start = next((i for i, word in enumerate(argv) if _begins_command(word, argv[i - 1] if i else "")), len(argv))
    if start == len(argv) or argv[start].startswith("-"):
        return [*argv], []
    if [*argv[start + 1 :]] in _HELP:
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
    options, words = [*argv[:start]], [*argv[start:needed]]
    takes_words = command is None or command.words[1] > 0
    place = words
    for word in argv[needed:]:
        if word.startswith("--"):
            place = words if command and is_option(word, command.options) else options
        elif not takes_words and _is_address(word):  # as in `raftkv doctor ADDRESS`
            options.append(word)
            continue
        place.append(word)
    return options, [*words, "--", *program] if program else [*words, *rest]


def _begins_command(word: str, before: str) -> bool:
    """Whether a command begins with this word, or with the next one (-c)."""
    if word.startswith("--"):
        return "--command".startswith(word.partition("=")[0])
    return word.startswith("-c") or (is_command(word) and before not in _OPTIONS_WITH_VALUES)


def _password_of(user: str) -> str:
    password = ask_password(f"password of {user}: ")
    if not password:
        raise WrongUsage(f"no password is given for user {user}: use --password-file, or set RAFTKV_PASSWORD")
    return password


# ---- commands from a script ------------------------------------------------------------------------------------------


def _run_lines(shell: Shell, lines: Iterable[str], stops_at_error: bool, program_input: int | None = None) -> None:
    for line in lines:
        request = shell.run(line, program_input=program_input)
        if (request is not None and request.command.name == "EXIT") or (stops_at_error and shell.status):
            return


def _lines_of(source: TextIO, program: str) -> Iterator[str]:
    """Yield the lines of standard input. Warns once if a line is not UTF-8: a value may have any bytes, but a legacy
    encoding is probably a mistake."""
    has_warned = False
    for number, line in enumerate(read_lines(source.buffer, can_begin), 1):
        if not has_warned and has_foreign_bytes(line):
            has_warned = True
            warning = (
                f"line {number} is not in UTF-8, its bytes are sent as they are; if it is text, save the file in UTF-8"
            )
            print(f"{program}: {warning}", file=sys.stderr)
        yield line


# ---- commands from a person ------------------------------------------------------------------------------------------


def _run_prompt(shell: Shell, timeout: float) -> None:
    from raftkv.cli.shell.prompt import CompletionWords, make_prompt

    rows = shell.call(Client.status)
    print(_greeting(rows, timeout), flush=True)
    known = CompletionWords()
    known.remember_members(rows)
    prompt = make_prompt(known)
    while True:
        try:
            text = prompt.prompt("raftkv> ")
        except KeyboardInterrupt:
            continue  # Ctrl-C has cleared the line
        except EOFError:
            return
        for line in pasted(text):
            try:
                request = shell.run(line, known.learn, confirm=_confirm)
            except Terminated:
                raise
            except KeyboardInterrupt:
                break
            if request is not None and request.command.name == "EXIT":
                return


def _confirm(effect: str) -> bool:
    try:
        print(f"{effect}. Go on? [y/N] ", end="", flush=True)
        return sys.stdin.buffer.readline().strip().lower() in (b"y", b"yes")
    except KeyboardInterrupt:
        print()
        return False


def _greeting(rows: list[NodeStatus], timeout: float) -> str:
    responding = [row for row in rows if row.role != "unreachable"]
    leaders = [row for row in responding if row.role == "leader"]
    if not responding:
        asked = ", ".join(f"{row.address} ({row.error})" for row in rows)
        return f"raftkv {__version__}: no member responds at {asked}; each command will go on trying for {timeout:g} s."
    newest = max(leaders or [row for row in rows if row.seen_by], key=lambda row: row.term, default=None)
    leader = f"member {newest.id} ({newest.address}) leads" if newest else "none leads yet"
    return f"raftkv {__version__}: {len(responding)} of {len(rows)} members respond, {leader}. HELP lists the commands."
