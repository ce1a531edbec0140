"""Mutants of the rules for empty members, two clusters and removal (raftkv/server/peers/bootstrap/ and its driver)."""

from tests.harness.mutants.mutant import Mutant, one_change

_IDENTITY = "server/peers/bootstrap/cluster_identity.py"
_EMPTY = "server/peers/bootstrap/empty_member.py"
_MEMBERSHIP = "server/peers/membership.py"
_CORE = "core/raft/core.py"


def _mutant(name: str, module: str, place: str, old: str, new: str) -> Mutant:
    return one_change(name, module, place, old, new, "tests/simulation/test_founding.py")


def _of_identity(name: str, method: str, old: str, new: str) -> Mutant:
    return _mutant(name, _IDENTITY, f"ClusterIdentity.{method}", old, new)


def _of_empty(name: str, method: str, old: str, new: str) -> Mutant:
    return _mutant(name, _EMPTY, method if method == "sign_in" else f"EmptyMember.{method}", old, new)


FOUNDING = [
    _of_empty(
        "a request is no sign of a cluster",
        "take_request",
        "self._adopt_cluster_id(stored, header.cluster_id, header.token)",
        "stored",
    ),
    _of_empty(
        "a status is no sign of a cluster",
        "take_status",
        "self._adopt_cluster_id(stored, status.cluster_id, status.token)",
        "stored",
    ),
    _of_empty(
        "an empty member's word is no sign of a cluster",
        *("take_status", "status.cluster_id != self._dropped_id", "False"),
    ),
    _of_identity(
        "a candidate that names a lost directory is no sign of a cluster",
        *("admitted", "cluster_id or names_another_incarnation", "cluster_id"),
    ),
    _of_empty(
        "a log that names a lost directory is no sign of a cluster", "sign_in", " or names_another_incarnation", ""
    ),
    _of_empty(
        "the entries of a first leader that has failed hold up the next attempt",
        *("sign_in", " or names_another_incarnation", " or True"),
    ),
    _mutant(
        "a sign of a cluster does not end an election",
        *(_CORE, "Raft.expect_cluster", "self.become_follower(self.current_term)", "pass"),
    ),
    _of_empty(
        "an empty majority founds a cluster without the last founder",
        *("action", "self._rule is FoundingRule.ALL and not self._has_founding_begun", "False"),
    ),
    _mutant(
        "a member that waits for a founder votes for an empty candidate",
        *("core/raft/elections.py", "_has_vote_for", "member.awaits_founders and not member.log.last_index", "False"),
    ),
    _of_empty(
        "a founder that fails after its response blocks the founding",
        *("action", "self._has_founding_begun = True", "pass"),
    ),
    _of_identity(
        "a restart during the first election waits for all founders again",
        *("_tell_algorithm", "self._empty.take_election()", "pass"),
    ),
    _of_empty("a node that joins may found a cluster", "expects_cluster", " or self._state is State.JOIN", ""),
    _mutant(
        "a member follows a leader that does not know its cluster",
        *(_MEMBERSHIP, "Membership.admit", "self._require_known_leader(claimed, header.incarnation)", "pass"),
    ),
    _mutant(
        "a leader that has only missed the first commit is refused",
        *(_MEMBERSHIP, "Membership._require_known_leader", " and self.incarnations.get(leader) != incarnation", ""),
    ),
    _of_identity(
        "entries that were admitted before a sign of another cluster are appended",
        *("_store", "self._has_adopted_id = bool(identity.cluster_id)", "pass"),
    ),
    _of_empty(
        "empty members keep the old cluster's id for ever",
        "take_status",
        "self._drop_id_if_all_are_empty(stored)",
        "stored",
    ),
    _of_empty(
        "an empty member drops the cluster's id while a founding member is silent",
        *("_drop_id_if_all_are_empty", "stored.members.keys() - {stored.member_id} <= ", ""),
    ),
    _of_empty(
        "empty founders do not wait for a later member that has data",
        *("_drop_id_if_all_are_empty", "if stored.later_members:", "if False:"),
    ),
    _of_empty(
        "an empty member waits for the old cluster although only the new one has data",
        *("take_status", ' or status.cluster_id not in (b"", stored.cluster_id)', ""),
    ),
    _mutant(
        "a request with another token is admitted",
        *(_MEMBERSHIP, "Membership.admit", "tokens_differ(header.token, self.token)", "False"),
    ),
    _of_empty(
        "a status with another token is a sign of the cluster",
        *("sign_in", "tokens_differ(stored.token, status.token)", "False"),
    ),
    _of_identity("two clusters are not reported", "_take_status", "self._check_rival(peer, address, status)", "pass"),
    _mutant(
        "the younger cluster is called older",
        "server/peers/bootstrap/rivals.py",
        "_is_older",
        "return has_known_peer",
        "return is_known_to_peer",
    ),
    _of_identity("a peer's status shows no removal", "_take_status", "self._check_removal(peer, status)", "pass"),
    _mutant(
        "a removal is reported before it is committed",
        *("core/raft/configuration.py", "Configurations.committed", " if found[0] <= commit_index", ""),
    ),
    _mutant(
        "a configuration from before a member's addition shows its removal",
        *(_CORE, "Raft.learn_of_removal", "self.joined, *known, ", "0, "),
    ),
    _mutant(
        "a restart forgets a removal that a peer has reported",
        *("core/replica/replica.py", "Replica.__init__", "identity.removed_by", "0"),
    ),
    _mutant(
        "a member that knows of its removal stands for election",
        *("core/raft/elections.py", "_may_start_election", "if member.is_removal_committed:", "if False:"),
    ),
]
