"""Decides whether this member reads under a lease when it leads, or lets a majority confirm each read (LEASES).

A hypervisor can pause a machine together with its clocks. A leader there would resume with a lease that looks valid,
although the others have elected a successor. So under `auto`, a member uses the lease only if its machine is physical,
or if all members share that machine, and therefore its pauses.

The second condition can end. The member then gives up the lease until its next start, and asks for no more promises.
"""

import logging

from raftkv.common.protocol.addresses import is_loopback
from raftkv.common.system import machine
from raftkv.core.raft.core import Raft
from raftkv.server.config import NodeConfig
from raftkv.server.peers.membership import Membership
from raftkv.server.peers.registry import PeerRegistry

log = logging.getLogger("raftkv")


def initial_reason(config: NodeConfig) -> str:
    """Return `Config.lease_reason` for a node that starts. `LeaseGuard` has yet to check the members."""
    if config.leases != "auto":
        return f"LEASES is {config.leases}"
    return "its machine is physical" if machine.is_physical() else "all members are on one machine"


class LeaseGuard:
    """Ends the use of the lease once a member may be on another machine. Only for the holder of the replica's lock."""

    def __init__(self, config: NodeConfig, raft: Raft, peers: PeerRegistry) -> None:
        self._raft = raft
        self._peers = peers
        self._needs_one_machine = config.leases == "auto" and not machine.is_physical()
        self._membership: Membership | None = None
        self._remote_peer = 0
        """These two are the values of the `PeerRegistry` at the last review."""
        self._logged_reason = ""
        self._check()

    def review(self) -> None:
        """Call this after each round. A new member begins as a learner, so it gets its vote only in a later round."""
        if self._membership is self._peers.membership and self._remote_peer == self._peers.remote_peer:
            return
        self._membership = self._peers.membership
        self._remote_peer = self._peers.remote_peer  # before the check, since another thread sets it
        self._check()
        config = self._raft.config
        if config.lease_reason != self._logged_reason:
            self._logged_reason = config.lease_reason
            way = "serves reads under a lease" if config.lease_duration else "lets a majority confirm each read"
            log.info("%s when it leads, since %s", way, config.lease_reason)

    def _check(self) -> None:
        if self._needs_one_machine and (sign := self._sign_of_another_machine()):
            self._needs_one_machine = False
            self._raft.give_up_lease(f"its machine may be virtual, and {sign}")

    def _sign_of_another_machine(self) -> str:
        if self._peers.remote_peer:  # a tunnel or a proxy can put it at a loopback address
            return f"node {self._peers.remote_peer} has called from another machine"
        membership = self._peers.membership
        if self._raft.configuration.members == {membership.me}:
            return ""
        # Earlier addresses count, since a member that moves stays where it is until it is restarted. Host names are not
        # resolved: the result could change, or differ between the members.
        for member in sorted(membership.addresses):
            for address in membership.all_addresses_of(member):
                if not is_loopback(address):
                    return f"{address} is not a loopback address"
        return ""
