"""Adds up what the members report about their clients, by process and by program, for CLIENTS and DOCTOR."""

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from raftkv.common.protocol.client_identity import BYTES_PER_OPERATION, Program, describe_client
from raftkv.tools.doctor.applications import show_age
from raftkv.wire import raft_pb2 as wire

_SUMMED: Final = ("reads", "writes", "errors", "denied", "request_bytes", "response_bytes")


class ClientRow(NamedTuple):
    """A process, with the fields of `Load.Client` (raft.proto)."""

    user: str
    address: str
    host: str
    pid: int
    program: str
    library: str
    reads: float
    writes: float
    errors: float
    denied: int
    last_denied: str
    denied_age: float
    request_bytes: float
    response_bytes: float


class ProgramRow(NamedTuple):
    """The totals of all processes of one user and program."""

    user: str
    program: str
    reads: float
    writes: float
    errors: float
    denied: int
    request_bytes: float
    response_bytes: float
    process_count: int
    processes: list[ClientRow]
    """The program's busiest processes."""


def merge_clients(loads: Iterable[wire.Load]) -> list[ClientRow]:
    """Add up what several members say of each process. The busiest comes first."""
    groups: dict[tuple[str, str, str, int, str, str], list[wire.Load.Client]] = {}
    for each in (client for load in loads for client in load.clients):
        groups.setdefault((each.user, each.address, each.host, each.pid, each.program, each.library), []).append(each)
    rows = []
    for identity, group in groups.items():
        last = min(group, key=lambda each: (not each.denied, each.denied_age_s))
        age = round(last.denied_age_s, 1)
        rows.append(ClientRow(*identity, last_denied=last.last_denied, denied_age=age, **_totals(group)))
    return sorted(rows, key=_load, reverse=True)


def merge_programs(rows: Iterable[ClientRow], listed: int) -> list[ProgramRow]:
    """Add up the processes of each program, and keep the first `listed` of them. The busiest program comes first."""
    programs = [
        ProgramRow(*program, process_count=len(group), processes=group[:listed], **_totals(group))
        for program, group in _by_program(rows).items()
    ]
    return sorted(programs, key=_load, reverse=True)


def describe_denials(rows: Iterable[ClientRow]) -> list[str]:
    """Return a line for each program that was denied access. The most recent denial comes first."""
    denied = sorted((row for row in rows if row.denied), key=lambda row: row.denied_age)
    lines = []
    for program, group in _by_program(denied).items():
        last = group[0]
        total = sum(row.denied for row in group)
        who = describe_client(last.address, last.host, last.pid, last.program, last.library)
        count = "1 operation" if total == 1 else f"{total} operations"
        user = f" as user {program.user!r}" if program.user else ""
        what = f"denied {count}{user}, last {show_age(last.denied_age)} ago: {last.last_denied}"
        if len(group) == 1:
            lines.append(f"{who} was {what}")
        else:
            lines.append(f"{len(group)} processes of {program.name} were {what}, by {who}")
    return lines


def _by_program(rows: Iterable[ClientRow]) -> dict[Program, list[ClientRow]]:
    groups: dict[Program, list[ClientRow]] = {}
    for row in rows:
        groups.setdefault(Program.of(row.user, row.program, row.library), []).append(row)
    return groups


def _totals(group: Sequence[wire.Load.Client | ClientRow]) -> dict[str, Any]:
    return {name: round(sum(getattr(each, name) for each in group), 2) for name in _SUMMED}


def _load(row: ClientRow | ProgramRow) -> float:
    return row.reads + row.writes + (row.request_bytes + row.response_bytes) / BYTES_PER_OPERATION
