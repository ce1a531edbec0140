"""Runs the commands of the program `raftkv` one after the other, and shows on a terminal why a command waits."""

__lazy_modules__ = ["raftkv.tools.doctor.report"]

import re
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, TextIO

from raftkv.client import arguments as client_arguments
from raftkv.client.client import Client, Error, NodeStatus, NotApplied, OutcomeUnknown
from raftkv.client.errors import NOT_READ
from raftkv.client.failures import Cause
from raftkv.client.internal import cluster_of, parts_of, reopened, settings_of
from raftkv.client.runtime.threads import start
from raftkv.common.protocol.founding import describe_missing_founders
from raftkv.common.system import timed_waits
from raftkv.common.system.progress import TransientLine
from raftkv.tools.console.arguments import program_name
from raftkv.tools.console.startup import INTERRUPTED
from raftkv.tools.console.streams import is_terminal
from raftkv.tools.console.words import UsageError
from raftkv.tools.doctor.report import Report
from raftkv.tools.shell.command_table import COMMANDS, ParsedCommand, note, parse
from raftkv.tools.shell.commands.programs import STOP_SIGNALS, Held, caught, interrupted_by, run_program, status_of
from raftkv.tools.shell.lab_cluster import LabCluster, find_lab
from raftkv.tools.shell.responses import ExitStatus, JsonPrinter, TextPrinter, Value, has_reader, notify
from raftkv.tools.shell.top.live import ClusterObserver

_SLOW_S: Final = 1.0
"""How long a call may take before the terminal shows why it waits, and how often that text is updated."""
_NOT_WAITING: Final = ("STATUS", "TOP", "DOCTOR", "HELP", "EXIT")
"""Commands that need no leader."""
_WITH_PROGRESS: Final = ("BACKUP", "DELPREFIX", "DISCARD", "IMPORT", "RETRY")
"""Commands that show their own progress before they respond."""
_WRITES_DATA: Final = re.compile(r"\s*(EXPORT\b|BACKUP\s(.*--stdout|\s*(-|/dev/stdout)\s*$))", re.IGNORECASE)
"""Matches a command whose output the user saves as data. Its errors go to stderr, and a pattern recognizes it even if
the line cannot be parsed.
"""
_INTERRUPTED_S: Final = 1.0
"""How long to wait until an interrupted call fails with its own error, which says whether the write may have been
applied. Nearly always it fails at once, because its client is being closed."""


class Shell:
    """Runs one line after another. `status` is the exit status so far."""

    def __init__(self, client: Client, out: TextIO, as_json: bool) -> None:
        self._client = client
        self._closing: list[Future[None]] = []
        """Clients that are being closed, which may take a second."""
        self._out = out
        self._printer = JsonPrinter(out) if as_json else TextPrinter(out)
        self.status = 0
        self._noted: set[str] = set()
        self._has_responded = False
        self._lab: LabCluster | None = None
        """The lab cluster, once the addresses have turned out to be those of lab nodes."""

    def run(
        self,
        line: str,
        learn: Callable[[ParsedCommand, Value], object] | None = None,
        program_input: int | None = None,
        confirm: Callable[[str], bool] | None = None,
    ) -> ParsedCommand | None:
        """Run a line, and write the response. Returns the request, or None if the line is blank or not a valid command.
        Raises KeyboardInterrupt for Ctrl-C, after a response that says whether a write may have been applied.

        `learn` gets the request and its response (None after a failure), unless the command streams its responses.
        `program_input` is the standard input of a program that the command runs; with None, the program inherits ours.
        `confirm` asks the user before a command deletes all or some keys of a prefix, deletes all failed jobs, or moves
        a member.
        """
        request: ParsedCommand | None = None
        value: Value | Iterator[Value] | Held | ClusterObserver = None
        try:
            request = parse(line)
            if request is not None and request.command.name != "EXIT":
                name = request.command.name
                words = request.command.complete(request.words, **request.options)
                signals = STOP_SIGNALS if request.command.runs_program else (signal.SIGINT,)
                asked = None if name in _NOT_WAITING else self._client
                told = partial(self._note, "")
                if request.options.get("stdout") and not is_terminal(self._out):
                    self._reserve_output()
                self._has_responded = True
                if confirm is not None and self._lab is None:
                    self._ask(request, confirm)
                with closing(_WaitNotice(asked, name in _WITH_PROGRESS, request.command.waits_for, told)) as waiting:
                    value = self._execute(replace(request, words=words), waiting.update, signals)
                if isinstance(value, Iterator):
                    self.call(self._print_each, value, meanwhile=self._check_output, signals=signals)
                elif isinstance(value, Held):
                    self._run_program(value, program_input)
                elif isinstance(value, ClusterObserver):
                    self._show(value)
                else:
                    self._respond(name, value)
                    self._note(name, note(line, request, value))
        except Error as error:
            self._fail(error, line, request)
        except KeyboardInterrupt as interruption:
            if isinstance(value, Iterator) and request is not None and request.command.name == "EXPORT":
                notify("warning: the export was interrupted, so its output is incomplete")
            # A command that streams responses or runs a program is normally ended by Ctrl-C, so that is no error.
            elif not isinstance(value, Iterator | Held):
                by = "a signal" if interruption.args and interruption.args != (INTERRUPTED,) else "Ctrl-C"
                self._fail(_interrupted(request, interruption.__cause__, by), line, request)
            raise
        if learn and request is not None and not isinstance(value, Iterator | Held | ClusterObserver):
            learn(request, value)
        return request

    def member_statuses(self) -> list[NodeStatus]:
        """Return the response of STATUS without printing it."""
        return list(self._execute(ParsedCommand(COMMANDS["STATUS"]), lambda: None, (signal.SIGINT,)))

    def _execute(self, request: ParsedCommand, meanwhile: Callable[[], None], signals: Sequence[int]) -> Any:
        """Run the command, and return its response. If the client's addresses turn out to belong to a cluster of the
        lab (`raftkv.lab`) instead of raftkv nodes, run the command on that cluster."""

        def look_for_lab() -> None:
            if self._lab is None:
                meanwhile()
                self._lab = find_lab(self._client)
                if self._lab is not None:
                    self._replace_client()  # abort its call, which would search for a real leader until the timeout

        run = partial(request.command.run, **request.options)
        if request.command.name == "HELP" and self._lab is None:
            return self.call(run, *request.words)
        if self._lab is None:
            try:
                value = self.call(run, *request.words, meanwhile=look_for_lab, signals=signals)
                if request.command.name not in _NOT_WAITING:
                    return value
                self._lab = self._lab or find_lab(self._client)
                if self._lab is None:
                    return value
            except NotApplied:
                if self._lab is None:
                    raise
        return self.call(self._lab.run, request, signals=signals)

    def _reserve_output(self) -> None:
        """Reserve standard output for BACKUP --stdout, and send responses to stderr.

        Any response would damage the backup.
        """
        self._out = sys.stderr
        self._printer = type(self._printer)(sys.stderr)
        if self._has_responded or self.status:
            raise UsageError("BACKUP --stdout must be the first command, since the output may hold nothing else")

    def _ask(self, request: ParsedCommand, confirm: Callable[[str], bool]) -> None:
        """Show the command's preview, if it has one, and ask for confirmation.

        Raises NotApplied if the user declines.
        """
        if (preview := request.command.preview) is None:
            return
        with closing(_WaitNotice(self._client, False, "", partial(self._note, ""))) as waiting:
            effect = self.call(partial(preview, **request.options), *request.words, meanwhile=waiting.update)
        if effect and not confirm(effect):
            raise NotApplied("not confirmed; nothing was done", "CANCELLED")

    def call[T](
        self,
        function: Callable[..., T],
        *arguments: Any,
        meanwhile: Callable[[], None] = lambda: None,
        signals: Sequence[int] = (signal.SIGINT,),
    ) -> T:
        """Call a function of the client, and call `meanwhile` ten times a second until it returns.

        If one of the signals arrives, close the client, which ends the call, and raise KeyboardInterrupt with the exit
        status. Its cause is the call's own error, if there is one. Later calls use a new client.

        The call runs in a thread of its own, and Ctrl-C only sets a flag, because a KeyboardInterrupt in the middle of
        the client's code could leave the client in an inconsistent state, or be lost.
        """
        with caught(signals) as received:
            outcome = start(function, self._client, *arguments)
            while not (outcome.done() or received):
                timed_waits.is_done(outcome, 0.1)
                meanwhile()
            # This stays inside `caught`, so that a second Ctrl-C cannot interrupt the cleanup.
            if received:
                self._replace_client()
                timed_waits.is_done(outcome, _INTERRUPTED_S)
                error = outcome.exception() if outcome.done() else None
                raise interrupted_by(received, 128 + received[0]) from error
        return outcome.result()

    def _print_each(self, _: Client, values: Iterator[Value]) -> None:
        for value in values:
            self._printer.value(value)

    def _check_output(self) -> None:
        if not has_reader(self._out):
            raise BrokenPipeError

    def _show(self, cluster: ClusterObserver) -> None:
        with closing(cluster):
            if cluster.once or isinstance(self._printer, JsonPrinter) or not is_terminal(self._out):
                self._printer.value(self.call(lambda _: cluster.observe()))
            else:
                cluster.show(self._out)

    def _run_program(self, held: Held, program_input: int | None) -> None:
        output = 2 if isinstance(self._printer, JsonPrinter) or self._out is sys.stderr else None
        try:
            status, received = run_program(held, program_input, output)
        finally:
            with suppress(Error):  # the lease was lost, or will expire
                self.call(lambda _: held.release())
        if status:
            failure = OutcomeUnknown(f"the program has exited with the status {status}", "UNKNOWN")
            self._fail_with(ExitStatus(status), failure, status)
        else:
            self._printer.value(ExitStatus(0))
        if received:
            raise interrupted_by(received, status)

    def close(self) -> None:
        """Close the client, and wait until it is closed."""
        self._give_up_client()
        wait(self._closing)

    def _replace_client(self) -> None:
        self._give_up_client()
        self._client = reopened(self._client)

    def _give_up_client(self) -> None:
        try:
            self._closing.append(start(self._client.close))
        except NotApplied:  # the system cannot start another thread
            self._client.close()

    def _respond(self, command: str, value: Value) -> None:
        if command == "STATUS" and _are_all_unreachable(value):
            self._fail_with(value, NotApplied(f"all members are unreachable; {NOT_READ}", "UNAVAILABLE"))
        elif command == "DOCTOR" and isinstance(value, Report) and value.has_failed:
            self._fail_with(value, NotApplied("DOCTOR has found problems, which are in `value`", "FAILED_PRECONDITION"))
        else:
            self._printer.value(value)

    def _fail_with(self, value: Value, error: Error, status: int = 1) -> None:
        """Respond to a command that has failed, but still has a value."""
        self.status = status
        self._printer.value_of_failure(value, error)

    def _note(self, command: str, hint: str) -> None:
        """Print a hint for the user. If stderr is not a terminal, print only the first hint for each command."""
        if hint and sys.stderr is not None and (sys.stderr.isatty() or command not in self._noted):
            self._noted.add(command)
            with suppress(OSError):  # a hint that can't be printed must not make the command fail
                print(f"({hint})", file=sys.stderr)

    def _fail(self, error: Error, line: str, request: ParsedCommand | None) -> None:
        printer = self._printer
        has_program = request is not None and request.options.get("program")
        self.status = status_of(error) if has_program else 1
        is_data = (request is not None and request.command.name == "EXPORT") or _WRITES_DATA.match(line)
        if (has_program or is_data) and isinstance(printer, TextPrinter) and sys.stderr is not None:
            printer = TextPrinter(sys.stderr)  # standard output belongs to the program, or is saved as data
        printer.error(error)


class _WaitNotice:
    """Shows on a terminal what a call waits for, once it has taken a second. Without a terminal, it prints a hint only
    if no program listens at any member's address. A node that is just starting listens within that second."""

    def __init__(self, client: Client | None, shows_progress: bool, reason: str, note: Callable[[str], object]) -> None:
        """If `client` is None, the notice shows nothing.

        `shows_progress` says that the command shows its own progress once there is a leader. `reason` is the text to
        show if the call waits although there is a leader. `note` prints a hint.
        """
        self._reason = reason
        self._line = TransientLine(sys.stderr)
        self._client = client
        self._note = note
        self._shows_progress = shows_progress
        self._slow_at = self._update_at = time.monotonic() + _SLOW_S
        self._rows: Future[list[NodeStatus]] | None = None
        self._has_hinted = False

    def update(self) -> None:
        if self._client is None or time.monotonic() < self._slow_at:
            return
        self._hint(self._client)
        if self._rows is not None and self._rows.done():
            rows, self._rows = self._rows.result(), None
            has_leader = any(row.role == "leader" for row in rows)
            text = _describe_wait(rows, self._reason, cluster_of(self._client).search.only_removed())
            self._line.show("" if has_leader and self._shows_progress else text)
        elif self._rows is None and self._line.is_visible and time.monotonic() >= self._update_at:
            self._update_at = time.monotonic() + _SLOW_S
            with suppress(NotApplied):  # the system cannot start another thread
                self._rows = start(self._client.status)

    def _hint(self, client: Client) -> None:
        members = cluster_of(client).search.members
        if self._has_hinted or any(member.failure.kind is not Cause.CONNECTION_REFUSED for member in members):
            return
        self._has_hinted = True
        hint = f"nothing responds at {', '.join(member.address for member in members)} yet; the client goes on trying"
        if settings_of(client).addresses == [client_arguments.DEFAULT_ADDRESS]:
            self._note(f"{hint}; unless one is starting there, `{program_name()} serve` starts a node")
        # With a short timeout, the error comes soon enough without a hint.
        elif not self._line.is_visible and cluster_of(client).timeout > 2 * _SLOW_S:
            self._note(hint)

    def close(self) -> None:
        self._line.close()


def _are_all_unreachable(statuses: Any) -> bool:
    return all(row.role == "unreachable" and not row.awaits_users for row in statuses)


def _describe_wait(rows: list[NodeStatus], reason: str, only_removed: str = "") -> str:
    """Return the reason why a call has to wait, according to the members' status."""
    responding = sum(row.role != "unreachable" for row in rows)
    seen = [row for row in rows if row.seen_by]
    if only_removed:
        text = only_removed
    elif not responding:
        text = f"nothing responds at {', '.join(row.address for row in rows)}"
    elif seen and not any(row.role == "leader" for row in rows):
        text = f"member {seen[0].id} leads, but can't be reached from here"
    elif waiting := next((row for row in rows if row.missing_founders), None):
        text = f"member {waiting.id} {describe_missing_founders(waiting.missing_founders)}"
    elif responding + len(seen) <= len(rows) // 2:
        text = f"{responding} of {len(rows)} members respond, a majority is needed"
    elif leaders := [row.id for row in rows if row.role == "leader"]:
        text = reason or f"member {leaders[0]} leads and has not responded yet"
    else:
        text = "the members elect a leader"
    return f"waits: {text} (Ctrl-C gives up)"


def _interrupted(request: ParsedCommand | None, error: BaseException | None, by: str) -> Error:
    """Return the error for a request that Ctrl-C or a signal has interrupted. `error` is the call's own error, if there
    is one, and says whether the write may have been applied."""
    consequence = parts_of(error).consequence if isinstance(error, Error) else ""
    if isinstance(error, OutcomeUnknown):
        return OutcomeUnknown(f"given up by {by}; {consequence or 'it may have been done'}", "CANCELLED")
    if isinstance(error, Error):
        return NotApplied(f"given up by {by}; {consequence or 'nothing was done'}", "CANCELLED")
    if request is not None and request.command.changes:
        is_backup = request.command.name == "BACKUP"
        outcome = "the backup may have been made" if is_backup else "the write may have been applied"
        return OutcomeUnknown(f"given up by {by}; {outcome}", "CANCELLED")
    return NotApplied(f"given up by {by}; nothing was read", "CANCELLED")
