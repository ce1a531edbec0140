"""Asks all members for their status, metrics, settings and clocks, which the checks of DOCTOR then examine."""

__lazy_modules__ = ["raftkv.client.client", "raftkv.server.config"]

import re
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from raftkv.client.access.relay import RelayAddress
from raftkv.client.administration import Administration, NodeStatus, without_vote, witnesses
from raftkv.client.client import Client
from raftkv.client.discovery.known_member import KnownMember
from raftkv.client.discovery.routes import ATTEMPTS_PER_MEMBER
from raftkv.client.failures import NO_FAILURE, MemberFailure, member_failure, too_old
from raftkv.client.internal import cluster_of
from raftkv.client.runtime.threads import start
from raftkv.common.protocol.metric_table import check_declared
from raftkv.common.protocol.versions import is_too_old
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.config import NodeConfig
from raftkv.wire.raft_pb2 import StatusReply, StatusRequest

PAUSE_S: Final = 1.0
"""The pause between two status calls to a member. The times in the two responses show how fast its clock runs."""
_CLIENTS: Final = 100

type CallStatus = Callable[[int, StatusRequest], bytes]
"""Calls `Status` of the member with an id, or raises RpcError."""


@dataclass(frozen=True, slots=True)
class ClockReading:
    """A member's clocks. The member has read them at some moment between `asked` and `responded`."""

    asked: float
    """When the request was sent, by this process's monotonic clock."""
    responded: float
    time: float
    """The member's wall clock, in seconds since 1970."""
    steady: float
    """The member's clock for leases, in seconds."""


@dataclass(frozen=True, slots=True)
class ExaminedMember:
    """A member, as this program sees it."""

    id: int
    """The member's id; 0 if it is not known, because no member has responded."""
    address: str
    reply: StatusReply = field(default_factory=StatusReply)
    """The member's status; empty if it does not respond."""
    failure: MemberFailure = NO_FAILURE
    """Why the member does not respond."""
    clocks: Sequence[ClockReading] = ()
    """Two readings of the member's clocks, `PAUSE_S` apart; empty if the member does not respond."""
    relayed_by: str = ""
    """The address of the member through which this leader has responded, if it cannot be reached directly."""

    @property
    def name(self) -> str:
        return f"member {self.id} ({self.address})" if self.id else self.address

    @property
    def error(self) -> str:
        """The reason of `failure`, for people."""
        return self.failure.reason

    @property
    def is_stalled(self) -> bool:
        """Whether the member has been waiting for its disk for several seconds."""
        return bool(self.reply.disk.stalled_ms)

    def metric(self, name: str, default: float = 0.0, /, **labels: object) -> float:
        """The value of a metric, or `default` if the member does not report it. Raises LookupError if the metric is not
        declared with these labels: otherwise a misspelled name would look like a healthy member."""
        check_declared(name, labels)
        return self.metrics.get(_sample_key(name, labels), default)

    def recent_metric(self, name: str, /, **labels: object) -> float:
        """Like `metric`, for `recent`."""
        check_declared(name, labels)
        return self.recent.get(_sample_key(name, labels), 0.0)

    def labelled(self, name: str, label: str) -> dict[str, float]:
        """Return the nonzero values of a metric by the value of `label`. Raises LookupError like `metric`."""
        check_declared(name, [label])
        pattern = re.compile(rf'{name}{{{label}="(.*)"}}')
        return {found[1]: value for key, value in self.metrics.items() if value and (found := pattern.fullmatch(key))}

    def shortage(self, name: str) -> dict[int, str]:
        """Return, by member id, which resource (memory or disk) the labels of the metric `name` report as scarce.

        Raises LookupError like `metric`.
        """
        check_declared(name, ["member", "resource"])
        pattern = re.compile(rf'{name}{{member="(\d+)",resource="(\w+)"}}')
        return {int(found[1]): found[2] for key in self.metrics if (found := pattern.fullmatch(key))}

    def derives(self, key: str) -> bool:
        """Return whether this size limit is unset, and so derived from the machines' sizes."""
        return key in self.reply.examination.deployment.derived_settings

    @property
    def metrics(self) -> Mapping[str, float]:
        return self.reply.examination.metrics

    @property
    def recent(self) -> Mapping[str, float]:
        """The durations of the last five minutes, and the counts of the last hour (`Examination.recent`)."""
        return self.reply.examination.recent

    @property
    def settings(self) -> Mapping[str, str]:
        """The numeric and boolean settings that differ from their defaults."""
        return self.reply.examination.settings

    @property
    def uses_lease(self) -> bool:
        """Whether it serves reads under a lease when it leads."""
        return self.reply.reads == "lease"

    def setting(self, key: str) -> float:
        """Return the value of a numeric setting, or its default."""
        return float(self.settings.get(key) or getattr(NodeConfig(), key.lower()))


def _sample_key(name: str, labels: Mapping[str, object]) -> str:
    listed = ",".join(f'{label}="{value}"' for label, value in sorted(labels.items()))
    return f"{name}{{{listed}}}" if labels else name


@dataclass(frozen=True, slots=True)
class ExaminedCluster:
    members: Sequence[ExaminedMember]
    client: Client | None = None
    """The client for checks that read data, such as the names of prefixes. A node's web page has none, since users with
    different rights share its report."""
    only_removed: str = ""
    """A text for people if only removed members respond; otherwise empty."""

    @property
    def responding(self) -> list[ExaminedMember]:
        return [member for member in self.members if member.reply.role]

    @property
    def silent(self) -> list[ExaminedMember]:
        return [member for member in self.members if not member.reply.role]

    @property
    def newest(self) -> ExaminedMember:
        """The leader, or else the member with the highest term."""

        def rank(member: ExaminedMember) -> tuple[bool, bool, int, int]:
            return member.reply.serving, member.reply.role == "leader", member.reply.term, member.reply.last_log_index

        return max(self.responding, key=rank, default=ExaminedMember(0, ""))

    @property
    def leader(self) -> ExaminedMember | None:
        """The member that serves reads and writes."""
        return self.newest if self.newest.reply.serving else None

    @property
    def out_of_reach(self) -> list[ExaminedMember]:
        """The members that do not respond to this program, although another member is in contact with them."""
        seen = set(witnesses([member.reply for member in self.responding]))
        return [member for member in self.silent if member.id in seen]

    @property
    def hidden_leader(self) -> ExaminedMember | None:
        """The leader, if this program knows of it only from a follower."""
        followed = {member.reply.leader_id for member in self.responding if self.newest.reply.role != "leader"}
        return next((member for member in self.out_of_reach if member.id in followed), None)

    @property
    def voters(self) -> set[int]:
        return {member.id for member in self.newest.reply.members if not member.is_learner}

    @property
    def wiped(self) -> list[ExaminedMember]:
        """The voters that respond, but whose votes do not count, because they have come back without their data."""
        ids = without_vote([member.reply for member in self.responding])
        return [member for member in self.responding if member.id in ids]


def examine_cluster(client: Client) -> ExaminedCluster:
    """Examine all members. Takes a little longer than `PAUSE_S`, and a second more if a member does not respond."""
    members = ask_members(client, partial(examine, names_clients=True))
    view = ExaminedCluster(members, client, cluster_of(client).search.only_removed())
    if view.leader is not None and view.leader.is_stalled:
        return replace(view, client=None)  # each check that reads data would wait for its timeout
    return view


def ask_members(client: Client, ask: Callable[[int, str, CallStatus], ExaminedMember]) -> list[ExaminedMember]:
    """Call `ask` with the id and the address of each member that responds, all at the same time."""
    cluster = cluster_of(client)
    statuses = Administration(cluster).status_and_failures()
    rows = [row for row, _ in statuses]
    members = cluster.search.members
    # A node that was started with a wrong id claims the id of another member. The node at the listed address wins.
    listed = {(row.id, row.address) for row in rows}
    responding = [(m.status.id, m) for m in members if m.status and not m.error]
    known = dict(sorted(responding, key=lambda each: (each[0], each[1].address) in listed))
    known |= {row.id: KnownMember(RelayAddress(row.relayed_by), row.id) for row in rows if row.relayed_by}

    def call(id: int, request: StatusRequest) -> bytes:
        deadline = time.monotonic() + cluster.timeout
        for _ in range(ATTEMPTS_PER_MEMBER * len(rows)):
            data = cluster.call(known[id], "Status", request, deadline)
            if StatusReply.FromString(data).id == id:
                return data
        raise RpcError(StatusCode.UNAVAILABLE, "other members respond at its address")

    def look_at(row: NodeStatus, failure: MemberFailure) -> ExaminedMember:
        if row.role == "unreachable" or row.id not in known:
            return ExaminedMember(row.id, row.address, failure=failure)
        return replace(ask(row.id, row.address, call), relayed_by=row.relayed_by)

    return [each.result() for each in [start(look_at, row, failure) for row, failure in statuses]]


def examine(id: int, address: str, call: CallStatus, names_clients: bool = False) -> ExaminedMember:
    """Call a member's `Status` twice, `PAUSE_S` apart, and return the result.

    With `names_clients`, it also asks for the certificates and the load, which depend on the caller's rights.
    """
    clocks: list[ClockReading] = []
    try:
        for pause in (0.0, PAUSE_S):
            time.sleep(pause)
            asked = time.monotonic()
            wants_clients = names_clients and bool(clocks)
            request = StatusRequest(examine=True, certificates=wants_clients, clients=_CLIENTS * wants_clients)
            reply = StatusReply.FromString(call(id, request))
            if is_too_old(reply.version):
                return ExaminedMember(id, address, failure=too_old(reply.version))
            found = reply.examination
            clocks.append(ClockReading(asked, time.monotonic(), found.time_us / 1e6, found.steady_us / 1e6))
    except RpcError as error:
        return ExaminedMember(id, address, failure=member_failure(address, error.code, error.details))
    return ExaminedMember(id, address, reply, clocks=clocks)
