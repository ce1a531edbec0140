"""Mutants of reads and leases: a read must not return an old value."""

from tests.harness.mutants.mutant import Mutant, Patch

_CORE = "core/raft/core.py"
_LEASE = "core/raft/tracker/lease.py"
_REPLICA = "core/replica/replica.py"
_ELECTIONS = "core/raft/elections.py"
_READS = "core/raft/reads.py"
_REPLICATION = "core/raft/replication.py"
_MEMBER = "core/raft/member.py"
_CONFIRMATION = "core/raft/tracker/confirmation.py"
_TRACKER = "core/replica/confirmation_tracker.py"
_CONFIRMING = ("tests/modules/core/raft/test_confirmations.py",)
_TRACKER_TESTS = ("tests/modules/core/replica/test_confirmation_tracker.py",)
_WALL_CLOCK = ("tests/modules/core/replica/test_wall_clock.py",)
_RULES = (
    "tests/modules/core/raft/test_leader_lease.py",
    "tests/modules/core/raft/test_lease_promises.py",
)
_ROUNDS = (
    "tests/modules/core/raft/tracker/test_lease.py",
    "tests/modules/core/raft/test_reads.py",
    "tests/modules/core/raft/test_replication.py",
    "tests/modules/core/raft/test_dissertation_6_2.py",
)

READS = [
    Mutant(
        "a new leader serves reads before it has committed",
        (
            Patch(
                _READS,
                "release_reads",
                (
                    "if member.is_serving:\n"
                    "    confirmed = leader.rounds.acknowledged_by_quorum(member.configuration.voters)\n"
                    "    while leader.reads and leader.reads[0].round <= confirmed:\n"
                    "        if max(leader.reads[0].index, leader.term_start_index) >"
                ),
                (
                    "if leader.reads:\n"
                    "    confirmed = leader.rounds.acknowledged_by_quorum(member.configuration.voters)\n"
                    "    while leader.reads and leader.reads[0].round <= confirmed:\n"
                    "        if leader.reads[0].index >"
                ),
            ),
        ),
        ("tests/modules/core/raft/test_dissertation_6_4.py",),
        (10,),
    ),
    Mutant(
        "a lease needs no commit in the leader's term",
        (Patch(_READS, "renew_lease", "and member.is_serving", ""),),
        _RULES,
    ),
    Mutant(
        "a leader serves a read after replies that were requested before it",
        (Patch(_READS, "accept_read", "leader.rounds.current + 1", "leader.rounds.current"),),
        ("tests/modules/core/raft/test_dissertation_6_4.py",),
    ),
    Mutant(
        "a leader serves a read without asking a majority",
        (Patch(_READS, "accept_read", "else leader.rounds.current + 1", "else 0"),),
        ("tests/modules/core/raft/test_dissertation_6_4.py",),
    ),
    Mutant(
        "a late reply acknowledges the current round",
        (
            Patch(
                _LEASE,
                "Rounds.acknowledge",
                "self._acknowledged[voter] = round",
                "self._acknowledged[voter] = self.current",
            ),
        ),
        _ROUNDS,
    ),
    Mutant(
        "a leader counts a reply of an earlier term",
        (Patch(_CORE, "Raft._settle_term", "return False  # replies", "return True  # replies"),),
        ("tests/modules/core/raft/test_paper_5_1.py",),
        (2,),
    ),
    Mutant(
        "a refusal of an earlier term acknowledges a round",
        (
            Patch(
                _CORE,
                "Raft._settle_term",
                "replace(message.rejected(self.current_term), round=0)",
                "message.rejected(self.current_term)",
            ),
        ),
        (
            "tests/modules/core/raft/test_replication.py",
            "tests/modules/core/raft/test_dissertation_6_2.py",
        ),
    ),
    Mutant(
        "a read is served before its index is applied",
        (
            Patch(
                _READS,
                "release_reads",
                "if max(leader.reads[0].index, leader.term_start_index) > applied_index:",
                "if False:",
            ),
        ),
        ("tests/modules/core/raft/test_dissertation_6_4.py", "tests/modules/core/raft/test_reads.py"),
    ),
    Mutant(
        "a lock-free read ignores committed entries that are not applied",
        (
            Patch(
                _REPLICA,
                "Replica.read_without_lock",
                "if self.machine.applied_index < raft.log.committed_index:",
                "if False:",
            ),
        ),
        ("tests/modules/core/raft/test_reads.py",),
    ),
    Mutant(
        "a lease never ends",
        (Patch(_LEASE, "LeaderLease.is_valid", "now < self.until and ", ""),),
        ("tests/modules/core/raft/tracker/test_lease.py",),
        (3,),
    ),
    Mutant(
        "a lease outlasts a checkpoint",
        (Patch(_LEASE, "LeaderLease.is_valid", " < self.wall_until", ""),),
        _WALL_CLOCK,
        (2_200_003,),
    ),
    Mutant(
        "a lock-free read uses the wall time of the last round",
        (Patch(_REPLICA, "Replica.read_without_lock", "self.wall_time()", "raft.wall_time"),),
        _WALL_CLOCK,
    ),
    Mutant(
        "a query uses the wall time of the last round",
        (Patch(_REPLICA, "Replica._process_query", "self.raft.note_wall_time(self.wall_time())", "pass"),),
        _WALL_CLOCK,
    ),
    Mutant(
        "a leader's lease begins with the reply, not the request",
        (
            Patch(
                _READS, "renew_lease", "leader.rounds.quorum_round_began_at(voters) + duration", "member.now + duration"
            ),
        ),
        _RULES,
        (2,),
    ),
    Mutant(
        "the leader adds the clock drift to its lease",
        (Patch(_READS, "renew_lease", "* (1 - member.config.clock_drift)", "* (1 + member.config.clock_drift)"),),
        _RULES,
        (129,),
    ),
    Mutant(
        "a follower does not add the clock drift to its promise",
        (Patch(_LEASE, "Promises._end", "* (1 + self._clock_drift)", ""),),
        ("tests/modules/core/raft/tracker/test_lease.py",),
    ),
    Mutant(
        "the rest of a promise is rounded down in a vote",
        (Patch(_LEASE, "Promises.remaining_ms", "math.ceil", "math.floor"),),
        ("tests/modules/core/raft/tracker/test_lease.py",),
    ),
    Mutant(
        "a new leader does not wait for an earlier lease",
        (
            Patch(
                _ELECTIONS,
                "_become_leader",
                "serve_from = _end_of_promises(member, promised_until)",
                "serve_from = member.now",
            ),
        ),
        (
            "tests/modules/core/raft/test_elections.py",
            "tests/modules/core/raft/test_replication.py",
        ),
        (10,),
    ),
    Mutant(
        "a new leader does not wait for its own promise",
        (
            Patch(
                _ELECTIONS,
                "_become_leader",
                "member.id: member.promises.until(candidate.released)",
                "member.id: member.now",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a new leader waits only for the shortest promise",
        (Patch(_ELECTIONS, "_end_of_promises", "ends[quorum_size(voters) - 1]", "ends[0]"),),
        _RULES,
        (10,),
    ),
    Mutant(
        "a follower that rejects entries promises no lease",
        (
            Patch(
                _REPLICATION,
                "handle_append_entries",
                "_promise_lease(member, request)",
                ("if member.log.holds(request.prev):\n    _promise_lease(member, request)"),
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a new leader commits entries while it waits for an earlier lease",
        (Patch(_REPLICATION, "commit_by_quorum", "member.now < leader.serve_from or ", ""),),
        _RULES,
        (10,),
    ),
    Mutant(
        "a voter reports that it has promised nothing to other leaders",
        (
            Patch(
                _ELECTIONS,
                "reply_to_request",
                "remaining_ms = member.promises.remaining_ms(member.now, request.released)",
                "remaining_ms = 0",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a restart forgets the longest promise",
        (Patch(_MEMBER, "Member.__init__", "if hard_state.longest_promise_ms:", "if False:"),),
        (
            "tests/modules/core/raft/test_elections.py",
            "tests/modules/core/raft/test_replication.py",
        ),
        (408,),
    ),
    Mutant(
        "the longest promise is not written to the disk",
        (
            Patch(
                _REPLICATION,
                "_promise_lease",
                "member.hard_state = replace(member.hard_state, longest_promise_ms=duration_ms)",
                "pass",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a later promise shortens an earlier one",
        (Patch(_LEASE, "Promises.promise", "max(until, self._until.get(to, until))", "until"),),
        ("tests/modules/core/raft/tracker/test_lease.py",),
    ),
    Mutant(
        "a new promise ends those to other leaders",
        (
            Patch(
                _LEASE,
                "Promises.promise",
                "[to for to, until in self._until.items() if until <= now]",
                "list(self._until)",
            ),
        ),
        ("tests/modules/core/raft/tracker/test_lease.py",),
    ),
    Mutant(
        "the hard state contains the last promise, not the longest",
        (
            Patch(
                _REPLICATION,
                "_forget_longer_promise",
                "member.promises.are_covered_by(duration_ms, member.now)",
                "True",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a promise that was once long delays the member after each later restart",
        (Patch(_REPLICATION, "_forget_longer_promise", "duration_ms < member.hard_state.longest_promise_ms", "False"),),
        _RULES,
    ),
    Mutant(
        "a member without leases gives no promises",
        (Patch(_REPLICATION, "_promise_lease", "if duration_ms:", "if duration_ms and member.config.lease_duration:"),),
        _RULES,
    ),
    Mutant(
        "the lease stays valid after the leader has stepped down",
        (Patch(_MEMBER, "Member.become_follower", "self.lease = None", "pass"),),
        _RULES,
        (3,),
    ),
    Mutant(
        "a lock-free read checks the applied index after the lookup",
        (
            Patch(
                _REPLICA,
                "Replica.read_without_lock",
                "if self.machine.applied_index < raft.log.committed_index:\n"
                "    return None\n"
                "found = self.machine.find_each(keys)",
                "found = self.machine.find_each(keys)\n"
                "if self.machine.applied_index < raft.log.committed_index:\n"
                "    return None",
            ),
        ),
        ("tests/modules/core/raft/test_reads.py",),
    ),
    Mutant(
        "a lock-free read sees half a transaction",
        (
            Patch(
                _REPLICA,
                "Replica.read_without_lock",
                "if self.machine.transaction_count != transaction_count:",
                "if False:",
            ),
        ),
        ("tests/modules/core/raft/test_reads.py",),
    ),
    Mutant(
        "a lock-free read does not check the lease again after the lookup",
        (
            Patch(
                _REPLICA,
                "Replica.read_without_lock",
                "lease is not None and lease.term == term and lease.is_valid(clock(), self.wall_time())",
                "True",
            ),
        ),
        ("tests/modules/core/raft/test_reads.py",),
    ),
    Mutant(
        "a lock-free read accepts the lease of a later term",
        (
            Patch(
                _REPLICA,
                "Replica.read_without_lock",
                " and lease.term == term",
                "",
            ),
        ),
        ("tests/modules/core/raft/test_reads.py",),
    ),
    Mutant(
        "a lock-free read does not check the time again after the lookup",
        (
            Patch(
                _REPLICA,
                "Replica.read_without_lock",
                "lease.is_valid(clock(),",
                "lease.is_valid(0.0,",
            ),
        ),
        ("tests/modules/core/raft/test_reads.py",),
    ),
    Mutant(
        "a confirmation needs no quorum",
        (Patch(_TRACKER, "_OpenRequest.missing", "self.quorum.needed - len(self.confirmed_by)", "0"),),
        _TRACKER_TESTS,
        (2_100_002, 2_100_019),
    ),
    Mutant(
        "a confirmation needs one voter too few",
        (Patch(_READS, "publish_read_quorum", "needed = quorum_size(voters)", "needed = quorum_size(voters) - 1"),),
        _CONFIRMING,
        (2_100_019, 2_100_034),
    ),
    Mutant(
        "a confirmation counts the response to an earlier request",
        (Patch(_TRACKER, "ConfirmationTracker.receive", "number == request.number", "number <= request.number"),),
        _TRACKER_TESTS,
        (2_100_019, 2_100_034),
    ),
    Mutant(
        "a confirmation lets a leader serve before its first commit",
        (Patch(_READS, "publish_read_quorum", "if not member.is_serving:", "if False:"),),
        _CONFIRMING,
        (2_100_010, 2_100_109),
    ),
    Mutant(
        "a confirmation reports an outdated term",
        (Patch(_READS, "confirmation_of", "term = member.hard_state.term", "term = member.accepted_term"),),
        _CONFIRMING,
        (2_100_019,),
    ),
    Mutant(
        "a confirmation reports a term that this process has not accepted",
        (Patch(_READS, "confirmation_of", "term if term == member.accepted_term else 0", "term"),),
        _CONFIRMING,
    ),
    Mutant(
        "a confirmation counts from any incarnation",
        (
            Patch(
                _CONFIRMATION,
                "ReadQuorum.counts",
                "confirmation.incarnation == self.voters.get(peer)",
                "peer in self.voters",
            ),
        ),
        _CONFIRMING,
    ),
    Mutant(
        "a confirmation counts a leader that has removed itself",
        (Patch(_READS, "publish_read_quorum", "1 if member.id in voters else 0", "1"),),
        _CONFIRMING,
    ),
    Mutant(
        "a confirmation counts a learner",
        (Patch(_READS, "publish_read_quorum", "peer in voters and ", ""),),
        _CONFIRMING,
    ),
    Mutant(
        "a confirmation counts after the leader has stepped down",
        (Patch(_MEMBER, "Member.become_follower", "self.read_quorum = None", "pass"),),
        _CONFIRMING,
    ),
    Mutant(
        "a confirmation counts in a later term",
        (Patch(_READS, "accept_read", "confirmed_in == member.current_term", "confirmed_in"),),
        _CONFIRMING,
    ),
    Mutant(
        "a confirmation counts after the voters have changed",
        (
            Patch(
                _TRACKER,
                "ConfirmationTracker._advance_request",
                "if request.quorum is not self._raft.read_quorum:\n    return 0\nif request.missing <= 0:",
                "if request.missing <= 0:",
            ),
        ),
        _TRACKER_TESTS,
    ),
]
