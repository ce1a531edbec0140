"""Mutants of elections, and of clients' sessions: a write is applied once."""

from tests.harness.mutants.mutant import Mutant, Patch

_CORE = "core/raft/core.py"
_KV = "core/state/machine.py"
_REPLICA = "core/replica/replica.py"
_ELECTIONS = "core/raft/elections.py"
_SESSION = "StateMachine._apply_in_session"
_REPLICATION = "core/raft/replication.py"
_MEMBER = "core/raft/member.py"
_STOPPED = ("tests/modules/core/raft/test_stopped_leader.py",)

CLIENTS = [
    Mutant(
        "elections begin without pre-votes",
        (
            Patch(
                _ELECTIONS,
                "start_pre_vote",
                "PreCandidate(member.draw_election_deadline(), {member.id})",
                "PreCandidate(member.draw_election_deadline(), set(member.configuration.voters))",
            ),
        ),
        ("tests/modules/core/raft/test_dissertation_9_6.py",),
    ),
    Mutant(
        "pre-votes are granted while a leader is heard",
        (Patch(_ELECTIONS, "_respond_to_pre_vote", "and not _hears_leader(member)", ""),),
        ("tests/modules/core/raft/test_dissertation_9_6.py",),
    ),
    Mutant(
        "a vote request deposes a working leader",
        (Patch(_ELECTIONS, "is_disruptive", "return _hears_leader(member) and", "return False and"),),
        ("tests/modules/core/raft/test_dissertation_4_2_3.py",),
    ),
    Mutant(
        "a hint that the leader has stopped is ignored",
        (Patch(_CORE, "Raft.seems_stopped", "elections.replace_stopped_leader(self, self.role)", "pass"),),
        _STOPPED,
    ),
    Mutant(
        "a follower takes its leader for stopped because another member has stopped",
        (Patch(_CORE, "Raft.seems_stopped", "and self.role.leader_id == peer", ""),),
        _STOPPED,
    ),
    Mutant(
        "a false hint that the leader has stopped deposes it",
        (Patch(_ELECTIONS, "_longest_silence", "2 * config.heartbeat_interval", "0.0"),),
        _STOPPED,
    ),
    Mutant(
        "a heartbeat does not refute the hint that the leader has stopped",
        (Patch(_REPLICATION, "_follow", "follower.leader_seems_stopped = False", "pass"),),
        _STOPPED,
    ),
    Mutant(
        "members that take the leader for stopped split the votes",
        (Patch(_ELECTIONS, "_respond_to_pre_vote", "and member.role.leader_seems_stopped", "and False"),),
        _STOPPED,
    ),
    Mutant(
        "a leader without a majority does not step down",
        (Patch(_CORE, "Raft._tick_leader", "replication.has_lost_quorum(self, leader)", "False"),),
        ("tests/modules/core/raft/test_dissertation_6_2.py",),
    ),
    Mutant(
        "a leader without a majority refuses every vote",
        (Patch(_ELECTIONS, "_hears_leader", "return not has_lost_quorum(member, role)", "return True"),),
        ("tests/modules/core/raft/test_paper_5_1.py",),
    ),
    Mutant(
        "a refused pre-vote does not update the term",
        (Patch(_CORE, "Raft._settle_term", "not message.granted and message.term > self.current_term", "False"),),
        ("tests/modules/core/raft/test_dissertation_9_6.py",),
    ),
    Mutant(
        "a leader of an earlier term gets no reply",
        (
            Patch(
                _CORE, "Raft._settle_term", "self.send(replace(message.rejected(self.current_term), round=0))", "pass"
            ),
        ),
        (
            "tests/modules/core/raft/test_elections.py",
            "tests/modules/core/raft/test_replication.py",
            "tests/modules/core/raft/test_paper_5_1.py",
        ),
    ),
    Mutant(
        "a candidate does not recognize the leader of its term",
        (
            Patch(
                _REPLICATION,
                "handle_append_entries",
                "follower = _follow(member, request)",
                ('if type(member.role).__name__ == "Candidate":\n    return\nfollower = _follow(member, request)'),
            ),
        ),
        ("tests/modules/core/raft/test_paper_5_2.py",),
    ),
    Mutant(
        "election timeouts are all the same",
        (Patch(_MEMBER, "Member.draw_election_deadline", "* (1 + self._rng.random())", "* 1.5"),),
        ("tests/modules/core/raft/test_paper_5_2.py",),
    ),
    # Sessions
    Mutant(
        "the results of a session are not kept",
        (
            Patch(_KV, _SESSION, "session.keep(row, results)", "pass"),
            Patch(_KV, _SESSION, "session.results[sequence] = result.without_response()", "pass"),
        ),
        ("tests/modules/core/state",),
        (2,),
    ),
    Mutant(
        "the state machine applies a write again that its client has counted as completed",
        (Patch(_KV, _SESSION, "if sequence < lowest_pending:", "if False:"),),
        ("tests/modules/core/state/test_machine.py",),
        (85,),
    ),
    Mutant(
        "a write is refused because a later one was applied first",
        (
            Patch(
                _KV,
                _SESSION,
                "if sequence < lowest_pending:",
                "if sequence < max(session.all_results(), default=lowest_pending):",
            ),
        ),
        ("tests/modules/core/state/test_machine.py",),
    ),
    Mutant(
        "a batch is applied again if any of its operations is new",
        (
            Patch(
                _KV,
                _SESSION,
                "result = session.result_of(sequence)",
                "is_known = all(session.result_of(other[4]) for other in operations)\n"
                "result = session.result_of(sequence) if is_known else None",
            ),
        ),
        ("tests/modules/core/state/test_machine.py",),
    ),
    Mutant(
        "a late batch lowers the lowest pending number of a session",
        (Patch("core/state/sessions.py", "SessionRecord.forget_below", "if grown_by <= 0:", "if grown_by == 0:"),),
        ("tests/modules/core/state/test_machine.py",),
    ),
    Mutant(
        "an unknown session's writes are applied",
        (
            Patch(
                _KV,
                _SESSION,
                "return [_SESSION_UNKNOWN] * len(operations)",
                "return self.execute(operations)",
            ),
        ),
        ("tests/modules/core/state/test_machine.py",),
        (6,),
    ),
    Mutant(
        "a session is evicted although it was used last",
        (Patch(_KV, _SESSION, "self._sessions.move_to_end(session_id)", "pass"),),
        ("tests/modules/core/state/test_machine.py",),
    ),
    Mutant(
        "a session in use expires",
        (Patch(_KV, _SESSION, "session.last_active_ms = self.time_ms", "pass"),),
        ("tests/modules/core/state/test_machine.py",),
    ),
    Mutant(
        "each member ends sessions by its own clock",
        (
            Patch(
                _KV,
                "StateMachine.apply",
                "self.time_ms = max(self.time_ms, entry.time_ms)",
                "import time\nself.time_ms = time.monotonic_ns() // 1_000_000",
            ),
        ),
        ("tests/modules/core/state",),
    ),
    # What a caller is told
    Mutant(
        "a deposed leader reports writes in doubt as not applied",
        (
            Patch(
                _REPLICA,
                "Replica._abandon_writers",
                "caller.respond(Unknown(reason))",
                "caller.respond(NotLeader(0))",
            ),
        ),
        ("tests/modules/core/replica",),
        (24,),
    ),
    Mutant(
        "a caller gets the result of another leader's entry",
        (Patch(_REPLICA, "Replica._apply", "if term != entry.term:", "if False:"),),
        ("tests/modules/core/replica",),
    ),
    Mutant(
        "a deposed leader does not respond to its callers",
        (
            Patch(
                _REPLICA,
                "Replica._carry_out",
                'self._abandon_writers("leadership was lost before the write was committed")',
                "pass",
            ),
        ),
        ("tests/modules/core/replica",),
    ),
    # What can't be decoded
    Mutant(
        "an entry that can't be decoded kills every member",
        (
            Patch(
                _KV,
                "StateMachine._apply_operations",
                "except Malformed, UnicodeDecodeError:",
                "except UnicodeDecodeError:",
            ),
        ),
        ("tests/modules/core/state/etcd/test_leases.py",),
    ),
    Mutant(
        "an entry that is not valid UTF-8 kills every member",
        (Patch(_KV, "StateMachine._apply_operations", "except Malformed, UnicodeDecodeError:", "except Malformed:"),),
        ("tests/modules/core/state/test_machine.py",),
    ),
    Mutant(
        "a write is proposed although its caller has given up",
        (Patch(_REPLICA, "Replica._process_write", "if not write.caller.is_waiting():", "if False:"),),
        ("tests/modules/core/replica", "tests/modules/server/api/native/test_client_stream.py"),
    ),
]
