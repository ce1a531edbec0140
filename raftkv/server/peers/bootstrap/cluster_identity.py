"""Passes the peers' requests and statuses to bootstrap/ while a member runs, and carries out what it decides.

A member is removed if a peer has committed a configuration without it, later than the one that added it.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Final

from raftkv.common.protocol.addresses import AddressError, check_address
from raftkv.common.protocol.cluster_ids import TWO_CLUSTERS_ADVICE, share_origin
from raftkv.core.raft.core import Raft
from raftkv.core.raft.messages import AppendEntries
from raftkv.core.raft.types import NO_INCARNATION, is_another_incarnation
from raftkv.core.replica.inputs import Input, SnapshotReceived
from raftkv.core.storage.interface import Identity, LogStorage
from raftkv.server.peers.bootstrap.empty_member import EmptyMember, check_place
from raftkv.server.peers.bootstrap.rivals import describe_rival
from raftkv.server.peers.bootstrap.succession import Phase, Succession, has_begun, is_new_cluster
from raftkv.server.peers.bootstrap.types import Action, FoundingRule, Misplaced, State
from raftkv.server.peers.membership import sender_of
from raftkv.server.peers.registry import PeerRegistry
from raftkv.server.peers.transport.conversion import WireRequest
from raftkv.wire import raft_pb2 as wire

log = logging.getLogger("raftkv")

_REFUSAL_INTERVAL_S: Final = 60.0
"""The time before the same refusal of the same peer is logged again."""
_CALLER: Final = -(1 << 30)
"""The placeholder id of the member at `ClusterIdentity._caller`, whose real id is not in the membership."""


class ClusterIdentity:
    """Tracks which cluster a running member belongs to, and whether it may vote or found a cluster.

    Only the thread that holds the replica's lock may call `update` and `accepts`. Any thread may call the rest.
    """

    def __init__(
        self,
        storage: LogStorage,
        raft: Raft,
        peers: PeerRegistry,
        state: State = State.NEW,
        listen_s: float = 0.0,
        ask_s: float = 0.0,
        rule: FoundingRule = FoundingRule.ALL,
    ) -> None:
        """`listen_s` is as for `EmptyMember`, and `ask_s` is the timeout of `Succession`."""
        self._storage = storage
        self._raft = raft
        self._peers = peers
        self._empty = EmptyMember(storage.identity, state, listen_s, rule)
        self._needs_init = rule is FoundingRule.INIT
        self._caller = ""
        """With FOUNDING = init: the address of a member that is not a founder and has contacted this empty member. If
        the cluster was recovered from that member, no founder knows of it, so the member has to be polled too.
        """
        self.awaits_init = False
        """With FOUNDING = init: whether the member has no data and knows of no cluster, and so waits for
        `raftkv init`."""
        self.obstacle = ""
        """With FOUNDING = init: why the member could not found a cluster (`EmptyMember.obstacle`)."""
        self.missing_founders: tuple[int, ...] = ()
        """The founders that have to respond before this member helps to found a cluster (`Action.AWAIT_FOUNDERS`)."""
        self._succession = Succession(
            is_new_cluster(storage.identity, raft.configuration, raft.voted_for), ask_s, raft.now
        )
        if not raft.log.last_index:  # an empty member gets data only from a leader, so it is never superseded
            self._succession.phase = Phase.ESTABLISHED
        self._now = raft.now
        self._news: deque[Callable[[], None]] = deque()
        self._claims: dict[int, bytes] = {}
        """Leader -> the cluster id in its latest request."""
        self._has_adopted_id = False
        self._knows_candidate = False
        self._suspects: set[int] = set()
        """The peers whose requests were refused since their last status."""
        self._rivals: dict[int, str] = {}
        """Peer of another cluster -> the error that says so."""
        self._logged: dict[int, str] = {}
        self._refusals: dict[int, tuple[str, float]] = {}
        """Peer -> the reason for a refusal that was logged last, and when. 0 stands for all ids that no member has."""
        self._former_peers = {-number: each for number, each in enumerate(storage.identity.former_peers, 1)}
        """The addresses of the former peers. They are not members, so they get negative ids."""
        self.action = Action.SERVE
        self.warnings: set[str] = set()
        """The warnings that this member has logged about why it waits for a cluster."""
        self._tell_algorithm()

    # ---- safe from any thread ----------------------------------------------------------------------------------------

    @property
    def errors(self) -> list[str]:
        """One line for each peer that runs another cluster at a member's address."""
        return [text for peer, text in sorted([*self._rivals.items()]) if self.address_of(peer)]

    @property
    def is_asking(self) -> bool:
        """Whether the member abstains from voting until its peers have reported their status."""
        return self._succession.phase is Phase.ASKING

    @property
    def needs_update(self) -> bool:
        """Whether to call `update` now. The replica's next round may come only with the next election."""
        return self.is_asking or (self._succession.phase is Phase.ELECTING and bool(self._news))

    def awaited_peers(self) -> set[int]:
        """Return the peers among `peers_to_ask` whose status this member awaits before it votes or stands for
        election."""
        if self.is_asking:
            return {peer for peer in self.peers_to_ask() if self._succession.awaits(self.address_of(peer))}
        return self.peers_to_ask() if self.action is Action.LISTEN else {*self.missing_founders}

    def peers_to_ask(self, refusing: Iterable[int] = ()) -> set[int]:
        """The peers whose status is needed now; none in a healthy cluster. `refusing` are the peers that have refused
        this member, or have no connection with it."""
        raft = self._raft
        configuration = self._raft.configuration
        others = self._peers.membership.addresses.keys() - {raft.id}
        if raft.is_removal_committed and not raft.leader_id:
            return set()
        asked = {*self._suspects, *self._rivals, *refusing} if raft.leader_id else others
        if raft.leader_id == raft.id:
            # Poll the peers that were never heard from. One may have the data of another cluster, and sends no requests
            # if it has no vote there, or if this node is not a member there.
            asked.update(peer for peer in others if configuration.incarnation_of(peer) == NO_INCARNATION)
        callers = {_CALLER} if self._caller and not raft.log.last_index else set()
        return (others & asked) | self._former_peers.keys() | callers

    def address_of(self, peer: int) -> str:
        if peer == _CALLER:
            return self._caller
        return self._former_peers.get(peer) or self._peers.membership.address_of(peer)

    def admitted(self, request: WireRequest | wire.InstallSnapshotRequest) -> None:
        """Note what an accepted request shows about its sender's cluster. Call this before the request is queued for
        the replica."""
        sender = sender_of(request)
        cluster_id = request.identity.cluster_id
        names_another_incarnation = False
        if isinstance(request, wire.RequestVoteRequest):
            if self.action is not Action.AWAIT_FOUNDERS:  # a refused candidate repeats its request only after a timeout
                self._knows_candidate = True
            self._note_contact(sender)
            names_another_incarnation = is_another_incarnation(request.voter_incarnation, self._raft.incarnation)
        elif request.identity.incarnation:
            self._claims[sender] = cluster_id
        if (cluster_id or names_another_incarnation) and not self._raft.log.last_index:
            self._news.append(partial(self._take_request, sender, request.identity))

    def permit_founding(self) -> None:
        self._news.append(self._take_permission)

    def refused(self, sender: int) -> None:
        if sender in self._peers.membership.addresses:
            self._suspects.add(sender)

    def log_refusal(self, sender: int, where: str, why: str, now: float) -> None:
        peer = sender if sender in self._peers.membership.addresses else 0
        last_reason, when = self._refusals.get(peer, ("", float("-inf")))
        # All unknown senders share one item in `_refusals`, but each is refused for a different reason. If a changed
        # reason were logged for them too, two senders that take turns would fill the log.
        if (peer and why != last_reason) or now - when > _REFUSAL_INTERVAL_S:
            self._refusals[peer] = why, now
            log.warning("refuses node %d at %s: %s", sender, where, why)

    def pinged(self, request: wire.RequestVoteRequest, is_admitted: bool) -> None:
        """Note what a peer's ping shows about its cluster.

        A member that was added later may send nothing but pings, and an empty founder has no address at which to poll
        it.
        """
        if self._needs_init and not self._raft.log.last_index and not self.address_of(request.candidate_id):
            self._note_caller(request.address)
        if self._raft.log.last_index:
            if is_admitted:
                self._note_contact(request.candidate_id)
        elif not is_admitted:
            self._news.append(partial(self._take_refused, request.identity))
        elif request.candidate_id not in self._peers.membership.addresses:
            self.admitted(request)

    def _note_caller(self, address: str) -> None:
        try:
            check_address(address)
        except AddressError:  # a ping does not always name its sender's address
            return
        self._caller = address

    def _note_contact(self, peer: int) -> None:
        if self._succession.phase is not Phase.ESTABLISHED and (address := self.address_of(peer)):
            self._news.append(partial(self._take_contact, address))

    def on_status(self, peer: int, status: wire.StatusReply | None) -> None:
        """Queue a peer's status for the next `update`. None: the peer has not responded."""
        self._suspects.discard(peer)
        self._news.append(partial(self._take_status, peer, status))

    # ---- with the replica's lock held --------------------------------------------------------------------------------

    def update(self, now: float) -> None:
        """Process what has been queued. Call this before each round of the replica. Raises StorageError, Superseded or
        Misplaced."""
        self._now = now
        while self._news:
            self._news.popleft()()
            self._tell_algorithm()
        if self.action is not Action.SERVE:
            self._tell_algorithm()
        if self._succession.phase is not Phase.ESTABLISHED:
            self._check_succession()

    def accepts(self, item: Input) -> bool:
        """Whether the algorithm may get this input. False for a request that was admitted just before this member
        adopted the id of another cluster."""
        if not self._has_adopted_id or not isinstance(item, AppendEntries | SnapshotReceived):
            return True
        ours = self._peers.membership.cluster_id
        if self._claims.get(item.sender if isinstance(item, AppendEntries) else item.message.sender, ours) == ours:
            return True
        if isinstance(item, SnapshotReceived):
            item.writer.discard()
        return False

    def _tell_algorithm(self) -> None:
        raft = self._raft
        before = self.action
        stored = self._storage.identity
        if raft.current_term:
            self._empty.take_election()
        self.action = Action.SERVE if raft.log.last_index else self._empty.action(stored, self._now)
        self.missing_founders = self._empty.missing_founders(stored) if self.action is Action.AWAIT_FOUNDERS else ()
        raft.await_founders(self.action is Action.AWAIT_FOUNDERS)
        raft.listen_for_cluster(self.action is Action.LISTEN)
        raft.expect_cluster(self.action is Action.WAIT or bool(stored.cluster_id))
        if self._needs_init:
            self._follow_init(before)
        has_waited = before in (Action.AWAIT_FOUNDERS, Action.LISTEN)
        is_first_election = self.action is Action.FOUND and has_waited and not raft.current_term
        # Founders finish listening at nearly the same moment. Two that stood for election at once would split the
        # votes.
        if is_first_election and not self._knows_candidate:
            raft.expect_no_leader(self._now)

    def _follow_init(self, before: Action) -> None:
        stored = self._storage.identity
        is_empty = self.action is not Action.SERVE
        self.awaits_init = is_empty and not self._empty.expects_cluster(stored, self._now)
        self.obstacle = self._empty.obstacle(stored, self._now) if is_empty else ""
        if self.action is Action.FOUND and before is not Action.FOUND:
            log.info("helps to found a new cluster, as `raftkv init` has told it")

    def _take_permission(self) -> None:
        self._empty.permit(self._now)

    def _check_succession(self) -> None:
        raft = self._raft
        self._succession.decide(self._peers.membership, bool(raft.leader_id), self._now)
        raft.abstain(self.is_asking, self._now)

    def _take_contact(self, address: str) -> None:
        self._succession.take_contact(address, self._now)

    def _take_request(self, sender: int, header: wire.Identity) -> None:
        if not self._raft.log.last_index:
            self._store(self._empty.take_request(self._storage.identity, sender, header))

    def _take_refused(self, header: wire.Identity) -> None:
        self._empty.take_refused(self._storage.identity, header, self._now)
        self._log_warning()

    def _take_status_of_caller(self, status: wire.StatusReply | None) -> None:
        stored = self._storage.identity
        if status is None or self._raft.log.last_index or not stored.members:
            return
        try:
            check_place(stored, self._peers.membership, status)
        except Misplaced:
            # Store the caller's address, so that the node polls it at its next start.
            self._peers.change_identity(replace(stored, former_peers=(self._caller,)))
            raise

    def _take_status(self, peer: int, status: wire.StatusReply | None) -> None:
        if peer == _CALLER:
            self._take_status_of_caller(status)
            return
        has_grown = self._raft.leader_id and len(self._raft.log.committed_configuration[1].voters) > 1
        if self._former_peers and has_grown and not self._storage.identity.replaces_original:
            self._former_peers = {}
            self._peers.change_identity(replace(self._storage.identity, former_peers=()))
        membership = self._peers.membership
        if not self._raft.log.last_index:
            self._store(self._empty.take_status(self._storage.identity, membership, peer, status, self._now))
        elif address := self.address_of(peer):
            self._succession.take_status(address, status, self._now)
            self._check_rival(peer, address, status)
        if status is not None and peer > 0 and membership.cluster_id and status.cluster_id == membership.cluster_id:
            self._check_removal(peer, status)

    def _store(self, identity: Identity) -> None:
        before = self._storage.identity
        if identity.cluster_id != before.cluster_id:
            self._has_adopted_id = bool(identity.cluster_id)
            if before.cluster_id:
                log.warning("leaves cluster %s, of which it has no data", before.cluster_id.hex())
                self._raft.leave_cluster()
        if identity != before:
            self._peers.change_identity(identity)
        self._log_warning()

    def _log_warning(self) -> None:
        if self._empty.warning and self._empty.warning not in self.warnings:
            self.warnings.add(self._empty.warning)
            log.warning("%s", self._empty.warning)

    # ---- removal -----------------------------------------------------------------------------------------------------

    def _check_removal(self, peer: int, status: wire.StatusReply) -> None:
        raft = self._raft
        index = status.committed_members_index
        if not raft.is_removal_committed and raft.learn_of_removal(status.committed_members, index):
            self._storage.change_identity(replace(self._storage.identity, removed_by=raft.removed_by))
            log.warning("is no member of the cluster any more: node %d has committed its removal", peer)

    # ---- two clusters ------------------------------------------------------------------------------------------------

    def _check_rival(self, peer: int, address: str, status: wire.StatusReply | None) -> None:
        stored = self._storage.identity
        has_leader = bool(self._raft.leader_id)
        if status is None or not (text := describe_rival(self._peers.membership, has_leader, peer, address, status)):
            self._rivals.pop(peer, None)
            return
        # Record a rival only if both clusters have had a leader. A cluster that has had no leader stops by itself. If
        # the operator makes it run anyway, it counts as the successor of the other cluster.
        both_have_served = has_leader and has_begun(status)
        if (
            both_have_served
            and share_origin(stored.cluster_id, status.cluster_id)
            and status.cluster_id not in stored.rivals
        ):
            self._peers.change_identity(replace(stored, rivals=(*stored.rivals, status.cluster_id)))
        self._rivals[peer] = text
        if self._logged.get(peer) != text and not self.is_asking:
            self._logged[peer] = text
            log.error("%s; %s", text, TWO_CLUSTERS_ADVICE)
