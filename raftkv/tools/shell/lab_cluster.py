"""Runs GET, SET and STATUS on the nodes of `raftkv lab run`, which the client library does not accept.

Lab nodes have no sessions, so a write that is sent twice would be applied twice. A write is therefore sent again only
after a node has responded that it is not the leader. Each request goes to a node that has just identified itself as a
lab node, so a real cluster gets no write without a session.
"""

from collections.abc import Iterable, Iterator
from concurrent.futures import as_completed
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.client.client import Client, NodeStatus, NotApplied, OutcomeUnknown
from raftkv.client.discovery.known_member import KnownMember
from raftkv.client.discovery.search import Backoff, gave_up
from raftkv.client.errors import NOT_DONE, NOT_READ
from raftkv.client.failures import NO_EFFECT, Cause, member_failure, received_error
from raftkv.client.internal import cluster_of
from raftkv.client.runtime.threads import start
from raftkv.common.protocol.addresses import are_same
from raftkv.common.protocol.lab import LAB_STATUS, LAB_VERSION
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.tools.console.words import UsageError, to_text
from raftkv.tools.shell.command_table import ParsedCommand, find
from raftkv.tools.shell.responses import Value
from raftkv.wire import raft_pb2 as wire

_ONLY: Final = "lab nodes serve only GET key, SET key value and STATUS"
_HELP: Final = {
    "SET": "SET key value   store a text under a key of one word",
    "GET": "GET key         the value of the key, or (nil)",
    "STATUS": "STATUS          the role, the term and the log of each node",
    "HELP": "HELP [command]  the commands that lab nodes serve, or one of them",
    "EXIT": "EXIT            leave the client",
}
_STATUS_TIMEOUT_S: Final = 2.0
_STATUS_FIELDS: Final = (
    "role",
    "term",
    "leader_id",
    "commit_index",
    "applied_index",
    "last_log_index",
    "keys",
    "version",
)


def find_lab(client: Client) -> LabCluster | None:
    """Return the lab cluster at the client's addresses, if there is one. This sends nothing unless the client has
    tried all its addresses, and has found no real node but some other server."""
    members = cluster_of(client).search.members
    if any(member.status is not None or member.failure.kind is Cause.NOT_ASKED for member in members):
        return None
    for member in members:
        is_foreign = member.failure.kind is Cause.NOT_A_NODE
        if is_foreign and not isinstance(status := _status_of(client, member.address), str):
            return LabCluster(status.members)
    return None


class LabCluster:
    """A cluster of lab nodes.

    The methods make their calls through the given client, so closing that client interrupts them.
    """

    def __init__(self, members: Iterable[wire.Member]) -> None:
        self._addresses = {member.id: member.address for member in members}

    def run(self, client: Client, request: ParsedCommand) -> Value:
        """Run a command, and return its response. Raises Error."""
        name = request.command.name
        if name == "HELP":
            return _help(*request.words[:1])
        if name not in ("GET", "SET", "STATUS") or request.options:
            raise NotApplied(f"{_ONLY}; {NOT_DONE}", "UNIMPLEMENTED")
        if name == "STATUS":
            return sorted(self._statuses(client), key=lambda row: row.id)
        if not request.words[0] or b" " in request.words[0]:
            raise UsageError("a key on a lab node is one word")
        if request.words[0] == b"LEADER":
            raise UsageError("a lab node reserves the key LEADER; STATUS shows which node leads")
        try:
            text = " ".join([name, *(word.decode() for word in request.words)])
        except UnicodeDecodeError:
            raise UsageError("a lab node stores only text in UTF-8") from None
        return self._ask_leader(client, text, is_write=name == "SET")

    def _statuses(self, client: Client) -> Iterator[NodeStatus]:
        """Ask all nodes at once, and yield their statuses as they arrive."""
        ids = {start(_status_of, client, address): id for id, address in self._addresses.items()}
        return (self._row(ids[call], call.result()) for call in as_completed(ids))

    def _find_leader(self, client: Client) -> tuple[NodeStatus | None, int]:
        """Return the leader of the latest term, if any, and how many nodes have responded."""
        leader = None
        responding = []
        for row in self._statuses(client):
            if not row.error:
                responding.append(row)
                newest = max(responding, key=lambda each: (each.term, each.role == "leader"))
                leader = newest if newest.role == "leader" else None
            if leader and 2 * len(responding) > len(self._addresses):
                break  # a paused node must not delay each command
        return leader, len(responding)

    def _row(self, id: int, status: wire.StatusReply | str) -> NodeStatus:
        if isinstance(status, str):
            return NodeStatus(id, self._addresses[id], "unreachable", error=status)
        if not are_same({member.id: member.address for member in status.members}, self._addresses):
            return self._row(id, "was started with another list of members")
        return NodeStatus(id, self._addresses[id], **{name: getattr(status, name) for name in _STATUS_FIELDS})

    def _ask_leader(self, client: Client, text: str, is_write: bool) -> Value:
        cluster = cluster_of(client)
        backoff = Backoff()
        deadline = monotonic() + cluster.timeout
        no_effect = NOT_DONE if is_write else NOT_READ
        while True:
            leader, responding = self._find_leader(client)
            problem = f"{responding} of {len(self._addresses)} lab nodes respond, and none leads"
            if leader:
                try:
                    reply = _call(client, leader.address, text, deadline)
                    if reply.success:
                        return "OK" if is_write else reply.data.encode()
                except RpcError as error:
                    code = error.code.name
                    problem = f"node {leader.id}: {error.details}"
                    if error.code is StatusCode.NOT_FOUND:
                        return None
                    if code in (*NO_EFFECT, "RESOURCE_EXHAUSTED"):
                        raise received_error(NotApplied, code, problem, no_effect) from None
                    if is_write:
                        raise received_error(OutcomeUnknown, code, problem, "the write may have been applied") from None
            if not cluster.pause(backoff, deadline):
                raise received_error(NotApplied, "UNAVAILABLE", gave_up(problem, cluster.timeout), no_effect)


def _help(name: bytes = b"") -> str:
    """Describe one command, or all. The usual help has commands and options that lab nodes lack. Raises UsageError."""
    if not name:
        return "\n".join(_HELP.values())
    if (command := find(to_text(name))) is None or command.name not in _HELP:
        raise UsageError(_ONLY)
    return _HELP[command.name]


def _status_of(client: Client, address: str) -> wire.StatusReply | str:
    """Return the status of the lab node at this address, or the reason why there is none."""
    timeout = min(_STATUS_TIMEOUT_S, cluster_of(client).timeout / 2)
    try:
        reply = _call(client, address, LAB_STATUS, monotonic() + timeout)
        status = wire.StatusReply.FromString(b"".join(reply.values))
        if status.version == LAB_VERSION:
            return status
    except RpcError as error:
        if error.code is not StatusCode.INVALID_ARGUMENT:
            return str(member_failure(address, error.code, error.details))
    except DecodeError:
        pass
    return "not a lab node"


def _call(client: Client, address: str, text: str, deadline: float) -> wire.ServeClientReply:
    request = wire.ServeClientRequest(request=text)
    response = cluster_of(client).call(KnownMember(address), "ServeClient", request, deadline)
    return wire.ServeClientReply.FromString(response)
