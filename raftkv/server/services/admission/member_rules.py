"""etcd's rules for the membership, which `raftkv-etcd` switches on: its limit of learners, its strict check of changes,
and a scheme (http or https) for each member."""

from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from typing import Final

from raftkv.common.protocol.addresses import canonical
from raftkv.common.rpc.errors import RpcError
from raftkv.core.raft.configuration import Add, Promote, Remove
from raftkv.core.raft.tracker.quorum import is_quorum
from raftkv.core.raft.types import NO_INCARNATION, Configuration
from raftkv.core.state.profiles import Schemes
from raftkv.server.services import failures


@dataclass(frozen=True, slots=True)
class MemberRules:
    max_learners: int = 0
    """The most learners that wait for MemberPromote; 0: each learner is promoted when it has caught up."""
    is_strict: bool = False
    scheme: str = ""
    """The scheme of this member's peer URL; empty: members have no schemes of their own."""
    listed_schemes: Mapping[str, str] = field(default_factory=dict)
    """Canonical address -> the member's scheme according to the settings. It applies until the log records a scheme for
    the member."""

    def is_learner(self, member: int, configuration: Configuration) -> bool:
        """Whether etcd's clients are told that this member is a learner."""
        return member in (configuration.held if self.max_learners else configuration.learners)

    def scheme_of(self, member: int, address: str, recorded: Schemes) -> str:
        return recorded.get(member) or self.listed_schemes.get(canonical(address), self.scheme)

    def has_plain_members(self, addresses: Mapping[int, str], recorded: Schemes) -> bool:
        """Whether some member has an http URL. If so, members with TLS have to allow plain connections too. `addresses`
        is empty if the members are not known yet."""
        if not self.scheme:
            return False
        if not addresses:
            return "http" in (self.scheme, *self.listed_schemes.values())
        return "http" in (self.scheme, *(self.scheme_of(*member, recorded) for member in addresses.items()))


DEFAULT_RULES: Final = MemberRules()


def strict_refusal(
    change: Add | Remove | Promote, configuration: Configuration, responding: Set[int]
) -> RpcError | None:
    """Why etcd's --strict-reconfig-check would refuse the change. `responding` has the members that run. For etcd, a
    member that was added without --learner is a voter at once."""
    voting = configuration.members - configuration.held
    started = responding | {
        voter for voter in configuration.voters if configuration.incarnation_of(voter) != NO_INCARNATION
    }
    if isinstance(change, Remove):
        rest = voting - {change.member}
        if change.member not in voting:
            return None
        if not rest or not is_quorum(rest, started):
            return failures.TOO_FEW_STARTED
        return failures.UNHEALTHY if change.member in responding and not is_quorum(rest, responding) else None
    if isinstance(change, Promote):
        return None if is_quorum(voting | {change.member}, started | {change.member}) else failures.TOO_FEW_STARTED
    # A cluster with one voter is exempt, or it could never grow.
    if not change.is_held and len(voting) > 1 and not is_quorum(voting | {change.member}, started):
        return failures.TOO_FEW_STARTED
    return None if voting <= responding else failures.UNHEALTHY
