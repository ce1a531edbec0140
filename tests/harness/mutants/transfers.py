"""Mutants of leadership transfer (dissertation, 3.10)."""

from tests.harness.mutants.mutant import Mutant, Patch

_CORE = "core/raft/core.py"
_LEASE = "core/raft/tracker/lease.py"
_TRANSFER = "core/raft/transfer.py"
_ELECTIONS = "core/raft/elections.py"
_MEMBERSHIP = "core/raft/configuration_change.py"
_INVARIANTS = "core/raft/invariants.py"
_READS = "core/raft/reads.py"
_REPLICATION = "core/raft/replication.py"
_RULES, _3_10 = (
    (
        "tests/modules/core/raft/test_transfer.py",
        "tests/modules/core/raft/test_lease_promises.py",
    ),
    ("tests/modules/core/raft/test_dissertation_3_10.py",),
)


TRANSFERS = [
    Mutant(
        "TimeoutNow is sent with a valid lease",
        (
            Patch(
                _TRANSFER,
                "continue_transfer",
                ("member.lease = None\nleader.has_released_lease = transfer.is_started = True"),
                "transfer.is_started = True",
            ),
            Patch(_INVARIANTS, "_check_lease", "if role.has_released_lease:", "if False:"),
        ),
        (
            "tests/modules/core/raft/test_elections.py",
            "tests/modules/core/raft/test_replication.py",
        ),
        (3,),
    ),
    Mutant(
        "replies renew a released lease",
        (
            Patch(_READS, "renew_lease", "if leader.has_released_lease:", "if False:"),
            Patch(_INVARIANTS, "_check_lease", "if role.has_released_lease:", "if False:"),
        ),
        _RULES,
    ),
    Mutant(
        "a failed transfer restores the lease",
        (
            Patch(
                _TRANSFER,
                "end_transfer",
                "leader.transfer = None",
                "leader.transfer, leader.has_released_lease = None, False",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "the lease is released after TimeoutNow is sent",
        (
            Patch(
                _TRANSFER,
                "continue_transfer",
                ("member.lease = None\nleader.has_released_lease = transfer.is_started = True"),
                "transfer.is_started = True",
            ),
            Patch(
                _TRANSFER,
                "handle_timeout_now_reply",
                '"""Nothing to do.',
                (
                    "if isinstance(member.role, Leader):\n"
                    "    member.role.has_released_lease, member.lease = True, None\n"
                    '"""Nothing to do.'
                ),
            ),
        ),
        _RULES,
    ),
    Mutant(
        "the target's vote requests do not name the released leader",
        (Patch(_ELECTIONS, "_request_votes", "pre_vote, released, incarnation", "pre_vote, None, incarnation"),),
        _RULES,
    ),
    Mutant(
        "a vote includes the promise to the released leader",
        (Patch(_ELECTIONS, "reply_to_request", "member.now, request.released", "member.now"),),
        _RULES,
    ),
    Mutant(
        "the target waits for its own promise to the released leader",
        (Patch(_ELECTIONS, "_become_leader", "until(candidate.released)", "until()"),),
        _RULES,
    ),
    Mutant(
        "a release ends the promises to all leaders",
        (Patch(_LEASE, "Promises.until", "if to != released)", "if released is None)"),),
        _RULES,
    ),
    Mutant(
        "a release ends the promises to the leader in all terms",
        (
            Patch(
                _LEASE, "Promises.until", "if to != released)", "if released is None or to.leader != released.leader)"
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a release deletes the promise",
        (
            Patch(
                _LEASE,
                "Promises.remaining_ms",
                "until = self.until(released)",
                ("self._until.pop(released, None)  # type: ignore[arg-type]\nuntil = self.until(released)"),
            ),
        ),
        _RULES,
    ),
    Mutant(
        "a leader that waits for an earlier lease transfers",
        (Patch(_TRANSFER, "begin_transfer", "if not member.is_serving:", "if False:"),),
        _RULES,
    ),
    Mutant(
        "a waiting leader transfers and ends all promises",
        (
            Patch(_TRANSFER, "begin_transfer", "if not member.is_serving:", "if False:"),
            Patch(_LEASE, "Promises.until", "if to != released)", "if released is None)"),
            Patch(
                _TRANSFER,
                "continue_transfer",
                " or member.log.last_index != applied_index",
                "",
            ),
        ),
        _RULES,
        (35,),
    ),
    Mutant(
        "a voter leaves its leader for the transfer target of any leader",
        (
            Patch(
                _ELECTIONS,
                "is_disruptive",
                "request.released == Leadership(member.leader_id, member.current_term)",
                "request.released is not None",
            ),
        ),
        _RULES,
    ),
    Mutant(
        "voters leave a working leader for any candidate",
        (Patch(_ELECTIONS, "is_disruptive", "and not is_transfer", "and False"),),
        _RULES,
    ),
    Mutant(
        "voters refuse the member to which their leader transfers",
        (Patch(_ELECTIONS, "is_disruptive", "and not is_transfer", ""),),
        _RULES,
    ),
    Mutant(
        "TimeoutNow is accepted from any member",
        (Patch(_TRANSFER, "handle_timeout_now", "and member.role.leader_id == request.sender", ""),),
        _3_10,
    ),
    Mutant(
        "a learner accepts TimeoutNow",
        (Patch(_TRANSFER, "handle_timeout_now", "follows and member.has_vote", "follows"),),
        _3_10,
    ),
    Mutant(
        "a leader accepts writes during a transfer",
        (Patch(_CORE, "Raft.propose", "if leader.transfer is not None:", "if False:"),),
        _3_10,
    ),
    Mutant(
        "TimeoutNow is sent before the target has caught up",
        (
            Patch(
                _TRANSFER,
                "continue_transfer",
                ".match_index == member.log.last_index",
                ".match_index >= 0",
            ),
        ),
        _3_10,
    ),
    Mutant(
        "TimeoutNow is sent before all entries are committed",
        (
            Patch(
                _TRANSFER,
                "continue_transfer",
                " or member.log.last_index != applied_index",
                "",
            ),
        ),
        _3_10,
    ),
    Mutant(
        "TimeoutNow is sent before all entries are applied",
        (Patch(_TRANSFER, "continue_transfer", "!= applied_index", "!= member.committed_index"),),
        _3_10,
    ),
    Mutant(
        "a transfer never times out",
        (
            Patch(_CORE, "Raft._tick_leader", "self.now >= leader.transfer.deadline", "False"),
            Patch(_CORE, "Raft.deadline", "role.transfer is not None", "False"),  # else the tests' clock stands still
        ),
        _3_10,
    ),
    Mutant(
        "a lost TimeoutNow is not repeated",
        (
            Patch(
                _REPLICATION,
                "begin_round",
                "if leader.transfer is not None and leader.transfer.is_started:",
                "if False:",
            ),
        ),
        _3_10,
    ),
    Mutant(
        "leadership is transferred to a silent voter",
        (Patch(_TRANSFER, "choose_targets", "if leader.rounds.has_responded_since(voter, since)", "if True"),),
        _3_10,
    ),
    Mutant(
        "leadership is transferred to any voter, not the most up-to-date",
        (
            Patch(
                _TRANSFER,
                "choose_targets",
                "-leader.progress[voter].match_index",
                "voter",
            ),
        ),
        _3_10,
    ),
    Mutant(
        "late votes do not shorten a new leader's wait",
        (
            Patch(
                _ELECTIONS, "handle_vote_reply", "isinstance(role, Candidate | Leader)", "isinstance(role, Candidate)"
            ),
        ),
        _RULES,
    ),
    Mutant(
        "the promises of a minority end a new leader's wait",
        (Patch(_ELECTIONS, "_end_of_promises", "quorum_size(voters) - 1", "quorum_size(voters) - 2"),),
        _RULES,
        (10,),
    ),
    Mutant(
        "a removed leader does not transfer its leadership",
        (Patch(_MEMBERSHIP, "finish_removal", "transfer_before_leaving(member, leader)", "pass"),),
        (
            "tests/modules/core/raft/test_dissertation_4_2_1.py",
            "tests/modules/core/raft/test_dissertation_4_2_2.py",
        ),
    ),
    Mutant(
        "a removed leader transfers to an incomplete log",
        (
            Patch(
                _TRANSFER,
                "transfer_before_leaving",
                "leader.progress[target].match_index == member.log.last_index",
                "True",
            ),
        ),
        (
            "tests/modules/core/raft/test_dissertation_4_2_1.py",
            "tests/modules/core/raft/test_dissertation_4_2_2.py",
        ),
    ),
    Mutant(
        "no pre-candidate gives way to another",
        (Patch(_ELECTIONS, "_respond_to_pre_vote", "if may_defer and is_rival:", "if False:"),),
        ("tests/modules/core/raft/test_dissertation_9_6.py",),
    ),
    Mutant(
        "both of two pre-candidates give way",
        (
            Patch(
                _ELECTIONS,
                "_respond_to_pre_vote",
                "and _goes_first(member, request)",
                "",
            ),
        ),
        ("tests/modules/core/raft/test_dissertation_9_6.py",),
    ),
    Mutant(
        "a stalled leader does not transfer its leadership",
        (Patch(_TRANSFER, "transfer_after_stall", "begin_transfer(member, leader, 0)", "pass"),),
        _3_10,
    ),
]
