"""Asks the other members which tokens have been used there, so that a token in use stays valid at all members.

Each member polls the others, instead of being notified by them, because a member that restarts has forgotten all uses
of tokens.
"""

import time
from functools import partial
from typing import Final

from raftkv.common.protocol.member_call import CONNECT_S, MemberCall
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.services.auth.tokens import Tokens
from raftkv.server.services.host import Host
from raftkv.server.services.member_calls import call_member
from raftkv.wire import raft_pb2 as wire

INTERVAL_S: Final = 5.0
_SILENCE_S: Final = 2 * CONNECT_S


class TokenExchange:
    def __init__(self, host: Host, tokens: Tokens) -> None:
        self._host = host
        self._tokens = tokens
        self._asked_at = float("-inf")
        self._calls: dict[int, MemberCall] = {}
        self._pending: set[int] = set()
        """The members whose call has not ended. On a slow link it may take longer than the interval."""
        self._known_until: dict[int, float] = {}
        """Member -> when the last request that it responded to was sent. Single operations on a dict are atomic."""

    def tick(self) -> None:
        """Poll the other members if the interval has passed. Only one thread calls this."""
        auth = self._host.state.auth
        now = time.monotonic()
        if not auth.enabled or now - self._asked_at < min(INTERVAL_S, self._tokens.ttl / 4):
            return
        self._asked_at = now
        membership = self._host.membership
        for member in membership.addresses.keys() - self._pending - {membership.me}:
            self._pending.add(member)
            # Ask for the uses since the last successful poll. Add _SILENCE_S, since the request may take that long to
            # arrive, and the other member measures the period back from its arrival.
            seconds = min(self._tokens.ttl, now - self._known_until.get(member, float("-inf")) + _SILENCE_S)
            request = wire.StatusRequest(tokens_used_within_ms=int(1000 * seconds))
            address = membership.addresses[member]
            done = partial(self._take, member, now)
            self._calls[member] = call_member(self._host, address, "Status", request, done, _SILENCE_S)

    def cancel(self) -> None:
        for call in [*self._calls.values()]:
            call.cancel()

    def _take(self, member: int, asked_at: float, message: bytes, status: RpcError) -> None:
        if status.code is StatusCode.OK:
            # Count the ages back from when the request was sent. Otherwise members could prolong a token by reporting
            # the same use to each other again and again.
            delay = time.monotonic() - asked_at
            uses = wire.StatusReply.FromString(message).token_uses
            self._tokens.add_uses({use.digest: use.age_ms / 1000 + delay for use in uses})
            self._known_until[member] = asked_at
        self._pending.discard(member)
