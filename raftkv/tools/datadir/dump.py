"""Prints a data directory for a person: `raftkv dump DIR`, or in a clone `python storage.py DIR`.

Each operation is one line. Most writes of a single key are printed as commands of the client program, such as
`SET key value`. Other requests of etcd's API are printed with the names of their fields. A byte that can't be printed
is written as in Python (`\\n`, `\\xff`).

The directory is read with the same code as when a node starts, but is not changed: an unfinished batch at the end of
the log is reported, not removed. If the log is damaged, everything before the damage is printed. The node may be
running (live_directory.py).
"""

import argparse
import io
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from raftkv.common.protocol.guards import Guard
from raftkv.common.protocol.operations import OPERATIONS, Code, Operation, arguments_of
from raftkv.common.protocol.requests import describe_request, lease_of_put
from raftkv.common.system.control_characters import escape_controls
from raftkv.core.raft.configuration import decode_configuration, describe_configuration
from raftkv.core.raft.types import Entry, EntryKind, HardState
from raftkv.core.state.deadlines.clock import decode_clock_entry
from raftkv.core.state.entries import decode_writes, parts_of
from raftkv.core.state.etcd.leases import decode_renewals
from raftkv.core.state.snapshot_format import Contents
from raftkv.core.state.term_settings import decode_version
from raftkv.core.storage.interface import Identity, StorageError
from raftkv.core.storage.segmented_log import SegmentedLog
from raftkv.core.storage.snapshot_file import snapshot_name
from raftkv.tools.console.arguments import Parser, path
from raftkv.tools.console.program import Failed, exit_status
from raftkv.tools.console.startup import give_up_output
from raftkv.tools.console.words import QUOTES, printable, quoted
from raftkv.tools.datadir.live_directory import read_directory, read_entries

SHOWN_BYTES: Final = 200
"""How many bytes of a value are printed without --full."""


def main(argv: Sequence[str] | None = None) -> int:
    """Print the directory that the arguments name. Returns the exit status: 0, 1 (can't read the directory or
    write the output), 2 (usage) or 130 (Ctrl-C)."""
    parser = Parser(prog="storage.py", description="Print a node's identity, metadata and log, in readable form.")
    add_dump_arguments(parser)
    return exit_status("storage.py", lambda: print_directory("storage.py", parser.parse_args(argv)))


def add_dump_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("directory", type=path, metavar="DIR", help="the data directory of a running or stopped node")
    parser.add_argument("--full", action="store_true", help=f"show values of more than {SHOWN_BYTES} bytes in full")


def print_directory(program: str, arguments: argparse.Namespace) -> int:
    """Print everything that can be read, and return the exit status. Raises Failed if some part cannot be read."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        try:
            for line in dump(str(arguments.directory), arguments.full):
                print(line)
        finally:
            print(end="", flush=True)  # so that the output precedes an error on standard error
    except StorageError as error:
        raise Failed(str(error)) from None
    except OSError as error:
        return int(give_up_output(f"{program}: cannot write", error))
    return 0


def dump(directory: str, full: bool = False) -> Iterator[str]:
    """Yield the lines that describe a data directory. Raises StorageError after the last line that can be read."""
    found = read_directory(directory)
    if found.identity:
        yield from _identity_lines(found.identity)
    if found.metadata:
        yield _metadata_line(found.metadata.hard_state)
        if found.metadata.snapshot:
            yield _snapshot_line(found.snapshot) if found.snapshot else "snapshot  damaged, see below"
    if found.log:
        yield from _log_lines(directory, found.log, found.commit_mark, full)
    if found.errors:
        raise StorageError("; ".join(found.errors))


def _identity_lines(identity: Identity) -> Iterator[str]:
    yield f"identity  node {identity.member_id}, incarnation {identity.incarnation.hex()}"
    yield f"          cluster {identity.cluster_id.hex() or 'not known yet'}"
    if identity.joined:
        yield f"          added by entry {identity.joined}"
    for member, address in sorted(identity.members.items()):
        yield f"          member {member} at {address}"
    for member, address in sorted(identity.new_addresses.items()):
        yield f"          member {member} has moved to {address}, which the log does not say yet"


def _metadata_line(state: HardState) -> str:
    vote = f"voted for node {state.voted_for}" if state.voted_for else "no vote"
    return f"metadata  term {state.term}, {vote}, longest promise {state.longest_promise_ms} ms (for a leader's lease)"


def _snapshot_line(snapshot: Contents) -> str:
    last = snapshot.meta.last
    name = snapshot_name(snapshot.meta.last.index)
    content = f"keys: {snapshot.keys}, sessions: {snapshot.sessions}, bytes: {snapshot.size}"
    return f"snapshot  {name}, up to entry {last.index} of term {last.term}; {content}"


def _log_lines(directory: str, log: SegmentedLog, commit_mark: int, full: bool) -> Iterator[str]:
    first, last = log.index.previous.index + 1, log.index.last_index
    size = f"entries: {last - first + 1}, batches: {log.index.batches}, segments: {log.segment_count}"
    yield f"log       {size}, committed at least up to: {max(log.commit_index, commit_mark)}"
    if log.torn_tail:
        yield f"          {log.torn_tail}, which the node will cut off when it starts, unless it is writing it now"
    yield ""
    yield f"{'INDEX':>10} {'TERM':>8}  OPERATION"
    for entry in read_entries(directory, log):
        if isinstance(entry, range):
            yield f"{'':>19}  (a snapshot has replaced the entries {entry[0]} to {entry[-1]} meanwhile)"
            continue
        for operation in describe(entry, full):
            yield f"{entry.index:>10} {entry.term:>8}  {operation}"


def describe(entry: Entry, full: bool = False) -> list[str]:
    """The entry's operations, each as one line of printable text."""
    try:
        if entry.kind is EntryKind.NO_OP:
            return ["NO-OP"]
        if entry.kind is EntryKind.SETTINGS and (version := decode_version(entry.payload)):
            return [f"STATE-VERSION {version}"]  # tools/deploy/scripts/agent.sh looks for this line
        if entry.kind is EntryKind.SETTINGS:
            return ["SETTINGS" if decode_clock_entry(entry.payload) is None else "TICK"]
        if entry.kind is EntryKind.GROUP:
            return [line for part in parts_of(entry) for line in describe(part, full)]
        if entry.kind is EntryKind.RENEWALS:
            return [f"LEASE-RENEW {id:x}" for id in decode_renewals(entry.payload)] or ["TIME"]
        if entry.kind is EntryKind.CONFIGURATION:
            return [f"CONFIGURATION {printable(describe_configuration(decode_configuration(entry.payload)).encode())}"]
        _, guards, _, _, _, all_fields = decode_writes(entry)
        operations = [Operation(Code(fields[0]), *fields[1:]) for fields in all_fields]
        lines = [_line(each, full) + _condition(each, guards or []) for each in operations]
        return lines or ["(a batch without operations)"]
    except ValueError as error:  # Malformed, or not UTF-8
        return [f"({len(entry.payload)} bytes that cannot be decoded: {printable(str(error).encode())})"]


def _condition(operation: Operation, guards: list[Guard]) -> str:
    """Name the tickets that a guarded operation needs."""
    keys = [key for first, last, holds in guards if first <= operation.sequence <= last for key, _, _ in holds]
    return f"  (if held: {' '.join(_quoted(printable(key), _is_odd_word) for key in keys)})" if keys else ""


def _line(operation: Operation, full: bool) -> str:
    row = OPERATIONS[operation.code]
    if operation.code is Code.REQUEST:
        text = escape_controls(describe_request(operation))
        return text if full or len(text) <= SHOWN_BYTES else f"{text[:SHOWN_BYTES]}… ({len(text)} characters)"
    words = [row.name]
    layout = row.layout
    arguments = arguments_of(operation)._asdict()
    if operation.code is Code.PUT and (lease := lease_of_put(operation)):
        words.append(f"--lease={lease:x}")
        if operation.key.startswith(b"--") or operation.value.startswith(b"--"):
            words.append("--")  # marks the end of the options
    words += [f"--{name}={arguments[name]:{'x' if name == 'lease' else 'd'}}" for name in layout.numbers]
    if operation.code is not Code.PUT:
        words += [
            "--tail=" + _value(tail, _is_odd_word, full) for tail in map(arguments.get, layout.names("tail")) if tail
        ]
    is_rest_of_line = [*layout.kinds.values()] == ["key", "value"]
    if layout.kinds:
        words.append(_quoted(printable(operation.key), _is_odd_word))
    for name in layout.names("expected") + layout.names("value", "other"):
        words.append(_value(arguments[name], _has_odd_ends if is_rest_of_line else _is_odd_word, full))
    return " ".join(words)


def _value(data: bytes, is_quoted: Callable[[str], bool], full: bool) -> str:
    if full or len(data) <= SHOWN_BYTES:
        return _quoted(printable(data), is_quoted)
    # Do not cut a UTF-8 character, which has at most four bytes.
    end = next((i for i in range(SHOWN_BYTES, SHOWN_BYTES - 4, -1) if data[i] & 0xC0 != 0x80), SHOWN_BYTES)
    return f"{_quoted(printable(data[:end]), is_quoted)}… ({len(data)} bytes)"


def _quoted(text: str, is_quoted: Callable[[str], bool]) -> str:
    """Put the text in quotes if `is_quoted` says so, or if it has a doubled backslash.

    `printable` doubles each backslash, and the client reads two backslashes as one only within double quotes.
    """
    if not is_quoted(text) and "\\\\" not in text:
        return text
    return '"' + text.replace('"', '\\"') + '"' if "\\" in text else quoted(text)


def _is_odd_word(text: str) -> bool:
    """Whether the text needs quotes to be read as one word."""
    return not text or " " in text or text.startswith(QUOTES)


def _has_odd_ends(text: str) -> bool:
    """Whether the text needs quotes to be read unchanged as the rest of a line."""
    return text != text.strip(" ") or text.startswith(QUOTES) or not text
