"""Asks a cluster about its clients and their holds, for DOCTOR and the commands CLIENTS, LOCKS and QUEUES."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from raftkv.client.internal import run_on_store
from raftkv.protocol.client_identity import as_text, describe_client
from raftkv.protocol.operations import MAX_PROCESS_BYTES
from raftkv.wire import raft_pb2 as wire

if TYPE_CHECKING:
    from raftkv.client.client import Client  # which a node does not need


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

    @property
    def denials(self) -> str:
        who = describe_client(self.address, self.host, self.pid, self.program, self.library)
        user = f" as user {self.user!r}" if self.user else ""
        count = "1 operation" if self.denied == 1 else f"{self.denied} operations"
        return f"{who} was denied {count}{user}, last {show_age(self.denied_age)} ago: {self.last_denied}"


def merge_clients(loads: Iterable[wire.Load]) -> list[ClientRow]:
    """Add up what several members say of each process. The busiest comes first."""
    groups: dict[tuple[str, str, str, int, str, str], list[wire.Load.Client]] = {}
    for each in (client for load in loads for client in load.clients):
        groups.setdefault((each.user, each.address, each.host, each.pid, each.program, each.library), []).append(each)
    rows = []
    for identity, group in groups.items():
        last = min(group, key=lambda each: (not each.denied, each.denied_age_s))
        reads, writes, errors, denied = (
            round(sum(getattr(each, name) for each in group), 2) for name in ("reads", "writes", "errors", "denied")
        )
        rows.append(ClientRow(*identity, reads, writes, errors, denied, last.last_denied, round(last.denied_age_s, 1)))
    return sorted(rows, key=lambda row: -row.reads - row.writes)


def read_queues(client: Client, name: bytes = b"", holds: int = 1) -> Sequence[wire.QueuesResponse.Queue]:
    """The arguments are as in `QueuesRequest`."""
    return run_on_store(client, lambda store: store.queues(name, holds))


def read_locks(client: Client, request: wire.LocksRequest) -> wire.LocksResponse:
    return run_on_store(client, lambda store: store.locks(request))


def longest_locks(client: Client) -> Sequence[wire.Hold]:
    return read_locks(client, wire.LocksRequest(longest=True)).holds


def show_process(process: bytes, program: str = "") -> str:
    return as_text(process, MAX_PROCESS_BYTES) + (f" ({program})" if program else "")


def show_state(hold: wire.Hold) -> str:
    """Return what the holder has reported, such as "running"; empty if it has reported no known state."""
    is_known = hold.state and hold.state in wire.HoldReport.State.values()
    return wire.HoldReport.State.Name(hold.state).lower() if is_known else ""


def show_hold(holder: str, seconds: float, is_lower_bound: bool = False) -> str:
    return f"held for {'at least ' * is_lower_bound}{show_age(seconds)} by {holder or 'an unknown process'}"


def show_age(seconds: float) -> str:
    return f"{int(seconds)} s" if seconds < 600 else f"{int(seconds / 60)} min"
