"""Tells the operator when a member's host name has another IP address than the one on which its node listens.

A node that listens on a name binds the name's addresses once, at its start. If DHCP then changes them, nobody can reach
the node. The name is looked up again only while the member is cut off, and by a thread of its own, since a lookup may
hang.
"""

import math
import socket
import threading
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final

from raftkv.common.protocol.addresses import is_numeric
from raftkv.common.rpc.sockets.listening import show_host
from raftkv.common.system import clock
from raftkv.common.system.threads import new_thread
from raftkv.core.raft.core import Raft
from raftkv.core.raft.reachability import is_leader_unreachable
from raftkv.server.peers.wait_log import WaitLog

_LOOKUP_INTERVAL_S: Final = 5.0
"""The time until the first lookup, which an ordinary election does not reach, and between two lookups."""


class OwnName:
    """A part of `Ticks`."""

    def __init__(self, raft: Raft, listens_at: Iterable[str], hosts: Collection[str]) -> None:
        """`listens_at` has each `host:port` on which the node listens for members, and `hosts` their IP addresses."""
        self._raft = raft
        self._addresses = [each for each in listens_at if not each.startswith(":") and not is_numeric(each)]
        self._hosts = hosts
        self._look_up_at = math.inf
        self._lookup: threading.Thread | None = None
        self._problem = ""
        self._log = WaitLog()

    @property
    def has_work(self) -> bool:
        """Whether the member listens on a name, and is cut off."""
        raft = self._raft
        return bool(self._addresses) and (not raft.leader_id or is_leader_unreachable(raft))

    def tick(self) -> None:
        now = clock.now()
        if not self.has_work:
            self._look_up_at = math.inf
            self._problem = ""
        elif self._look_up_at == math.inf:
            self._look_up_at = now + _LOOKUP_INTERVAL_S
        elif now >= self._look_up_at and not (self._lookup and self._lookup.is_alive()):
            self._look_up_at = now + _LOOKUP_INTERVAL_S
            self._lookup = new_thread("resolve", self._look_up)
            with suppress(RuntimeError):  # the system can't start another thread
                self._lookup.start()
        self._log.update(self._problem, now)

    def _look_up(self) -> None:
        self._problem = next(filter(None, map(self._describe_change, self._addresses)), "")

    def _describe_change(self, address: str) -> str:
        name, _, port = address.rpartition(":")
        try:
            found = {show_host(place[4]) for place in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)}
        except OSError:
            return ""  # the other members' logs say that they cannot resolve it
        if not found.isdisjoint(self._hosts):
            return ""
        return (
            f"its host name {name} now has the address {', '.join(sorted(found))}, but it still listens on "
            f"{', '.join(self._hosts)}: restart this node; with --listen :{port} it follows such changes by itself"
        )
