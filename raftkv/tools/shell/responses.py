"""Writes responses, as text for people and shell scripts or as JSON for programs.

The package rich draws tables. It is imported only when there is a table to draw, because the import would slow down
scripts that start the client many times.
"""

__lazy_modules__ = [
    "json",
    "raftkv.client.coordination.queues.failure_records",
    "raftkv.client.coordination.queues.job_status",
    "raftkv.client.coordination.schedules.schedule_status",
    "raftkv.client.keys.entries",
    "raftkv.client.keys.space",
    "raftkv.client.watches.feed",
    "raftkv.common.protocol.json_fields",
    "raftkv.common.protocol.schedule_records",
    "raftkv.server.web.observed",
    "raftkv.tools.doctor.applications",
    "raftkv.tools.doctor.client_load",
    "raftkv.tools.doctor.report",
    "raftkv.tools.doctor.schedule_checks",
    "raftkv.tools.shell.top.live",
    "rich.box",
    "rich.console",
    "rich.table",
]

import json
import re
import select
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from datetime import datetime
from itertools import zip_longest
from typing import Any, Final, NamedTuple, TextIO

from rich.box import SIMPLE_HEAD
from rich.console import Console
from rich.table import Table

from raftkv.client.client import ClusterMember, Error, NodeStatus, OutcomeUnknown
from raftkv.client.coordination.queues.failure_records import JobFailure
from raftkv.client.coordination.queues.job_status import JobStatus
from raftkv.client.coordination.schedules.schedule_status import ScheduleRun, ScheduleStatus
from raftkv.client.keys.entries import Entry
from raftkv.client.keys.space import Quota, Usage
from raftkv.client.watches.feed import Event
from raftkv.common.protocol.founding import AWAITS_INIT, AWAITS_USERS, describe_missing_founders
from raftkv.common.protocol.json_fields import MAX_EXCEPTION_MESSAGE_BYTES, mark_cut
from raftkv.common.protocol.schedule_records import BEAT, EVERY, OVERDUE, UNKNOWN
from raftkv.common.system.control_characters import CONTROL
from raftkv.common.system.packages import falls_back
from raftkv.common.system.units import show_bytes
from raftkv.server.web.observed import ObservedCluster
from raftkv.tools.console.streams import is_terminal
from raftkv.tools.console.words import QUOTES, needs_quotes, printable, quoted, to_bytes, to_text
from raftkv.tools.doctor.applications import show_age, show_hold
from raftkv.tools.doctor.client_load import ClientRow, ProgramRow
from raftkv.tools.doctor.report import Report, lease_wait_text
from raftkv.tools.doctor.schedule_checks import show_run, show_time
from raftkv.tools.shell.top.live import text_of


class LockHolder(NamedTuple):
    """The key and the fencing token of a client that holds a lock (LOCK) or has won an election (ELECT)."""

    key: bytes
    token: int


class HeldLock(NamedTuple):
    """A row of LOCKS."""

    name: bytes
    lease: str
    """The id of the holder's lease, as LEASE takes it."""
    token: int
    waiting: int
    holder: str = ""
    """The holder's host, process and program, as far as they are known."""
    held: float | None = None
    """How long the lock has been held, in seconds; None if that is not known, or if this row's client is only waiting
    for a semaphore."""
    is_lower_bound: bool = False
    """Whether the hold may be longer than `held`."""
    is_election_or_schedule: bool = False
    state: str = ""
    """For a schedule whose client reports it, "running" or "reserved"."""
    holders: int = 1
    """How many clients hold the lock. The other fields describe the first of them."""


class HeldJob(NamedTuple):
    """A line of `QUEUES name`, with the fields of a `Hold` (raft.proto). Those that are not known are empty."""

    id: bytes
    attempts: int
    holder: str
    held: float
    lease: str
    token: int
    state: str
    task: str
    task_id: str


class QueueRow(NamedTuple):
    """A row of QUEUES: a name, its `QueueStats`, and parts of its `QueueHealth` (raft.proto)."""

    name: bytes
    waiting: int
    running: int
    delayed: int
    failed: int
    oldest_age: float
    longest_hold: float
    expired: int
    retried: int
    most_attempts: int
    most_attempted: bytes
    holds: list[HeldJob]
    """The jobs that workers hold. They are listed only if the command names the queue."""
    reserved: int
    """How many of the `running` jobs are prefetched, but not started."""
    is_paused: bool = False
    running_limit: int | None = None
    rate_limit: float | None = None


class FailedJobs(list["Entry"]):  # quoted, since a base class would resolve the lazy import
    """The result of FAILED. The key of each entry is the id of a job."""

    failures: list[JobFailure | None]
    """The record of each job. Only the JSON output has them."""
    reasons: list[str]
    """For each job, a line that says why it has failed. The list is empty unless the output is a terminal."""


class NameLines(list[bytes]):
    """The result of USER LIST or ROLE LIST: lines of names and keys, as they are typed in a command."""


class BusyKey(NamedTuple):
    key: bytes
    rate: float
    client: str


class ClientList(NamedTuple):
    """The result of CLIENTS."""

    clients: list[ClientRow]
    """The busiest processes across all programs, and the processes that were denied access. Only the JSON output has
    this list.
    """
    more_clients: int
    keys: list[BusyKey]
    missing: list[str]
    """The members whose clients are not known, each with the reason."""
    programs: list[ProgramRow]
    more_programs: int
    uncounted: int
    """The number of processes that the members have left out, and that are in no program's totals."""
    denials: list[str]


class ExitStatus(int):
    """The exit status of a program that a command has run."""


class JsonLines(bytes):
    """Lines that are JSON already, and so are the same with and without --json."""


class Results(NamedTuple):
    """The results of a transaction."""

    succeeded: bool
    values: list[bytes | None]
    """The value that each GET has read; None if there was no such key."""
    revision: int


type Row = bytes | Entry | HeldLock | JobStatus | QueueRow | Quota | ScheduleStatus | NodeStatus | ClusterMember | None
type Value = (
    str
    | bytes
    | int
    | Event
    | JobStatus
    | LockHolder
    | Results
    | Report
    | Usage
    | ClientList
    | ObservedCluster
    | Sequence[Row]
    | None
)
"""The result of a command. "OK" and the help text are str; keys and values are bytes."""


class TextPrinter:
    """Responses for people, and for shell scripts."""

    def __init__(self, out: TextIO) -> None:
        self._out = out

    def value(self, value: Value) -> None:
        match value:  # the built-in types come first, since testing for another class imports its module
            case None:
                self._write(b"(nil)\n")
            case ExitStatus():
                pass  # only the program writes output
            case int():  # a bool too
                self._write(b"%d\n" % value)
            case JsonLines():
                _write_json_lines(self._out, value)
            case bytes():
                self._write(value + b"\n")
            case str():
                self._write(to_bytes(value) + b"\n")
            case FailedJobs() if value.reasons:
                for job, reason in zip(value, value.reasons, strict=True):
                    self._write(_words(job.key, job.value) + to_bytes(f"  {reason}\n"))
            case NameLines():
                self._write(b"".join(map(_name_line, value)))
            case list():
                lines = (b"(nil)" if row is None else row for row in value)
                self._write(b"".join(line + b"\n" for line in lines if isinstance(line, bytes)))
                self._write(b"".join(_words(row.key, row.value) for row in value if isinstance(row, Entry)))
                self._write(b"".join(_named(row) for row in value if isinstance(row, HeldLock | QueueRow | Quota)))
                self._write(b"".join(_job_line(row) for row in value if isinstance(row, JobStatus)))
                self._write(b"".join(_schedule_lines(row) for row in value if isinstance(row, ScheduleStatus)))
                self._status([row for row in value if isinstance(row, NodeStatus)])
                self._members([row for row in value if isinstance(row, ClusterMember)])
            case Event(key=key, value=None):
                self._write(b"DEL " + _words(key))
            case Event(key=key, value=bytes(new)):
                self._write(b"SET " + _words(key, new))
            case JobStatus():
                self._write(_job_line(value))
            case LockHolder():
                self._write(value.key + b"\n")
            case Usage():
                self._write(_usage_lines(value))
            case ClientList():
                self._clients(value)
            case Results():
                for each in (value.succeeded, *value.values):
                    self.value(each)
            case Report():
                self._write(to_bytes(value.text()) + b"\n")
            case dict():  # a picture with colours
                _write_unchanged(self._out, to_bytes(text_of(value)) + b"\n")

    def error(self, error: Error) -> None:
        self._write(to_bytes(f"ERROR {error.code}: {' '.join(str(error).split())}\n"))

    def value_of_failure(self, value: Value, error: Error) -> None:
        """Write the value of a failed command. The error is omitted, since the value shows the failure."""
        self.value(value)

    def _write(self, data: bytes) -> None:
        write(self._out, data)

    def _status(self, rows: list[NodeStatus]) -> None:
        table = []
        for row in rows:
            figures = (row.term, row.leader_id, row.commit_index, row.applied_index, row.last_log_index, row.keys)
            role = "waiting" if row.awaits_users else row.role
            style = {"leader": "bold green", "unreachable": "red"}.get(role)
            shown = ["-"] * len(figures) if row.role == "unreachable" else map(str, figures)
            table.append(([str(row.id or "?"), row.address, role, *shown, row.version or "-"], style))
        headings = ("id", "address", "role", "term", "leader", "commit", "applied", "last log", "keys", "version")
        self._table(headings, table)
        for row in rows:
            if row.relayed_by:
                self._write(f"member {row.id} has responded through {row.relayed_by}\n".encode())
            if row.seen_by:
                self._write(
                    f"member {row.id} can't be reached from here, but member {row.seen_by} reaches it\n".encode()
                )
            if row.awaits_users:
                self._write(f"the node at {row.address} runs, but {AWAITS_USERS}\n".encode())
            if row.awaits_init:
                self._write(f"member {row.id} {AWAITS_INIT}\n".encode())
            if row.missing_founders:
                self._write(f"member {row.id} {describe_missing_founders(row.missing_founders)}\n".encode())
            if row.is_hung:
                self._write(f"member {row.id} is hung: its disk does not respond, so it refuses clients\n".encode())
            if row.lease_wait_ms:
                self._write(f"member {row.id} leads, but {lease_wait_text(row.lease_wait_ms)}\n".encode())
            if row.lacks_vote:
                waits = "the leader is repairing it" if any(r.serving or r.seen_by for r in rows) else _awaited(rows)
                self._write(f"member {row.id} has a new or damaged data directory, and no vote; {waits}\n".encode())

    def _members(self, rows: list[ClusterMember]) -> None:
        kinds = {row.id: "learner" if row.is_learner else "leader" if row.is_leader else "voter" for row in rows}
        kinds |= {row.id: "wiped" for row in rows if row.is_wiped}
        styles = {"leader": "bold green", "learner": "yellow", "wiped": "red"}
        headings = ["id", "address", "role"]
        table = [([str(row.id), row.address, kinds[row.id]], styles.get(kinds[row.id])) for row in rows]
        if any(row.member_address not in ("", row.address) for row in rows):
            headings = ["id", "client address", "role", "member address"]
            for row, (words, _) in zip(rows, table, strict=True):
                words.append(row.member_address)
        self._table(headings, table)

    def _clients(self, found: ClientList) -> None:
        self._write(b"".join(to_bytes(f"incomplete, without the clients of {each}\n") for each in found.missing))
        self._table(_CLIENT_COLUMNS, [line for program in found.programs for line in _program_lines(program)])
        lines = [] if found.programs or found.more_programs else ["no clients"]
        lines += [f"and {found.more_programs} more, which --limit N shows"] * bool(found.more_programs)
        lines += [f"the totals leave out the {found.uncounted} least busy processes"] * bool(found.uncounted)
        lines += found.denials
        lines += ["the busiest keys, from a sample:" if found.keys else "no key is frequent in the sample"]
        for key, rate, client in found.keys:
            lines.append(f"{rate:8.1f}/s  {printable(key)}{client and '  mostly by '}{client}")
        self._write(b"".join(to_bytes(line) + b"\n" for line in lines))

    def _table(self, headings: Sequence[str], rows: list[tuple[list[str], str | None]]) -> None:
        """Draw a table. Each row has its words and its style."""
        if not rows:
            return
        if falls_back("rich"):
            self._write(_plain_table([headings, *(words for words, _ in rows)]).encode())
            return
        has_terminal = self._out.isatty()
        # Each member is one line, however long: to fit a narrow terminal, rich would cut digits off.
        # In an IPv6 address, rich would take [fd00::1] for markup, and :ab: for an emoji.
        console = Console(file=self._out, width=1000, markup=False, emoji=False, highlight=False, soft_wrap=False)
        # The box puts a blank between columns; with padding too, a row would be wider than 80 characters.
        box, padding = (SIMPLE_HEAD, 0) if has_terminal else (None, 1)
        table = Table(box=box, show_edge=False, pad_edge=False, padding=(0, padding))
        for heading in headings:
            is_text = heading in _TEXT_COLUMNS
            table.add_column(heading, justify="left" if is_text else "right", overflow="fold", no_wrap=True)
        for words, style in rows:
            table.add_row(*(_escape_for(self._out, word) for word in words), style=style if has_terminal else None)
        console.print(table)
        self._out.flush()


_TEXT_COLUMNS: Final = ("address", "client address", "member address", "role", "user", "host", "program", "library")
_CLIENT_COLUMNS: Final = (
    *("user", "address", "host", "pid", "program", "library"),
    *("reads/s", "writes/s", "errors/s", "sent/s", "received/s"),
)


def _program_lines(program: ProgramRow) -> list[tuple[list[str], str | None]]:
    """The rows of CLIENTS for a program: its totals, and its processes below them. A single process needs one row."""

    def line(row: ClientRow | ProgramRow, *names: str) -> tuple[list[str], str | None]:
        rates = [f"{rate:.1f}" for rate in (row.reads, row.writes, row.errors)]
        sizes = [show_bytes(round(size)) for size in (row.request_bytes, row.response_bytes)]
        return [*names, *rates, *sizes], "red" if row.denied else None

    def place(row: ClientRow) -> list[str]:
        return [str(name or "-") for name in (row.address, row.host, row.pid)]

    user = printable(program.user.encode()) or "-"
    processes = program.processes
    if program.process_count == 1:
        return [line(row, user, *place(row), row.program or "-", row.library or "-") for row in processes]
    total = line(program, user, f"{program.process_count} processes", "", "", program.program, "")
    return [total, *(line(row, "", *place(row), "", row.library or "-") for row in processes)]


def _plain_table(rows: Sequence[Sequence[str]]) -> str:
    """Format a table without the package rich. The first row has the headings."""
    columns = []
    for column in zip_longest(*rows, fillvalue=""):
        align = str.ljust if column[0] in _TEXT_COLUMNS else str.rjust
        width = max(map(len, column))
        columns.append([align(word, width) for word in column])
    return "".join("  ".join(row) + "\n" for row in zip(*columns, strict=True))


class JsonPrinter:
    """Responses for programs: one JSON object a line."""

    def __init__(self, out: TextIO) -> None:
        self._out = out

    def value(self, value: Value) -> None:
        if isinstance(value, JsonLines):
            _write_json_lines(self._out, value)
        else:
            self._write({"ok": True, "value": _as_json(value)})

    def error(self, error: Error) -> None:
        self._write(_error_as_json(error))

    def value_of_failure(self, value: Value, error: Error) -> None:
        """Write the response of a command that has failed, but still has a value."""
        self._write({**_error_as_json(error), "value": _as_json(value)})

    def _write(self, response: dict[str, Any]) -> None:
        write(self._out, json.dumps(response).encode() + b"\n")


def _error_as_json(error: Error) -> dict[str, Any]:
    outcome = "unknown" if isinstance(error, OutcomeUnknown) else "not_applied"
    return {"ok": False, "code": error.code, "error": str(error), "outcome": outcome}


def _name_line(line: bytes) -> bytes:
    """Format a line of `NameLines`. Control characters are escaped as in `_words`."""
    return (to_bytes(f"{printable(line)} (escaped)") if CONTROL.search(to_text(line)) else line) + b"\n"


def _words(*given: bytes) -> bytes:
    """Format a key as it is typed after DEL, or a key and its value as they are typed after SET.

    Control characters are escaped, because a newline would begin a second command if the output is run as a command.
    SET and DEL would take the escapes literally. So a line with escapes ends in the extra word "(escaped)", which makes
    both commands refuse the line.
    """
    is_escaped = any(CONTROL.search(to_text(data)) for data in given)
    key, *value = map(printable if is_escaped else to_text, given)
    words = [quoted(key) if needs_quotes(key) else key]
    for text in value:
        is_plain = text and text == text.strip() and not text.startswith(QUOTES) and not is_escaped
        words.append(text if is_plain else quoted(text))
    return to_bytes(" ".join([*words, "(escaped)"] if is_escaped else words) + "\n")


def _usage_lines(usage: Usage) -> bytes:
    rows = [(part.size, part.keys, _words(part.name)) for part in usage.parts]
    if others := usage.keys - sum(part.keys for part in usage.parts):
        rows.append((usage.size - sum(part.size for part in usage.parts), others, b"(all others)\n"))
    rows.append((usage.size, usage.keys, b"(in all)\n"))
    width = len(str(usage.keys))
    lines = [
        f"{show_bytes(size):>10}  {keys:{width}} {'key ' if keys == 1 else 'keys'}  ".encode() + name
        for size, keys, name in rows
    ]
    return b"".join([*lines, *map(_named, usage.quotas)])


def _named(row: HeldLock | QueueRow | Quota) -> bytes:
    if isinstance(row, HeldLock):
        text = f" lease {row.lease} token {row.token} waiting {row.waiting}"
        text += "" if row.held is None else f" {show_hold(row.holder, row.held, row.is_lower_bound)}"
        text += f", the first of {row.holders} holders" if row.holders > 1 else ""
        text += ", as an election or a schedule" * row.is_election_or_schedule
        text += ", running" * (row.state == "running")
    elif isinstance(row, Quota):
        text = f" uses {show_bytes(row.size)} of its quota of {show_bytes(row.max_bytes)}{', and evicts' * row.evict}"
    else:
        text = f" waiting {row.waiting} running {row.running} delayed {row.delayed} failed {row.failed}"
        text += " paused" * row.is_paused
        text += f" limit {row.running_limit} running" if row.running_limit else ""
        text += f" limit {row.rate_limit:.7g} per second" if row.rate_limit else ""
        text += f" oldest {int(row.oldest_age)} s" if row.oldest_age else ""
        text += f" longest hold {show_age(row.longest_hold)}" if row.longest_hold >= 1 else ""
        text += f" reserved {row.reserved}" if row.reserved else ""
        text += f" expired {row.expired}" if row.expired else ""
        if row.retried:
            text += f" retried {row.retried} ({printable(row.most_attempted)} has had {row.most_attempts} attempts)"
        for job in row.holds:
            text += f"\n  {printable(job.id)} attempt {job.attempts} {show_hold(job.holder, job.held)}"
            text += f", lease {job.lease} token {job.token}" if job.token else ""
            text += f", {job.state}" if job.state else ""
            text += f", task {job.task}[{job.task_id}]" if job.task else ""
    return _words(row[0]).removesuffix(b"\n") + text.encode() + b"\n"


def show_cause(failure: JobFailure) -> str:
    """Return the exception or the reason with which a job has failed."""
    message = mark_cut(failure.message, MAX_EXCEPTION_MESSAGE_BYTES)
    return ": ".join(filter(None, (failure.exception, message))) or "the handler has released it"


def _job_line(job: JobStatus) -> bytes:
    text = f" {job.state}"
    if job.state != "failed" or job.failure is not None:  # only the record of a failure has its attempts
        text += f" attempts {job.attempts}"
    text += "" if job.holder is None else f", held by {job.holder or 'an unknown process'}"
    text += "" if job.due is None else f", due at {show_time(job.due)}"
    text += "" if job.ordering_key is None else f", ordering key {job.ordering_key}"
    text += ", behind an earlier job" * job.is_blocked
    text += "" if job.result is None else f", result {to_text(job.result)}"
    text += "" if job.result_error is None else f", no result: {job.result_error}"
    text += "" if job.failure is None else f", reason: {show_cause(job.failure)}"
    return _words(to_bytes(job.id)).removesuffix(b"\n") + to_bytes(printable(to_bytes(text))) + b"\n"


def _schedule_lines(schedule: ScheduleStatus) -> bytes:
    if schedule.kind == EVERY:
        when = f"every {schedule.interval or 0:.10g} s"
    elif schedule.kind == BEAT:
        when = f"Celery beat in {schedule.timezone}"
    else:
        when = f'{schedule.kind} "{schedule.expression}" in {schedule.timezone}'
    process = "no process" if schedule.process is None else schedule.process or "an unknown process"
    lines = [f" {when}, run by {process}"]
    if schedule.state == UNKNOWN:
        lines.append("  state unknown: its latest runs are not recorded")
    else:
        lines.append(f"  last run {show_run(schedule.last_run)}" if schedule.last_run else "  no recorded run")
    if schedule.running_since:
        lines.append(f"  running since {show_time(schedule.running_since)}")
    if schedule.next_due:
        label = "overdue since" if schedule.state == OVERDUE else "next run due at"
        lines.append(f"  {label} {show_time(schedule.next_due)}")
    text = "".join(printable(line.encode()) + "\n" for line in lines)
    return _words(schedule.name).removesuffix(b"\n") + to_bytes(text)


_JSON_NAMES: Final = {"is_lower_bound": "is_at_least", "is_election_or_schedule": "is_lasting"}
"""Fields whose JSON names differ, since programs rely on the names with which they were released."""


def _as_json(value: Value | Row | ScheduleRun | JobFailure | datetime) -> Any:
    match value:
        case tuple() if hasattr(value, "_asdict") and not isinstance(value, Report):
            return {_JSON_NAMES.get(name, name): _as_json(item) for name, item in value._asdict().items()}
        case FailedJobs():
            pairs = zip(value, value.failures, strict=True)
            return [{**_as_json(job), "failure": _as_json(failure)} for job, failure in pairs]
        case list():
            return [_as_json(item) for item in value]
        case bool():
            return int(value)
        case bytes():
            return to_text(value)
        case Report():
            return [asdict(finding) for finding in value.findings]
        case NodeStatus() | ClusterMember():
            return asdict(value)
        case ScheduleStatus() | ScheduleRun() | JobStatus() | JobFailure():
            return {name: _as_json(item) for name, item in vars(value).items()}
        case datetime():
            return value.isoformat(timespec="milliseconds")
    return value


_UNSAFE: Final = re.compile(r"[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\udc80-\udc9f]|\r(?!\n)")
"""The control characters except line breaks and tabs. The surrogates stand for the bytes 0x80 to 0x9f, which some
terminals interpret too."""


def _escape_for(out: TextIO, text: str) -> str:
    """Escape the control characters if `out` is a terminal. Stored text could otherwise erase lines, or change the
    window's title or the clipboard. Programs get the text unchanged."""
    return _UNSAFE.sub(lambda found: printable(to_bytes(found[0])), text) if is_terminal(out) else text


def write(out: TextIO, data: bytes) -> None:
    """Write bytes, after the text that is still buffered. For a terminal, control characters are escaped."""
    _write_unchanged(out, to_bytes(_escape_for(out, to_text(data))) if is_terminal(out) else data)


def _write_json_lines(out: TextIO, lines: bytes) -> None:
    """Write JSON lines. On a terminal, control characters get JSON's own escapes, so that copied lines stay valid."""
    if is_terminal(out):
        lines = to_bytes(_UNSAFE.sub(lambda found: json.dumps(found[0])[1:-1], to_text(lines)))
    _write_unchanged(out, lines + b"\n")


def _write_unchanged(out: TextIO, data: bytes) -> None:
    out.flush()
    out.buffer.write(data)
    out.buffer.flush()


def notify(text: str) -> None:
    """Print a line on standard error. If that fails, the command goes on."""
    with suppress(OSError):
        print(text if sys.stderr is None else _escape_for(sys.stderr, text), file=sys.stderr, flush=True)


def has_reader(out: TextIO) -> bool:
    """Whether the reader of a pipe is still there. A command that seldom writes would otherwise run on long after the
    reader has ended, as in `... | head -1`."""
    if not hasattr(select, "poll"):  # on Windows, only the next write finds out
        return True
    ends = select.poll()
    try:
        ends.register(out.fileno(), select.POLLOUT)  # macOS reports nothing unless an event is asked for
    except OSError, ValueError:  # it has no descriptor
        return True
    return not any(events & (select.POLLERR | select.POLLHUP) for _, events in ends.poll(0))


def _awaited(rows: list[NodeStatus]) -> str:
    """Return a hint that names the unreachable members to start, for a cluster that can't elect a leader
    without them."""
    silent = " or ".join(f"member {row.id} ({row.address})" for row in rows if row.role == "unreachable")
    return f"the cluster waits for {silent}: start it" if silent else "DOCTOR says what to do"
