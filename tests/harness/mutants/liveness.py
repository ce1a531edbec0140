"""Mutants that lose no data, but keep a running majority from serving."""

from tests.harness.mutants.mutant import Mutant, Patch, one_change

_FOUNDERS = "core/raft/founders.py"
_TESTS = "tests/modules/core/raft/test_founders.py"
_SIMULATOR = "tests/simulation/test_liveness.py"

_NO_WAIT = Patch("core/replica/intake.py", "Intake._awaits_founders", "founders.are_awaited(self._raft)", "False")
_ONLY_ELECTORS = Patch(_FOUNDERS, "append_first_entry", "**member.supporters, ", "")
_LATE_BINDING = Patch("core/raft/replication.py", "_comes_from_known_incarnation", "has_had_vote and ", "")

LIVENESS = [
    Mutant("founders get their votes as late as in 1.1.0", (_NO_WAIT, _ONLY_ELECTORS, _LATE_BINDING), (_SIMULATOR,)),
    Mutant("the first write waits for no founder", (_NO_WAIT,), (_TESTS,)),
    Mutant("the first entry names only the electors", (_ONLY_ELECTORS,), (_TESTS,)),
    Mutant("a founder's response before the first commit is ignored", (_LATE_BINDING,), (_TESTS,)),
    one_change(
        "the first write waits for ever for a founder",
        *(_FOUNDERS, "are_awaited"),
        *("member.now < _awaited_until(member, leader, founder)", "True"),
        _TESTS,
    ),
    one_change(
        "a peer's remembered version lowers the recorded one",
        *("common/protocol/versions.py", "cluster_supports"),
        *("max(recorded, OLDEST_VERSION)", "max(min([recorded, *reported]), OLDEST_VERSION)"),
        _SIMULATOR,
    ),
    one_change(
        "a pre-candidate that receives nothing delays the others for ever",
        *("core/raft/elections.py", "_respond_to_pre_vote"),
        *(" and member.deferred_to.get(request.sender) != request.term", ""),
        "tests/modules/core/raft/test_partial_partitions.py",
    ),
]
