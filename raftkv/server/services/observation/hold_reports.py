"""Remembers what clients report about their jobs and locks when they renew their leases.

This is soft state in the memory of the member that serves the renewals. No result of an operation depends on it.
"""

import time
from collections.abc import Container, Iterable
from typing import Final, NamedTuple

from raftkv.common.protocol.requests import REPORT_INTERVAL_S
from raftkv.common.protocol.revisions import to_etcd
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import create_revision_of, lease_of
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import WriteLease
from raftkv.server.services.observation.clients import ClientRecord
from raftkv.wire import raft_pb2 as wire

_VALID_S: Final = 3 * REPORT_INTERVAL_S
"""An older report is ignored: its client is paused or unreachable, or has reported to another leader since."""
_MAX_AGE_MS: Final = 1 << 48


class ReceivedReport(NamedTuple):
    """The fields of a `HoldReport`, and its time of arrival."""

    token: int
    state: wire.HoldReport.State
    age_ms: int
    received_at: float

    @property
    def current_age_ms(self) -> int:
        """The reported age, plus the time since the report arrived."""
        return self.age_ms + int(1000 * (time.monotonic() - self.received_at))


def note_renewals(caller: Caller, client: ClientRecord, ids: Iterable[int], elections: Container[int] = ()) -> None:
    """Record which process renews each lease, and whether the lease is for an election. A lease that comes from a
    snapshot or from an etcd client's grant has neither fact. Safe from any thread."""
    for id in ids:
        lease = caller.state.leases.get(id)
        is_known = lease is None or (lease.process and lease.is_for_election == (id in elections))
        if lease is not None and not is_known and not caller.denial([WriteLease(id)]):
            lease.process = lease.process or client.process
            lease.is_for_election = id in elections


def note_reports(caller: Caller, reports: Iterable[wire.HoldReport]) -> None:
    """Record the reports for the leases that the caller may renew. Safe from any thread."""
    now = time.monotonic()
    for report in reports:
        lease = caller.state.leases.get(report.lease)
        if lease is not None and not caller.denial([WriteLease(report.lease)]):
            lease.report = ReceivedReport(report.token, report.state, min(report.age_ms, _MAX_AGE_MS), now)


def report_of(machine: StateMachine, record: bytes) -> ReceivedReport | None:
    """Return the current report for the hold whose key has this record, if its client has sent one."""
    lease = machine.leases.get(lease_of(record))
    if lease is None or not isinstance(report := lease.report, ReceivedReport):
        return None
    is_same_hold = report.token == to_etcd(create_revision_of(record))
    return report if is_same_hold and time.monotonic() < report.received_at + _VALID_S else None


def describe_holder(machine: StateMachine, name: bytes, record: bytes) -> wire.Hold:
    """Return a `Hold` with the fields that jobs and locks share. `record` is that of the holder's key."""
    report = report_of(machine, record)
    return wire.Hold(
        name=name,
        process=machine.process_of(lease_of(record)),
        lease=lease_of(record),
        token=to_etcd(create_revision_of(record)),
        state=report.state if report else None,
    )
