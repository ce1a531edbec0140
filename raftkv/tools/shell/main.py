"""The program `raftkv` (`client.py` in a clone): runs commands for the cluster, from a prompt or from a script.

It reads commands from a terminal, a pipe, `-c` or the command line itself. shell/ parses and runs them, and
responses.py writes the responses.
"""

__lazy_modules__ = ["raftkv.tools.deploy.ssh.tunnels", "raftkv.tools.shell.prompt", "subprocess"]

import argparse
import logging
import os
import signal
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from functools import partial
from itertools import pairwise
from subprocess import DEVNULL
from typing import Final, TextIO

from raftkv.client import arguments as client_arguments
from raftkv.client.access.profile import choose_target
from raftkv.client.client import Client, Error, NodeStatus
from raftkv.common.protocol.lab import LAB_VERSION
from raftkv.common.system.packages import describe_fallbacks, falls_back
from raftkv.common.system.shell import quote, syntax_advice
from raftkv.common.system.text_file import NotText, has_foreign_bytes, read_lines
from raftkv.tools.console import words
from raftkv.tools.console.arguments import (
    Parser,
    WrongUsage,
    access_in,
    add_access,
    add_ssh,
    program_name,
    seconds,
    version,
)
from raftkv.tools.console.program import Failed
from raftkv.tools.console.startup import INTERRUPTED, give_up_output, leave_ctrl_c
from raftkv.tools.console.streams import has_all_arrived, is_terminal, read_typed_line
from raftkv.tools.deploy.ssh.tunnels import through_ssh
from raftkv.tools.shell.command_line import HELP, is_address, may_be_address, split_freely, split_literally
from raftkv.tools.shell.command_table import (
    ParsedCommand,
    advice,
    can_begin,
    find,
    help_by_task,
    help_on,
    parse,
    pasted,
    unknown,
)
from raftkv.tools.shell.commands.options import is_option
from raftkv.tools.shell.commands.programs import Terminated, caught, disable_fork_handlers, interruptible
from raftkv.tools.shell.commands.users import ask_password
from raftkv.tools.shell.prompt import CompletionWords, make_prompt
from raftkv.tools.shell.responses import Value, notify
from raftkv.tools.shell.runner import Shell
from raftkv.version import __version__

_START: Final = """\
To begin, run `{program} serve`, then in another terminal `{program} SET colour blue` and `{program} GET colour`.
Without a command, {program} opens a prompt, or reads commands from standard input.
`{program} help COMMAND` describes a command. Options may come before or after the command.
"""


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program. Returns the exit status: 0; 1 if a command failed or DOCTOR has found a problem; 2 for wrong
    usage; 130 after Ctrl-C; or that of a program that a command has run."""
    program = program_name()
    if sys.stdout is None:  # closed by the caller; the commands are run all the same
        sys.stdout = open(os.devnull, "w")  # noqa: SIM115 (open to the end)
    disable_fork_handlers()
    if sys.stderr is None or not sys.stderr.isatty():  # a script may take any output on stderr for a failure
        logging.getLogger("raftkv.client.certificate").addHandler(logging.NullHandler())
    argv = sys.argv[1:] if argv is None else argv
    try:
        arguments = _parse_arguments(program, argv)
        if arguments.log_level:
            _log_to_stderr(arguments.log_level)
        access = access_in(arguments, os.environ, _password_of)
        shell = Shell(Client(arguments.addresses or None, arguments.timeout, **access), sys.stdout, arguments.json)
    except (Error, WrongUsage) as error:
        print(f"{program}: {error}", file=sys.stderr)
        return 2
    try:
        leave_ctrl_c()
        with _route(program, arguments), closing(shell):
            if arguments.commands:
                lines = (words.to_text(os.fsencode(command)) for command in arguments.commands)
                if _run_lines(shell, lines, arguments.keep_going):
                    _report_stop(program, _count_commands(lines))
                if shell.status and (hint := syntax_advice(argv)):
                    print(f"{program}: {hint}", file=sys.stderr)
                elif shell.status and any(_lacks_quotes(*pair) for pair in pairwise(arguments.commands)):
                    print(
                        f"{program}: after -c, put each whole command in quotes: -c {quote('GET key')}", file=sys.stderr
                    )
            elif sys.stdin is None:
                pass  # closed by the caller: there are no commands
            elif is_terminal(sys.stdin) and is_terminal(sys.stdout):
                _run_prompt(shell, arguments.timeout)
            else:
                _run_input(shell, program, arguments)
    except KeyboardInterrupt as interruption:
        return interruption.args[0] if interruption.args else INTERRUPTED
    except (Failed, WrongUsage) as error:
        print(f"{program}: {error}", file=sys.stderr)
        return 1 if isinstance(error, Failed) else 2
    except NotText as error:
        print(f"{program}: standard input {error}", file=sys.stderr)
        return 1
    except OSError as error:
        give_up_output(f"{program}: cannot write the responses", error)
        return 1
    return shell.status


def _route(program: str, arguments: argparse.Namespace) -> AbstractContextManager[None]:
    """Return a context in which the client connects through ssh, if the arguments ask for that."""
    if not (arguments.ssh or arguments.ssh_user):
        return nullcontext()
    options = {"profile": arguments.profile, "ca": None, "cert": None, "key": None}
    return through_ssh(program, arguments, choose_target(arguments.addresses or None, options).addresses)


def _log_to_stderr(level: str) -> None:
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    logging.getLogger("raftkv").setLevel(level.upper())


# ---- the command line ------------------------------------------------------------------------------------------------


def _parse_arguments(program: str, argv: Sequence[str]) -> argparse.Namespace:
    """Parse the command line into options, addresses and commands. Raises WrongUsage or UsageError."""
    parser = Parser(
        prog=program,
        usage="%(prog)s [address ...] [COMMAND | -c COMMAND ...] [--json] [--timeout SECONDS] ...",
        description=_START.format(program=program) + help_by_task(),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument_group("where the cluster is").add_argument(
        "addresses",
        nargs="*",
        metavar="address",
        help="host:port of any member (default: RAFTKV_ADDRESSES, the profile, RAFTKV_URL, or "
        f"{client_arguments.DEFAULT_ADDRESS})",
    )
    parser.add_argument(
        "-c",
        "--command",
        action="extend",
        nargs="+",
        dest="commands",
        metavar="COMMAND",
        help="run these commands in order, then exit; may be given several times",
    )
    after_error = parser.add_mutually_exclusive_group()
    after_error.add_argument(
        "--keep-going", action="store_true", help="run the remaining commands of a script after one has failed"
    )
    after_error.add_argument("--stop-at-error", action="store_true", help="end a script at its first failure (default)")
    parser.add_argument("--json", action="store_true", help="print one JSON object for each response")
    parser.add_argument(
        "--timeout", type=seconds, default=10.0, metavar="SECONDS", help="timeout for each command (default: 10)"
    )
    parser.add_argument(
        "--log-level",
        type=str.lower,
        choices=("debug", "info", "warning", "error"),
        metavar="LEVEL",
        help="the level debug logs leader discovery, retries and reconnections to stderr (default: warning)",
    )
    parser.add_argument("--version", action="version", version=version())
    add_access(parser)
    add_ssh(parser)
    options, command = _split(parser, argv)
    arguments, unexpected = parser.parse_known_args(options)
    if command:
        arguments.commands = [_line(command)]
    elif not arguments.addresses:
        # argparse takes all words after -c for commands, even addresses at the end. No command looks like an address.
        given: list[str] = arguments.commands or []
        arguments.addresses = [word for word in given[1:] if is_address(word)]
        arguments.commands = [word for word in given if word not in arguments.addresses]
    non_address = next((word for word in arguments.addresses if ":" not in word), None)
    if non_address is not None and not arguments.commands:
        parser.error(unknown(non_address, may_be_address=non_address == arguments.addresses[0]))
    if unexpected:
        known = find(command[0]) if command else None
        if command and not known:
            parser.error(unknown(command[0]))
        if known and is_option(unexpected[0], known.options) and (reordered := split_freely(argv)[1]):
            # The option is valid after the command's name, so parsing the reordered line raises the real error.
            parse(_line(reordered))
        hint = advice(known, [*command, *unexpected]) if known else ""
        parser.error(f"unrecognized arguments: {' '.join(unexpected)}{hint}")
    return arguments


def _split(parser: Parser, argv: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split the arguments into the client's own and the command.

    This tries `split_literally`, and then `split_freely`. If neither result is valid, it returns that of
    `split_literally`, whose error the user then sees.
    """
    for split in (split_literally, split_freely):
        with suppress(WrongUsage, words.UsageError):
            options, command = split(argv)
            if command and find(command[0]) and (command[1:] in HELP or (command[1:] and "--help" in options)):
                print(help_on(command[0]))
                parser.exit()
            if command and all(map(may_be_address, parser.parse_args(options).addresses)) and parse(_line(command)):
                return options, command
    return split_literally(argv)


def _line(command: Sequence[str]) -> str:
    return " ".join([command[0], *map(words.quoted, command[1:])])


def _lacks_quotes(line: str, after: str) -> bool:
    """Return whether a command after -c seems to lack its quotes.

    That is so if `line` is only the name of a command that needs more words, and `after`, the next argument, is no
    command.
    """
    command = find(line)
    return command is not None and command.words[0] > 0 and not can_begin(after)


def _password_of(user: str) -> str:
    password = ask_password(f"password of {user}: ")
    if not password:
        raise WrongUsage(f"no password is given for user {user}: use --password-file, or set RAFTKV_PASSWORD")
    return password


# ---- commands from a script ------------------------------------------------------------------------------------------


def _run_input(shell: Shell, program: str, arguments: argparse.Namespace) -> None:
    """Run the commands of standard input, without a prompt."""
    lines = _lines_of(sys.stdin, program)
    is_typed = is_terminal(sys.stdin)  # as in `raftkv | tee log`, where a typo should not end the session
    if _run_lines(shell, lines, arguments.keep_going or (is_typed and not arguments.stop_at_error), DEVNULL):
        # Reading on could block for ever, since the writer may be waiting for this program to end.
        _report_stop(program, _count_commands(lines) if has_all_arrived(sys.stdin) else None)


def _run_lines(shell: Shell, lines: Iterator[str], keep_going: bool, program_input: int | None = None) -> bool:
    """Run the lines up to EXIT. Returns True if a failure has ended the run; `lines` then has the remaining ones."""
    for line in lines:
        request = shell.run(line, program_input=program_input)
        if request is not None and request.command.name == "EXIT":
            break
        if shell.status and not keep_going:
            return True
    return False


def _count_commands(lines: Iterable[str]) -> int:
    """Count the lines before EXIT, except blank lines and comments."""
    count = 0
    for line in lines:
        with suppress(words.UsageError):
            if (request := parse(line)) is None:
                continue
            if request.command.name == "EXIT":
                break
        count += 1
    return count


def _report_stop(program: str, not_run: int | None) -> None:
    """Say how many commands were not run after a failure. None means that the number is not known."""
    if not_run is None:
        commands = "any further commands were"
    else:
        commands = "1 command was" if not_run == 1 else f"{not_run} commands were"
    if not_run != 0:
        notify(f"{program}: stopped at the first failure, so {commands} not run; --keep-going would continue")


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
    rows = shell.member_statuses()
    print(_greeting(rows, timeout), flush=True)
    if fallbacks := describe_fallbacks("prompt_toolkit", "rich"):
        print(fallbacks, flush=True)
    if falls_back("prompt_toolkit"):
        _run_typed_lines(shell, _plain_prompt, lambda request, value: None)
        return
    known = CompletionWords()
    known.remember_members(rows)
    # prompt_toolkit reads Ctrl-C as a key, and so needs no signal.
    _run_typed_lines(shell, partial(make_prompt(known).prompt, handle_sigint=False), known.learn)


def _plain_prompt(text: str) -> str:
    with suppress(ImportError):
        import readline  # noqa: F401  gives `input` the arrow keys
    try:
        with interruptible():
            return input(text)
    except UnicodeDecodeError as error:  # a value may have any bytes
        return words.to_text(error.object)
    except KeyboardInterrupt, EOFError:
        print()
        raise


def _run_typed_lines(shell: Shell, prompt: Callable[[str], str], learn: Callable[[ParsedCommand, Value], None]) -> None:
    # Between a command and the next prompt, an interrupt would end the program.
    with caught([signal.SIGINT]):
        while True:
            try:
                text = prompt("raftkv> ")
            except KeyboardInterrupt:
                continue  # Ctrl-C has cleared the line
            except EOFError:
                return
            try:
                with interruptible():
                    for line in pasted(text):
                        request = shell.run(line, learn, confirm=_confirm)
                        if request is not None and request.command.name == "EXIT":
                            return
            except Terminated:
                raise
            except KeyboardInterrupt:
                continue


def _confirm(effect: str) -> bool:
    try:
        print(f"{effect}. Go on? [y/N] ", end="", flush=True)
        return read_typed_line().strip().lower() in (b"y", b"yes")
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
    is_lab = responding[0].version == LAB_VERSION
    commands = "These lab nodes serve GET, SET and STATUS." if is_lab else "HELP lists the commands."
    return f"raftkv {__version__}: {len(responding)} of {len(rows)} members respond, {leader}. {commands}"
