"""The rules of version 1.0.0, which can be put back one by one, to show that the explorer finds their faults."""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from typing import Any

from raftkv.peers import belonging, cluster_identity
from raftkv.peers.belonging import Action, EmptyMember, State
from raftkv.peers.membership import Membership
from raftkv.raft import configuration_change
from raftkv.raft.configuration import Add, changed
from tests.explorer import process
from tests.simulation.world import replaced

_action, _take_status = EmptyMember.action, EmptyMember.take_status
_decide_start, _identify_again = belonging.decide_start, belonging.identify_again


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
    is_related = status is not None and status.id == peer and belonging.is_related(membership, status)
    return _take_status(self, stored, membership, peer, status if is_related else None, now)


def _reachable_at_start_of_term(member, leader):
    since = member.now - member.election_timeout
    return [member.id, *(id for id in leader.progress if leader.rounds.quorum_responded_at([id], member.now) > since)]


def _action_without_exception(self, stored, now):
    return Action.WAIT if self._state is State.EXISTING else _action(self, stored, now)


def _changed_or_moved(configuration, change, index):
    return changed(configuration, replace(change, is_new=False) if isinstance(change, Add) else change, index)


FORMER_RULES = {
    "no-successor": Rule(((cluster_identity, "check_peer", _nothing),), 1, ("etcd", "running", 1), ("force",)),
    "only-related-data": Rule(
        ((EmptyMember, "take_status", _status_of_related_only),), 1, ("etcd", "forced", 3), ("wipe", "start")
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
            (belonging, "_check_place", _nothing),
            (belonging, "decide_start", lambda stored, _, *more: _decide_start(stored, stored is None, *more)),
            (belonging, "identify_again", lambda stored, _, *more: _identify_again(stored, False, *more)),
        ),
        *(3, ("etcd", "replaced", 3), ("stop", "wipe", "start")),
    ),
    "force-once": Rule(((belonging, "may_force_again", _nothing),), 3, ("etcd", "forced", 4), ("wipe", "add", "start")),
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
