"""Keeps the members' IP addresses, which are trusted whatever TRUSTED_NETWORKS says (services/auth/trust.py).

Host names are resolved in the background: a lookup may hang, so no call waits for one. A failed lookup keeps the
previous result, or an outage of the name server would split the cluster.

Only exact addresses count, also with IPv6: hosting providers share a /64 among their customers.
"""

import socket
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final

from raftkv.common.protocol.addresses import canonical
from raftkv.common.protocol.networks import IpAddress, parse_ip
from raftkv.common.rpc.sockets import connecting
from raftkv.common.system import clock
from raftkv.common.system.threads import new_thread
from raftkv.core.replica.replica import ReplicaStatus
from raftkv.server.node.member_addresses import MemberAddresses
from raftkv.server.peers.membership import Membership

_INTERVAL_S: Final = 60.0
"""How often a name is resolved, so that its former addresses stop being trusted."""
_PAUSE_S: Final = 1.0
"""The least time between two lookups of a name. Any caller can cause one, by claiming to be a member."""


class MemberHosts:
    """Implements `trust.MemberHosts`, which is safe from any thread, and is a part of `Ticks`."""

    def __init__(
        self,
        addresses: MemberAddresses,
        membership: Callable[[], Membership],
        status: Callable[[], ReplicaStatus],
        introduced: Sequence[str],
    ) -> None:
        """`introduced` has the addresses that the node has learned when it joined, or from its command line."""
        self._addresses = addresses
        self._membership = membership
        self._status = status
        self._introduced = introduced
        self._known: frozenset[IpAddress] = frozenset()
        """The members' IP addresses at the last tick, so that most calls need only one set lookup."""
        self._former: frozenset[str] = frozenset()
        """The hosts of all members that this node has known, including the present ones."""
        self._resolved: dict[str, Sequence[str]] = {}
        """Name -> its IP addresses. Single operations on a dict are atomic."""
        self._lookups: dict[str, tuple[threading.Thread, float]] = {}
        """Name -> its last lookup, and when that began."""
        self._is_stale = False

    def includes(self, host: str) -> bool:
        address = _ip_of(host)
        return address in self._known or address in self._ips_of(self._present())

    def once_included(self, host: str) -> bool:
        return _ip_of(host) in self._ips_of(self._former)

    def refresh(self) -> None:
        self._is_stale = True
        self._addresses.refresh()

    @property
    def has_work(self) -> bool:
        return self._is_stale

    def tick(self) -> None:
        membership = self._membership()
        present = self._present()
        self._known = self._ips_of(present)
        self._former |= {*present, *map(_host_of, (*(membership.founders or {}).values(), *membership.former_peers))}
        is_stale, self._is_stale = self._is_stale, False
        for host in self._former:
            if _ip_of(host) is None:
                self._look_up_if_due(host, _PAUSE_S if is_stale else _INTERVAL_S)
        self._use_own_address()

    def _present(self) -> list[str]:
        membership = self._membership()
        addresses = [*membership.addresses.values(), *self._addresses.heard()]
        for member in membership.addresses:
            addresses += membership.fallback_addresses_of(member)
        if not self._status().has_caught_up:  # its log may not have the present members yet
            addresses += self._introduced
        return [*map(_host_of, addresses)]

    def _ips_of(self, hosts: Iterable[str]) -> frozenset[IpAddress]:
        found = (ip for host in hosts for ip in self._resolved.get(host, (host,)))
        return frozenset(filter(None, map(_ip_of, found)))

    def _look_up_if_due(self, name: str, interval: float) -> None:
        now = clock.now()
        if name in self._lookups:
            thread, began = self._lookups[name]
            if thread.is_alive() or now < began + interval:
                return
        thread = new_thread("resolve", self._look_up, name)
        self._lookups[name] = thread, now
        with suppress(RuntimeError):  # the system can't start another thread
            thread.start()

    def _look_up(self, name: str) -> None:
        with suppress(OSError, UnicodeError):
            places = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
            self._resolved[name] = [str(place[4][0]) for place in places]

    def _use_own_address(self) -> None:
        """Bind the connections to other members to this member's listed address, since that is the address that they
        trust. A program that embeds the node keeps the system's choice for its other connections.
        """
        membership = self._membership()
        own = _host_of(membership.address_of(membership.me))
        connecting.connect_from(self._resolved.get(own, (own,)), self.includes)


@lru_cache(1024)
def _host_of(address: str) -> str:
    return canonical(address).rpartition(":")[0]


_ip_of: Final = lru_cache(1024)(parse_ip)
