"""Asks a cluster about its queues and locks, for DOCTOR and the commands LOCKS and QUEUES."""

__lazy_modules__ = ["raftkv.client.client"]

from collections.abc import Sequence

from raftkv.client.client import Client
from raftkv.client.internal import run_on_store
from raftkv.wire import raft_pb2 as wire


def read_queues(client: Client, name: bytes = b"", holds: int = 1) -> Sequence[wire.QueuesResponse.Queue]:
    """Return the queue `name`, or all queues that the caller may read, each with at most `holds` of its holds."""
    return run_on_store(client, lambda store: store.queues(name, holds))


def read_locks(client: Client, request: wire.LocksRequest) -> wire.LocksResponse:
    return run_on_store(client, lambda store: store.locks(request))


def longest_locks(client: Client) -> Sequence[wire.Hold]:
    return read_locks(client, wire.LocksRequest(longest=True)).holds


def show_state(hold: wire.Hold) -> str:
    """Return what the holder has reported, such as "running"; empty if it has reported no known state."""
    is_known = hold.state and hold.state in wire.HoldReport.State.values()
    return wire.HoldReport.State.Name(hold.state).lower() if is_known else ""


def show_hold(holder: str, seconds: float, is_lower_bound: bool = False) -> str:
    return f"held for {'at least ' * is_lower_bound}{show_age(seconds)} by {holder or 'an unknown process'}"


def show_age(seconds: float) -> str:
    return f"{int(seconds)} s" if seconds < 600 else f"{int(seconds / 60)} min"
