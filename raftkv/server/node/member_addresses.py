"""Knows at which addresses the members are, for TLS (rpc/tls/members.py) and the trusted networks (member_hosts.py).

The log alone is not enough. A node that joins has no log yet, and a node that was down may not know its new leader,
from which it would have to get the entries that name this leader. So the node also asks the members that it knows.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from raftkv.client.errors import NotApplied
from raftkv.common.system.threads import new_thread
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.server.peers.bootstrap.drivers.joining import RemotePeers
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.transport.status_poll import status_for_peers

_VALID_S: Final = 10.0
"""How long the addresses that other members have reported stay valid. They have to expire, since a member may be
removed."""
_PAUSE_S: Final = 2.0
"""The least time between two polls of the members."""


class MemberAddresses:
    """The addresses at which members may be. Safe from any thread, but only one thread may call `refresh`."""

    def __init__(
        self, membership: Callable[[], Membership], status: Callable[[], ReplicaStatus], introduced: Sequence[str]
    ) -> None:
        """`introduced` has the addresses that the node has learned when it joined."""
        self._membership = membership
        self._status = status
        self._introduced = introduced
        self._heard = introduced, time.monotonic() + _VALID_S
        """The addresses that other members have named, and until when they count."""
        self._not_before = 0.0

    def addresses(self) -> list[str]:
        membership = self._membership()
        known = [address for member in membership.addresses for address in membership.all_addresses_of(member)]
        return [*known, *self.heard()]

    def heard(self) -> Sequence[str]:
        """Return the addresses that other members have named lately."""
        addresses, until = self._heard
        return addresses if time.monotonic() < until else ()

    def refresh(self) -> None:
        if time.monotonic() >= self._not_before:
            self._not_before = time.monotonic() + _PAUSE_S
            with suppress(RuntimeError):  # the system can't start another thread
                new_thread("addresses", self._ask).start()

    def describe(self) -> bytes:
        status = status_for_peers(self._membership(), self._status())
        return status.SerializeToString() if status.cluster_id and status.committed_members else b""

    def _ask(self) -> None:
        membership = self._membership()
        addresses = dict.fromkeys([*membership.addresses.values(), *self._introduced])
        with suppress(NotApplied):
            replies = RemotePeers(membership.tls, membership.transport).statuses(addresses).values()
            if ours := [reply for reply in replies if membership.cluster_id in (b"", reply.cluster_id)]:
                newest = max(ours, key=lambda reply: (reply.commit_index, reply.last_log_index))
                self._heard = [member.address for member in newest.members], time.monotonic() + _VALID_S
