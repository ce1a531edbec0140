"""Rules of earlier versions, which can be put back one by one, to show that the explorer finds their faults."""

from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from typing import Any

from raftkv.common.protocol.cluster_ids import generation_of, share_origin
from raftkv.core.raft import configuration_change, founders
from raftkv.core.raft.configuration import Add, changed
from raftkv.server.peers.bootstrap import empty_member, lineage, member_ids, start, succession
from raftkv.server.peers.bootstrap.cluster_identity import ClusterIdentity
from raftkv.server.peers.bootstrap.empty_member import EmptyMember
from raftkv.server.peers.bootstrap.types import Action, CannotJoin, FoundingRule, State, Superseded
from raftkv.server.peers.membership import Membership
from tests.harness.explorer import process
from tests.harness.explorer.site import Site
from tests.harness.simulation.world import replaced

_action, _take_status = EmptyMember.action, EmptyMember.take_status
_decide_start, _identify_again = start.decide_start, member_ids.identify_again


@dataclass(frozen=True)
class Rule:
    changes: tuple[tuple[Any, str, Any], ...]
    check: int
    """The check that its fault violates."""
    search: tuple[str, str, int]
    """A program, a beginning and a depth at which the explorer finds it."""
    verbs: tuple[str, ...]
    """The kinds of move that suffice, for a quick search."""

    def put_back(self) -> AbstractContextManager[None]:
        return replaced(self.changes)


def _nothing(*_: object) -> None: ...


def _status_of_related_only(self, stored, membership, peer, status, now):
    is_related = status is not None and status.id == peer and empty_member.is_related(membership, status)
    return _take_status(self, stored, membership, peer, status if is_related else None, now)


def _reachable_at_start_of_term(member, leader):
    since = member.now - member.election_timeout
    return [member.id, *(id for id in leader.progress if leader.rounds.quorum_responded_at([id], member.now) > since)]


def _action_without_exception(self, stored, now):
    return Action.WAIT if self._state is State.EXISTING else _action(self, stored, now)


def _changed_or_moved(configuration, change, index):
    return changed(configuration, replace(change, is_new=False) if isinstance(change, Add) else change, index)


def _give_way_to_later_id(self, peer, address, status):
    ours = self._peers.membership.cluster_id
    has_begun = status and succession.has_begun(status)
    if has_begun and share_origin(ours, status.cluster_id) and generation_of(status.cluster_id) > generation_of(ours):
        raise Superseded("gives way")


def _force_if_alone(self, machine, peers):
    directory = machine.directory
    addresses = directory.configuration.addresses.values()
    if not directory.had_flag or (len(addresses) > 1 and not peers.statuses(addresses)):
        self.force(machine)


def _refuse_once(stored, address, status):
    if status.cluster_id != stored.cluster_id and start.awaited_learner(stored.own_address, status):
        raise CannotJoin("the data directory belongs to another cluster")


_NO_INCUMBENT = succession, "find_incumbent", _nothing
_NO_CHECK = lineage, "find_incumbent", _nothing
_NO_SUCCESSOR = succession, "find_successors", lambda *_: []
_LATER_ID_WINS = _NO_SUCCESSOR, _NO_INCUMBENT, _NO_CHECK, (ClusterIdentity, "_check_rival", _give_way_to_later_id)
FORMER_RULES = {
    "no-successor": Rule((_NO_SUCCESSOR,), 1, ("etcd", "forced", 1), ("start",)),
    "new-cluster-always-begins": Rule((_NO_INCUMBENT, _NO_CHECK), 1, ("etcd", "running", 1), ("force",)),
    "no-ancestors": Rule(
        ((lineage.Lineage, "descending_from", lambda self, *_: self),), 5, ("node", "third-generation", 1), ("start",)
    ),
    "refusal-is-forgotten": Rule(
        ((member_ids, "check_not_replaced", _refuse_once),), 5, ("etcd", "forced", 3), ("add", "flag-existing", "start")
    ),
    "only-its-own-list": Rule(((start, "is_former_list", _nothing),), 5, ("node", "stopped", 1), ("recover",)),
    "first-write-before-votes": Rule(
        ((founders, "note_reply", _nothing), (founders, "are_awaited", _nothing)),
        5,
        ("node", "new", 1),
        ("found-and-crash",),
    ),
    "later-id-stops-a-majority": Rule(_LATER_ID_WINS, 5, ("node-tls", "running", 1), ("restore-alone",)),
    "clock-orders-restores": Rule(_LATER_ID_WINS, 5, ("node", "restored-twice", 1), ("start",)),
    "flag-forces-again": Rule(
        ((Site, "_obey_force_flag", _force_if_alone),), 4, ("etcd", "forced-and-grown", 3), ("cut", "stop", "start")
    ),
    "stranger-blocks-start": Rule(
        ((start, "awaited_learner", lambda *_: True),),
        5,
        ("node", "stopped", 3),
        ("stranger", "flag-existing", "start"),
    ),
    "only-related-data": Rule(
        ((EmptyMember, "take_status", _status_of_related_only),), 1, ("etcd", "forced", 3), ("wipe", "start")
    ),
    "majority-founds": Rule(
        ((process, "founding_rule", lambda *_, **__: FoundingRule.MAJORITY),),
        1,
        ("node", "stopped", 3),
        ("wipe", "start"),
    ),
    "no-listening": Rule(((process, "LISTEN_S", 0.0),), 1, ("etcd", "grown", 4), ("wipe", "cut", "start")),
    "silent-voters-count": Rule(
        ((configuration_change, "_reachable", _reachable_at_start_of_term),),
        2,
        ("node", "running", 2),
        ("stop", "leave"),
    ),
    "empty-directory-binds": Rule(
        (
            (empty_member, "check_place", _nothing),
            (start, "decide_start", lambda stored, _, *more: _decide_start(stored, stored is None, *more)),
            (member_ids, "identify_again", lambda stored, _, *more: _identify_again(stored, False, *more)),
        ),
        *(3, ("etcd", "replaced", 3), ("stop", "wipe", "start")),
    ),
    "existing-for-ever": Rule(
        ((EmptyMember, "action", _action_without_exception),), 3, ("etcd", "unmet", 2), ("flag-existing",)
    ),
    "restore-is-repaired": Rule(
        ((Membership, "_require_same_restore", _nothing),), 4, ("etcd", "restored", 1), ("restore",)
    ),
    "join-moves-member": Rule(
        ((configuration_change, "changed", _changed_or_moved),), 2, ("node", "running", 2), ("stop", "join-twice")
    ),
}
