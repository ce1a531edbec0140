"""Mutants of the rules for members that have lost their data (raftkv/core/raft/incarnations.py)."""

from tests.harness.mutants.mutant import one_change

_INCARNATIONS = "core/raft/incarnations.py"
_ELECTIONS = "core/raft/elections.py"
_MEMBER = "core/raft/member.py"
_REPLICATION = "core/raft/replication.py"
_TESTS = "tests/modules/core/raft/test_incarnations.py"
_MEMBERSHIP_TESTS = "tests/modules/core/raft/test_membership.py"
_TWO_LEADERS = "tests/modules/core/replica/test_two_leaders.py"

INCARNATIONS = [
    one_change(
        "an entry of a second leader of the term counts as stored",
        *("core/raft/log.py", "Log.merge"),
        *(" or self._has_another(entry)", ""),
        _TESTS,
    ),
    one_change(
        "votes count from an incarnation that the log does not name",
        *(_ELECTIONS, "handle_vote_reply"),
        *("if not member.configuration.allows_incarnation(reply.sender, reply.incarnation):", "if False:"),
        _MEMBERSHIP_TESTS,
    ),
    one_change(
        "a member votes with an incarnation that the candidate does not name",
        *(_ELECTIONS, "_has_vote_for"),
        *("return request.voter_incarnation == member.incarnation", "return True"),
        _TESTS,
    ),
    one_change(
        "an empty member does not vote for the candidate that names it",
        *(_ELECTIONS, "_has_vote_for"),
        *("if request.voter_incarnation:", "if False:"),
        _TESTS,
    ),
    one_change(
        "an empty member votes in an upgraded cluster",
        *(_ELECTIONS, "_has_vote_for"),
        *("bool(member.incarnation) and not member.log.last_index", "False"),
        _TESTS,
    ),
    one_change(
        "the first leader names no incarnations",
        *(_ELECTIONS, "_become_leader"),
        *("founders.append_first_entry(member, candidate.incarnations)", "pass"),
        _TESTS,
    ),
    one_change(
        "a member whose vote is vacant stands for election",
        *(_ELECTIONS, "_may_start_election"),
        *("if member.id in member.configuration.voters:", "if False:"),
        _TESTS,
    ),
    one_change(
        "a member with another incarnation starts an election",
        *(_MEMBER, "Member.belongs_to"),
        *("return named == self.incarnation", "return True"),
        _MEMBERSHIP_TESTS,
    ),
    one_change(
        "an empty member that knows of its cluster founds another",
        *(_MEMBER, "Member.belongs_to"),
        *("self.knows_cluster and not self.log.last_index", "False"),
        _TESTS,
    ),
    one_change(
        "acknowledgements count from an incarnation that the log does not name",
        *(_REPLICATION, "_comes_from_known_incarnation"),
        *("if progress.incarnation or not _shows_entries(reply):", "if False:"),
        _TESTS,
    ),
    one_change(
        "an empty member of an upgraded cluster is bound without a vacancy",
        *(_REPLICATION, "_comes_from_known_incarnation"),
        *(" or not _shows_entries(reply)", ""),
        _TESTS,
    ),
    one_change(
        "a member of an upgraded cluster that needs a snapshot is taken for empty",
        *(_REPLICATION, "_send_entries"),
        *("progress.probe(log.last_index + 1)", "pass"),
        _TESTS,
    ),
    one_change(
        "a new incarnation gets entries before the vacancy is committed",
        *(_REPLICATION, "_comes_from_known_incarnation"),
        *("not log.configurations.at(log.committed_index).is_vacant(peer)", "False"),
        _TESTS,
    ),
    one_change(
        "entries on a learner's former incarnation count",
        *(_REPLICATION, "_comes_from_known_incarnation"),
        *("elif progress.incarnation:", "elif False:"),
        _MEMBERSHIP_TESTS,
    ),
    one_change(
        "a vacant vote commits entries", *(_REPLICATION, "commit_by_quorum"), *(" if progress.is_trusted", ""), _TESTS
    ),
    one_change(
        "a vacant vote keeps a leader in office",
        *(_REPLICATION, "handle_append_reply"),
        *("progress.is_trusted and ", ""),
        _TESTS,
    ),
    one_change(
        "a follower that has lost entries is not noticed",
        *(_REPLICATION, "handle_append_reply"),
        *("progress.has_lost_entries(reply.rejected_index, reply.round)", "False"),
        _TESTS,
    ),
    one_change(
        "a late rejection is taken for lost entries",
        *("core/raft/tracker/progress.py", "Progress.has_lost_entries"),
        *(" and round > self.matched_in_round", ""),
        _TESTS,
    ),
    one_change(
        "a vote is bound to an incarnation that is not up to date",
        *(_INCARNATIONS, "review_incarnations"),
        *(" and progress.match_index >= up_to_date", ""),
        _TESTS,
    ),
    one_change(
        "a vote is made vacant though the others are too few",
        *(_INCARNATIONS, "review_incarnations"),
        *(" and _others_can_commit(member, leader)", ""),
        _TESTS,
    ),
    one_change(
        "a member is repaired though repair is off",
        *(_INCARNATIONS, "review_incarnations"),
        *("member.config.repairs or not named", "True"),
        _TESTS,
    ),
    one_change(
        "a snapshot replaces committed entries that the leader lacks",
        *("core/replica/replica.py", "Replica._process_snapshot"),
        *("raise Diverged(log.committed_index)", "pass"),
        _TESTS,
    ),
    one_change(
        "a snapshot of a second leader of the term replaces committed entries",
        *("core/state/term_starts.py", "with_start"),
        *("crc32(entry.payload)", "0"),
        _TWO_LEADERS,
    ),
    one_change(
        "a snapshot in which the term ends earlier replaces committed entries",
        *("core/replica/replica.py", "Replica._process_snapshot"),
        *("lacks_committed or ", ""),
        _TWO_LEADERS,
    ),
    one_change(
        "a member is not stopped by a leader that lacks its committed entries",
        *(_REPLICATION, "handle_append_entries"),
        *("if request.prev.index <= member.log.committed_index:", "if False:"),
        "tests/modules/core/raft/test_paper_7.py",
    ),
]
