"""The command CLIENTS. It asks all members, since each serves clients of etcd's API."""

__lazy_modules__ = ["raftkv.tools.doctor.client_load", "raftkv.tools.doctor.view"]

from typing import Final

from raftkv.client.client import Client
from raftkv.client.errors import NotApplied
from raftkv.client.failures import Cause, member_failure
from raftkv.common.rpc.errors import RpcError
from raftkv.tools.doctor.client_load import describe_denials, merge_clients, merge_programs
from raftkv.tools.doctor.view import CallStatus, ExaminedMember, ask_members
from raftkv.tools.shell.responses import BusyKey, ClientList
from raftkv.wire import raft_pb2 as wire

CLIENTS_SHOWN: Final = 20
PROCESSES_SHOWN: Final = 3
_KEYS_SHOWN: Final = 10
_MAX_ASKED: Final = 1 << 20
"""How many processes each member is asked to list. The number is huge, since a program's totals need all its
processes."""
_ATTEMPTS: Final = 3
"""How often the members are asked while the leader is missing. An overloaded leader responds late, and it has most of
the clients."""


def clients(client: Client, limit: int | None = None) -> ClientList:
    """List the busiest programs and keys. `limit` applies to the programs, and to the processes of each."""

    def ask(id: int, address: str, call: CallStatus) -> ExaminedMember:
        request = wire.StatusRequest(clients=_MAX_ASKED)
        try:
            reply = wire.StatusReply.FromString(call(id, request))
        except RpcError as error:
            return ExaminedMember(id, address, failure=member_failure(address, error.code, error.details))
        return ExaminedMember(id, address, reply)

    for _ in range(_ATTEMPTS):
        members = ask_members(client, ask)
        leader = max((member.reply for member in members), key=lambda reply: reply.term).leader_id
        if not leader or any(member.reply.role == "leader" for member in members):
            break
    loads = [member.reply.load for member in members if member.reply.HasField("load")]
    missing = [
        f"{member.name}{', which leads and has most of them' * (0 < leader == member.id)}: {member.error}"
        for member in members
        if not member.reply.HasField("load")
    ]
    if not loads:
        advice = next((f"; {member.failure.advice}" for member in members if member.failure.advice), "")
        needs_login = any(member.failure.kind is Cause.TOKEN_REFUSED for member in members)
        code = "UNAUTHENTICATED" if needs_login else "UNAVAILABLE"
        raise NotApplied(f"no member has listed its clients: {'; '.join(missing)}{advice}", code)
    rows = merge_clients(loads)
    programs = merge_programs(rows, PROCESSES_SHOWN if limit is None else limit)
    limit = CLIENTS_SHOWN if limit is None else limit
    shown = rows[:limit] + [row for row in rows[limit:] if row.denied][:limit]
    uncounted = sum(load.more_clients for load in loads)
    return ClientList(
        clients=shown,
        more_clients=len(rows) - len(shown) + uncounted,
        keys=_merge_keys(loads)[:_KEYS_SHOWN],
        missing=missing,
        programs=programs[:limit],
        more_programs=len(programs[limit:]),
        uncounted=uncounted,
        denials=describe_denials(rows)[: max(limit, CLIENTS_SHOWN)],
    )


def _merge_keys(loads: list[wire.Load]) -> list[BusyKey]:
    groups: dict[bytes, list[wire.Load.Key]] = {}
    for each in (key for load in loads for key in load.keys):
        groups.setdefault(each.key, []).append(each)
    keys = [
        BusyKey(key, round(sum(each.rate for each in group), 1), max(group, key=lambda each: each.rate).client)
        for key, group in groups.items()
    ]
    return sorted(keys, key=lambda each: -each.rate)
