"""Mutants of the rules that decide what a member may serve in its state, and of the snapshots that it exports."""

from tests.harness.mutants.mutant import one_change

_CATCH_UP, _CATCH_UP_TESTS = "core/raft/catch_up.py", "tests/modules/core/raft/test_catch_up.py"
_STATES, _STATES_TESTS = "server/services/admission/states.py", "tests/modules/server/services/admission/test_states.py"
_GATE, _GATE_TESTS = "server/api/state_gate.py", "tests/modules/server/api/test_state_gate.py"

STATES = [
    one_change(
        "a member has caught up before it has the leader's commit index",
        *(_CATCH_UP, "note_commit", "max(leader_commit, 1)", "1"),
        _CATCH_UP_TESTS,
    ),
    one_change(
        "a member catches up with the old commit index of a new leader",
        *(_CATCH_UP, "note_commit", " and log.term(log.committed_index) == member.current_term", ""),
        _CATCH_UP_TESTS,
    ),
    one_change(
        "a member has caught up before it has applied what is committed",
        *(
            "core/replica/replica.py",
            "Replica.status",
            "self.machine.applied_index >= raft",
            "raft.committed_index >= raft",
        ),
        _CATCH_UP_TESTS,
    ),
    one_change(
        "a restart ends catching up",
        *("core/replica/replica.py", "Replica._persist", "self._persist_catch_up()", "pass"),
        _CATCH_UP_TESTS,
    ),
    one_change(
        "a restart ends catching up for a member that has elected the first leader",
        *(_CATCH_UP, "to_store", " and member.caught_up_at != NOT_CAUGHT_UP", ""),
        _CATCH_UP_TESTS,
    ),
    one_change(
        "the first leader never catches up",
        *("core/raft/replication.py", "commit_by_quorum", "catch_up.note_commit(member, index)", "pass"),
        _CATCH_UP_TESTS,
    ),
    one_change(
        "a log that names another disk looks complete",
        *(_CATCH_UP, "_log_looks_complete", ".allows_incarnation(member.id, member.incarnation)", " is not None"),
        _CATCH_UP_TESTS,
    ),
    one_change(
        "a log that ends before the member was added looks complete",
        *(_CATCH_UP, "_log_looks_complete", "max(member.joined, 1)", "1"),
        _CATCH_UP_TESTS,
    ),
    one_change(
        "a member with a vote serves before it has caught up",
        *(_STATES, "ServingState._state_of", "status.has_caught_up and status.has_vote", "status.has_vote"),
        _STATES_TESTS,
    ),
    one_change(
        "a member that catches up serves like a learner",
        *(_STATES, "ServingState._state_of", "if status.has_caught_up:", "if status.last_log_index:"),
        _STATES_TESTS,
    ),
    one_change(
        "a removed member serves",
        *(_STATES, "ServingState._state_of", "if status.is_removed:", "if False:"),
        _STATES_TESTS,
    ),
    one_change(
        "a method without a kind is served",
        *(_GATE, "StateGate.__init__", "not in (Kind.PROBE, Kind.PEER)", "not in (Kind.PROBE, Kind.PEER, None)"),
        _GATE_TESTS,
    ),
    one_change(
        "open streams outlive the state that served them",
        *(_GATE, "StateGate.tick", "fail_call(call, verdict)", "pass"),
        _GATE_TESTS,
    ),
    one_change(
        "an exported branch has a single child",
        *("server/api/etcd/database/bolt_file.py", "_DataPages._tree", "len(groups[-1]) == 1", "False"),
        "tests/modules/server/api/etcd/database/test_bolt_file.py",
    ),
    one_change(
        "an export lacks the deletions of the compacted revision",
        *(
            "server/api/etcd/database/contents.py",
            "changes_in",
            "if has_overwritten and history",
            "if False and history",
        ),
        "tests/modules/server/api/etcd/database/test_contents.py",
    ),
]
