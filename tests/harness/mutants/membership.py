"""Mutants of membership changes (dissertation, chapter 4)."""

from tests.harness.mutants.mutant import Mutant, Patch

_LOG = "core/raft/log.py"
_LEASE = "core/raft/tracker/lease.py"
_ELECTIONS = "core/raft/elections.py"
_MEMBERSHIP = "core/raft/configuration_change.py"
_REPLICATION = "core/raft/replication.py"
_MEMBER = "core/raft/member.py"
_PROGRESS = "core/raft/tracker/progress.py"
_HELD = ("tests/modules/core/raft/test_held_learners.py",)
_INCARNATIONS = ("tests/modules/core/raft/test_membership.py",)
_RULES = (
    "tests/modules/core/raft/test_dissertation_4_1.py",
    "tests/modules/core/raft/test_dissertation_4_2_1.py",
    "tests/modules/core/raft/test_dissertation_4_2_2.py",
)

MEMBERSHIP = [
    Mutant(
        "a leader accepts a membership change before it has committed in its term",
        (Patch(_MEMBERSHIP, "change_configuration", "if not member.is_serving:", "if False:"),),
        _RULES,
    ),
    Mutant(
        "a node that replaces a voter takes that voter's vote for its own",
        (Patch("core/raft/member.py", "Member.has_vote", " and self.belongs_to(configuration)", ""),),
        _INCARNATIONS,
    ),
    Mutant(
        "a promoted learner may vote with any incarnation",
        (Patch(_MEMBERSHIP, "promote_if_caught_up", "Promote(learner, progress.incarnation)", "Promote(learner)"),),
        _INCARNATIONS,
    ),
    Mutant(
        "a held learner is promoted without a request",
        (Patch(_MEMBER, "Leader.track_members", " - configuration.held", ""),),
        _HELD,
    ),
    Mutant(
        "a held learner is promoted before it has caught up",
        (Patch(_MEMBERSHIP, "_requested_promotion", "progress.match_index < needed or ", ""),),
        _HELD,
    ),
    Mutant(
        "a learner that is promoted on request may vote with any incarnation",
        (Patch(_MEMBERSHIP, "_requested_promotion", "Promote(learner, progress.incarnation)", "Promote(learner)"),),
        _HELD,
    ),
    Mutant(
        "a learner's new incarnation acknowledges requests to the former one",
        (Patch(_MEMBER, "Leader.restart_learner", "self.rounds.current + 1", "1"),),
        _INCARNATIONS,
    ),
    Mutant(
        "a leader accepts a membership change while another is under way",
        (Patch(_MEMBERSHIP, "change_configuration", "if member.is_changing_configuration:", "if False:"),),
        _RULES,
    ),
    Mutant(
        "a configuration counts only once it is committed",
        (
            Patch(
                _MEMBER,
                "Member.configuration",
                "self.log.configurations.latest",
                "self.log.configurations.at(self.log.committed_index)",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a replaced configuration stays in use",
        (Patch(_LOG, "Log._replace", "self.configurations.truncate(index)", "pass"),),
        _RULES,
    ),
    Mutant(
        "a restart ignores the configurations in the log",
        (Patch(_LOG, "configurations_of", "configurations.append(", "list("),),
        _RULES,
    ),
    Mutant(
        "a learner's copy counts towards a commit",
        (
            Patch(
                _REPLICATION,
                "commit_by_quorum",
                "reached_by_quorum(log.configurations.latest.voters",
                "reached_by_quorum(log.configurations.latest.members",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a learner's vote counts",
        (
            Patch(
                _ELECTIONS,
                "count_vote",
                "is_quorum(member.configuration.voters",
                "is_quorum(member.configuration.members",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a removed leader counts its own copy towards a commit",
        (
            Patch(
                _REPLICATION,
                "commit_by_quorum",
                "reached_by_quorum(log.configurations.latest.voters",
                "reached_by_quorum(log.configurations.latest.voters | {member.id}",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a removed leader does not step down",
        (Patch(_MEMBERSHIP, "finish_removal", "if member.id not in configurations.latest.voters:", "if False:"),),
        _RULES,
    ),
    Mutant(
        "a removed leader steps down before it has applied its entries",
        (
            Patch(
                _MEMBERSHIP,
                "finish_removal",
                "if member.applying_index < configurations.latest_index:",
                "if member.committed_index < configurations.latest_index:",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a member starts no election during its removal",
        (Patch(_ELECTIONS, "_may_start_election", "member.is_changing_configuration", "False"),),
        _RULES,
    ),
    Mutant(
        "a removed member still starts elections",
        (
            Patch(_ELECTIONS, "_may_start_election", "member.is_removal_committed", "False"),
            Patch(_ELECTIONS, "_may_start_election", "member.is_changing_configuration", "True"),
        ),
        _RULES,
    ),
    Mutant(
        "a removed member does not learn of its removal",
        (
            Patch(
                _MEMBER,
                "Leader.track_members",
                "self.removed.setdefault(peer, math.inf)",
                "self.removed[peer] = -math.inf",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "the leader never stops sending to a removed member",
        (Patch(_MEMBERSHIP, "finish_removal", "min(until, at)", "until"),),
        _RULES,
    ),
    Mutant(
        "a late reply of a removed member counts for its successor",
        (Patch(_REPLICATION, "handle_append_reply", "reply.round < progress.first_round", "reply.round == 0"),),
        _RULES,
        seeds=(4, 20, 32),
    ),
    Mutant(
        "a late snapshot reply of a removed member counts for its successor",
        (Patch(_REPLICATION, "handle_install_reply", "reply.sent_in_round < progress.first_round", "False"),),
        _RULES,
    ),
    Mutant(
        "the match index of a removed member is kept for its successor",
        (
            Patch(
                _MEMBER,
                "Leader.track_members",
                "if self.removed.pop(peer, None) is not None or peer not in self.progress:",
                "if self.removed.pop(peer, None) is None and peer not in self.progress:",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a membership change does not end the lease from the former voters",
        (Patch(_REPLICATION, "use_configuration", ("member.lease = None\nrenew_lease(member, leader)"), "pass"),),
        _RULES,
    ),
    Mutant(
        "after a membership change the lease begins with a round of the former voters",
        (Patch(_LEASE, "Rounds.quorum_round_began_at", "began if round <= max(reached, 1) else -math.inf", "began"),),
        _RULES,
    ),
    Mutant(
        "a member without a configuration votes",
        (Patch(_ELECTIONS, "_has_vote_for", "member.may_vote() and ", ""),),
        _RULES,
    ),
    Mutant(
        "a new member takes itself for the founding member with its id",
        (
            Patch(
                _MEMBER,
                "Member.belongs_to",
                "configuration.joined.get(self.id, 0) >= self.joined",
                "bool(configuration.members)",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a new member takes itself for an earlier one with its id",
        (
            Patch(
                _MEMBER,
                "Member.belongs_to",
                "configuration.joined.get(self.id, 0) >= self.joined",
                "not self.joined or self.id in configuration.joined",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a new member votes again in the term of its first leader",
        (Patch(_REPLICATION, "_follow", "if not member.hard_state.voted_for and not member.may_vote():", "if False:"),),
        _RULES,
    ),
    Mutant(
        "a learner is promoted before it has caught up",
        (Patch(_PROGRESS, "CatchingUp.is_done", "return False", "return True"),),
        _RULES,
    ),
    Mutant(
        "a leader accepts a membership change although no majority responds",
        (Patch(_MEMBERSHIP, "_reachable", "member.now - member.election_timeout", "-1e9"),),
        _RULES,
    ),
]
