"""Mutants that put the leadership in the wrong place, or move it too often."""

from tests.harness.mutants.mutant import one_change

_TESTS = "tests/modules/core/raft/test_priority.py"
_REVIEW = "core/raft/priority.py", "review_priorities"
_HEALTHY = "core/raft/priority.py", "_is_healthy"
_CAN_LEAD = "core/raft/tracker/progress.py", "Progress.can_lead"
_TRANSFER = "core/raft/priority.py", "_transfer_to_preferred"
_FOLLOW = "core/raft/replication.py", "_follow"
_EARLY = "core/raft/elections.py", "_start_election_early"
_RIVAL = "core/raft/elections.py", "_goes_first"

PRIORITIES = [
    one_change(f"priority: {name}", *place, old, new, _TESTS)
    for name, place, old, new in (
        (
            "equals hand over to each other",
            _REVIEW,
            "> member.config.priority",
            ">= member.config.priority and voter != member.id",
        ),
        ("an operator's transfer does not hold", _REVIEW, " and member.now >= leader.held_until", ""),
        ("a silent voter is healthy", _HEALTHY, "leader.rounds.has_responded_since(voter, since)", "True"),
        ("failed calls are ignored", _HEALTHY, "progress.failed_at < leader.healthy_since.get(voter, since)", "True"),
        ("a lagging voter is healthy", _HEALTHY, "progress.match_index >= leader.reviewed_index", "True"),
        ("a slow voter is healthy", _CAN_LEAD, "self.own_delay < delay_limit", "True"),
        ("a resigned leader returns at once", _CAN_LEAD, "not self.has_resigned", "True"),
        ("attempts do not back off", _TRANSFER, "attempts + 1", "0"),
        ("a short leadership ends the back-off", _FOLLOW, "_LASTING_TIMEOUTS", "0"),
        ("the back-off never ends", _FOLLOW, "member.priority_attempts.pop(request.sender, 0)", "pass"),
        ("ids order early elections", _EARLY, "member.rank or ", ""),
        ("ids decide between pre-candidates", _RIVAL, "member.rank - rival.rank", "0"),
        ("a missing rank counts as the best", _RIVAL, "member.rank and rival.rank", "True"),
    )
]
