"""Keeps track of the peers: their ids and their addresses.

A node uses the latest configuration in its log, committed or not (dissertation, 4.1). When it changes, `PeerRegistry`
updates the membership and the senders. There is one sender for each peer, and a second one while the peer moves to a
new address.

Only the thread that holds the replica's lock may call the methods, except `reported_versions` and
`senders_in_use`, which any thread may call. Any thread may read `membership`, a frozen object that is replaced as a
whole.
"""

import logging
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import chain, pairwise

from raftkv.common.protocol.addresses import canonical, is_numeric
from raftkv.common.rpc.tls.client import Connector
from raftkv.common.rpc.transports import BUILTIN
from raftkv.core.raft.configuration import ChangeRefused, Relocate, changed
from raftkv.core.raft.core import NotLeaderError, Raft
from raftkv.core.raft.member import Leader
from raftkv.core.raft.messages import RequestVoteReply
from raftkv.core.raft.types import Configuration
from raftkv.core.replica.inputs import Input
from raftkv.core.storage.interface import Identity, LogStorage
from raftkv.server.config.budget import Budget
from raftkv.server.peers.membership import Membership, members_to_wire
from raftkv.server.peers.transport.connection_check import ConnectionCheck
from raftkv.server.peers.transport.conversion import decode_budgets
from raftkv.server.peers.transport.sender import PeerSender
from raftkv.wire import raft_pb2 as wire

log = logging.getLogger("raftkv")


class PeerRegistry:
    def __init__(
        self,
        storage: LogStorage,
        raft: Raft,
        connect: Callable[[int, Membership], PeerSender],
        announce: Callable[[list[wire.Member]], None],
        is_placed: bool,
        listens_apart: bool = False,
        tls: Connector | None = None,
        transport: str = BUILTIN,
    ) -> None:
        """`connect` creates the sender to a peer. `announce` tells clients about members that are new or have moved.
        `is_placed`: this node has just got its address from the cluster, so the one in its log may be out of date.
        `listens_apart`: this node listens at the address in the setting LISTEN, so it need not be restarted when the
        cluster gives it a new address.
        `tls` and `transport`: how to connect to peers."""
        identity = storage.identity
        me = identity.member_id
        self._storage = storage
        self._raft = raft
        self._connect = connect
        self.announce = announce
        self._address = identity.address or identity.members[me]
        """The address at which the others reached this node when it was started."""
        self._listens_apart = listens_apart
        self.new_addresses = identity.new_addresses
        """If all members have moved at the same time: their new addresses, until the log has them. Otherwise empty."""
        self.membership = Membership(
            me,
            {**identity.members, me: self._address},
            identity.cluster_id,
            identity.incarnation,
            identity.joined,
            process=os.urandom(16),
            founders=identity.members,
            tls=tls,
            transport=transport,
            token=identity.token,
            is_restored=identity.is_restored,
            former_peers=identity.former_peers,
            rivals=identity.rivals,
            ancestors=identity.ancestors,
            former_lists=identity.former_lists,
            replaces_original=identity.replaces_original,
        )
        self.connection_check = ConnectionCheck(raft)
        self.remote_peer = 0
        """A peer whose ping has come from another machine; 0: none so far. Any thread may set it."""
        self.senders: dict[int, PeerSender] = {}
        self._old_senders: dict[int, PeerSender] = {}
        """Senders to the old address of a member that moves, until it has responded at the new one."""
        self._old_failures: dict[int, int] = {}
        """How often each of `_old_senders` had failed when the new address was last tried."""
        self._former_addresses = raft.log.configurations.latest.addresses
        """The addresses in the log when this node was started."""
        self._configuration: Configuration | None = None
        """The configuration from which `membership` was created."""
        self.follow_configuration(is_placed)

    def close(self) -> None:
        """Cancel all requests. Call this once nothing more will be sent."""
        for sender in self._all_senders():
            sender.close()
        self.connection_check.close()

    def _all_senders(self) -> Iterable[PeerSender]:
        return chain(self.senders.values(), self._old_senders.values())

    def keep_connected(self) -> None:
        """Call `PeerSender.keep_connected` for each member, unless this one has been removed, and tell the algorithm
        the round-trip times and whether new connections succeed. Close the senders to removed members that get no more
        requests."""
        role = self._raft.role
        for peer in self.senders_in_use.keys() - self.membership.addresses.keys():
            if not (isinstance(role, Leader) and peer in role.progress):
                self._close_senders(peer)
        if self._raft.is_removed:
            return
        self.connection_check.tick(self.membership)
        for peer in self.membership.addresses.keys() - {self.membership.me}:
            if peer not in self.senders:
                self.senders[peer] = self._connect(peer, self.membership)
            sender = self._old_senders.get(peer, self.senders[peer])
            sender.keep_connected(self._raft.current_term)
            self._raft.measured_round_trip(peer, sender.link.round_trip or 0.0)
            if peer in self._old_senders and not sender.is_connected:
                self._try_new_address(peer)
            if peer in self.membership.former_addresses and sender.is_connected:
                self._note_reached(peer, sender.address)

    def _note_reached(self, peer: int, address: str) -> None:
        if self.membership.reached_at.get(peer) != address:
            self.membership = replace(self.membership, reached_at={**self.membership.reached_at, peer: address})

    def _try_new_address(self, peer: int) -> None:
        """Ping a member that moves at its new address, and close the old sender once it responds there. A follower
        sends no requests, so only its pings can find that out."""
        self.senders[peer].keep_connected(self._raft.current_term)
        if self.senders[peer].is_connected:
            self._old_senders.pop(peer).close()

    def learn_cluster(self, cluster_id: bytes) -> None:
        """Store the cluster's id, from the log. From now on other clusters are refused."""
        self.change_identity(replace(self._storage.identity, cluster_id=cluster_id, founders_with_data=frozenset()))

    def learn_ancestors(self, ancestors: tuple[bytes, ...]) -> None:
        """Store a snapshot's ancestors in the identity, since a starting node needs them before it loads the
        snapshot."""
        if ancestors and not self.membership.ancestors:
            self.change_identity(replace(self._storage.identity, ancestors=ancestors))

    def change_identity(self, identity: Identity) -> None:
        """Store the identity, and use it in requests from now on."""
        if identity.cluster_id not in (b"", self.membership.cluster_id):
            log.info("belongs to cluster %s", identity.cluster_id.hex())
        self._storage.change_identity(identity)
        self.membership = replace(
            self.membership,
            cluster_id=identity.cluster_id,
            directory_joined=identity.joined,
            token=identity.token,
            former_peers=identity.former_peers,
            rivals=identity.rivals,
            ancestors=identity.ancestors,
        )
        for sender in self._all_senders():
            sender.update_identity(self.membership)

    def follow_configuration(self, is_placed: bool = False) -> None:
        """Adopt the members and addresses of the latest configuration in the log. With `is_placed`, do not replace the
        stored address of this node, which may be newer."""
        configuration = self._raft.log.configurations.latest
        if configuration is self._configuration:
            return
        if self._raft.log.configurations.latest_index < self.membership.directory_joined:
            # The log does not have the entry that added this node yet. If the cluster is a copy of another one, earlier
            # entries have the addresses of the original, which would accept the writes of this node's clients.
            return
        is_first = self._configuration is None
        former = self.membership
        me = self.membership.me
        # If all members have moved, forget where they were: this cluster may be a copy of one that still runs there.
        former_addresses = (
            {} if self.new_addresses else _former_addresses(self._unseen_configurations(), former.former_addresses)
        )
        self._configuration = configuration
        before = former.addresses
        if self.new_addresses:
            configuration = changed(configuration, Relocate(self.new_addresses), 0)
        address = configuration.addresses.get(me, before[me])
        if canonical(address) != canonical(before[me]) and not is_placed:
            self._storage.change_identity(replace(self._storage.identity, address=address))
            if canonical(address) != canonical(self._address) and not self._listens_apart:
                log.warning("has the new address %s: restart this node, so that it listens there", address)
        self.membership = replace(
            self.membership,
            addresses={me: before[me], **configuration.addresses},
            former_addresses=former_addresses,
            new_addresses=self.new_addresses,
            joined=configuration.joined,
            learners=configuration.learners,
            incarnations=configuration.incarnations,
            claimed_address=self._claimed_address(address),
        )
        # Close all senders: they still use the addresses and the `claimed_address` from before this node had a log.
        if is_first:
            for peer in [*self.senders]:
                self._close_senders(peer)
        else:
            self._follow_addresses(former)
        new = [m for m in members_to_wire(self.membership, configuration) if m.address != before.get(m.id)]
        if new:
            self.announce(new)

    def _claimed_address(self, address: str) -> str:
        """Return the value for `Membership.claimed_address`, given that the cluster has this member at `address`.

        A node that listens at a host name claims it too, since the name may resolve differently on each machine.
        """
        if self._listens_apart:
            return address
        return "" if is_numeric(self._address) else self._address

    def _unseen_configurations(self) -> list[Configuration]:
        """The configuration from which `membership` was created, and all later ones. If the log no longer has the first
        of these, for example because a snapshot has replaced the log, the result is that configuration and the latest
        one."""
        known = self._configuration
        history = self._raft.log.configurations.all
        if known is None:
            return history
        return history[history.index(known) :] if known in history else [known, history[-1]]

    def record_new_addresses(self, now: float) -> None:
        """After the whole cluster was started at new addresses, let the leader write them into the log. Once that entry
        is committed, use only the addresses in the log."""
        configurations = self._raft.log.configurations
        if self._lacks_new_addresses(configurations.latest):
            with suppress(NotLeaderError, ChangeRefused):  # the next call tries again
                self._raft.change_configuration(Relocate(self.new_addresses), now)
        elif configurations.latest_index <= self._raft.log.committed_index:
            self._storage.change_identity(replace(self._storage.identity, new_addresses={}))
            # This configuration has the addresses in `membership`. It is a new object, so the next call of
            # `follow_configuration` does not take it for the one in the log, and adopts the log's addresses, which may
            # be newer.
            self._configuration = changed(configurations.latest, Relocate(self.new_addresses), 0)
            self.new_addresses = {}

    def _lacks_new_addresses(self, configuration: Configuration) -> bool:
        """Whether a member's address in the log is still that from before all members moved. An address that reached
        this node's log only after the node was started does not count: the member may have moved again while the node
        was down, and then the address is newer than `new_addresses`."""
        for member, address in configuration.addresses.items():
            new = self.new_addresses.get(member, address)
            former = self._former_addresses.get(member, address)
            if canonical(new) != canonical(address) == canonical(former):
                return True
        return False

    def _follow_addresses(self, former: Membership) -> None:
        """Adapt the senders to new addresses. The sender to a removed member stays for now, so that the member learns
        of its removal."""
        before = former.addresses
        after = self.membership.addresses
        for peer in after.keys() - {self.membership.me}:
            if peer not in before or self.membership.joined.get(peer) != former.joined.get(peer):
                self._close_senders(peer)  # a sender that exists belongs to an earlier member with this id
            elif before[peer] not in self.membership.all_addresses_of(peer):
                self._close_senders(peer)  # this cluster may be a copy of one that still runs there
            elif after[peer] != before[peer]:
                self._keep_old_sender(peer, former)
        for sender in self._all_senders():
            sender.update_identity(self.membership)

    def _close_senders(self, peer: int) -> None:
        for sender in (self.senders.pop(peer, None), self._old_senders.pop(peer, None)):
            if sender is not None:
                sender.close()

    def _keep_old_sender(self, peer: int, former: Membership) -> None:
        """Keep the sender to the member's old address. The member listens there until it is restarted, and may not know
        yet that it has to move."""
        sender = self.senders.pop(peer, None) or self._connect(peer, former)
        older = self._old_senders.get(peer)
        if older is not None and not sender.has_responded:
            sender.close()  # the member has moved again, and never listened at this address
            return
        if older is not None:
            older.close()
        self._old_senders[peer] = sender
        self._old_failures[peer] = sender.failures

    def accepts(self, item: Input) -> bool:
        """Whether the algorithm may get this input. Until the log names a founding member's incarnation, its vote
        counts only from the incarnation that an earlier release has stored in `Identity.peers`, if there is one."""
        if not isinstance(item, RequestVoteReply) or self._raft.configuration.incarnation_of(item.sender):
            return True
        joined, incarnation = self._storage.identity.peers.get(item.sender, (0, item.incarnation))
        return bool(joined) or incarnation == item.incarnation

    @property
    def senders_in_use(self) -> dict[int, PeerSender]:
        """The sender through which each peer is reached. For a peer that moves, this is the one to its old address,
        where it may respond for a long time. Safe from any thread."""
        return {**self.senders, **self._old_senders}

    def reported_versions(self) -> dict[int, int]:
        """Peer -> the version of the state machine in its latest reply, if there was one."""
        peers = self.membership.addresses
        senders = self.senders_in_use
        return {peer: each.state_version for peer, each in senders.items() if peer in peers and each.state_version}

    def reported_budgets(self) -> dict[int, Budget]:
        """Peer -> the budget in its latest reply, as in `decode_budgets`."""
        peers = self.membership.addresses
        senders = self.senders_in_use
        return decode_budgets(
            {id: each.budget for id, each in senders.items() if id in peers and each.budget is not None}
        )

    def sender(self, peer: int) -> PeerSender | None:
        """The sender to a peer; None if its address is not known. Until a peer that moves has responded at its new
        address, this is the sender to the old address. But while that sender pauses after a failure, requests go to the
        new address. The first request after each failure goes there too, even if the pause is over. Otherwise rare
        requests, such as those for votes, might never go to the new address."""
        sender = self.senders.get(peer)
        if sender is None:
            self.follow_configuration()  # the configuration may just have changed
            if peer in self.membership.addresses:
                sender = self.senders[peer] = self._connect(peer, self.membership)
        old = self._old_senders.get(peer)
        if old is None or sender is None:
            return sender or old
        if not sender.has_responded:
            if not old.is_paused and old.failures == self._old_failures[peer]:
                return old
            self._old_failures[peer] = old.failures
            return sender
        del self._old_senders[peer]
        old.close()
        return sender


def _former_addresses(
    configurations: Iterable[Configuration], known: Mapping[int, tuple[str, ...]]
) -> dict[int, tuple[str, ...]]:
    """Return `known` with the earlier addresses of members that have moved within `configurations`, the latest first. A
    member that was moved with `Add` listens at the earlier address until it is restarted.

    But after `Relocate`, the cluster may be a copy of one that still runs at the earlier addresses. That one must not
    get the copy's requests, such as clients' writes. The log does not show whether `Add` or `Relocate` has moved a
    member. So no earlier address is kept if several members have moved at once, or if none has kept its address."""
    former = dict(known)
    for before, after in pairwise(configurations):
        moved = {peer: old for peer, old in before.addresses.items() if after.addresses.get(peer, old) != old}
        if len(moved) > 1 or not before.addresses.items() & after.addresses.items():
            former.clear()
            continue
        for peer, old in moved.items():
            former[peer] = old, *former.get(peer, ())
    return former
