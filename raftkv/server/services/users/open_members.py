"""Finds the members at which a client could act as a member, and so get around the users' permissions.

Members do not log in. Only their certificates, or a port that clients can't reach, tell them from clients.
"""

import threading
from collections.abc import Callable
from typing import Final

from raftkv.common.rpc.errors import RpcError
from raftkv.server.services.auth.callers import NO_RIGHTS
from raftkv.server.services.host import Host, RunInBackground
from raftkv.server.services.member_calls import call_member
from raftkv.server.services.steps import Steps, in_background
from raftkv.wire import raft_pb2 as wire

_SILENCE_S: Final = 1.0


def has_open_member(host: Host, run_in_background: RunInBackground) -> Steps[bool]:
    """Whether any member that responds accepts members without a certificate at a port that it shares with clients,
    and can be reached from other machines. All members are asked, since their settings differ during a change."""
    yield in_background(run_in_background)
    if _is_open(host.monitor.examine(NO_RIGHTS)):
        return True
    peers = [address for member, address in host.membership.addresses.items() if member != host.member_id]
    replies = (yield lambda respond: _examine(host, peers, respond)) if peers else []
    return any(_is_open(reply.examination) for reply in replies)


def _examine(host: Host, addresses: list[str], respond: Callable[[list[wire.StatusReply]], None]) -> None:
    """Ask these members at the same time. The reply of a member that has failed is empty."""
    replies: list[wire.StatusReply] = []
    lock = threading.Lock()

    def add(message: bytes, _: RpcError) -> None:
        with lock:
            replies.append(wire.StatusReply.FromString(message))
            is_last = len(replies) == len(addresses)
        if is_last:
            respond(replies)

    for address in addresses:
        call_member(host, address, "Status", wire.StatusRequest(examine=True), add, _SILENCE_S)


def _is_open(member: wire.Examination) -> bool:
    return member.is_open and not (member.has_member_tls or member.deployment.has_member_port)
