"""Mutants of the rules that keep a cluster working on slow links and disks."""

from tests.harness.mutants.mutant import one_change

_CORE, _ELECTIONS, _REPLICATION = "core/raft/core.py", "core/raft/elections.py", "core/raft/replication.py"
_TRANSFER, _PROGRESS = "core/raft/transfer.py", "core/raft/tracker/progress.py"
_TESTS = "tests/modules/core/raft/test_slow_conditions.py"
_TIMEOUT, _TIMEOUT_TESTS = (
    ("core/raft/tracker/timeout.py", "AdaptiveTimeout.observe"),
    "tests/modules/core/raft/tracker/test_timeout.py",
)

TIMEOUTS = (
    [
        one_change(name, *change, _TESTS)
        for name, *change in (
            (
                "a failed election leaves the timeout as it is",
                _ELECTIONS,
                "start_pre_vote",
                "member.back_off()",
                "pass",
            ),
            (
                "a voter that hears no winner keeps its timeout",
                *(_ELECTIONS, "handle_request_vote", "not follower.leader_id", "False"),
            ),
            (
                "a winner's first round gets less time than its election took",
                *(_ELECTIONS, "_become_leader", "member.now - candidate.began_at", "0.0"),
            ),
            (
                "a leader that steps down after its own pause keeps its timeout",
                *(_CORE, "Raft._tick_leader", "self.timeout.observe(leader.heartbeat_due, self.now)", "pass"),
            ),
            (
                "a voter does not allow for the candidate's distance",
                *(_ELECTIONS, "handle_request_vote", " + member.allowance_for(request.sender)", ""),
            ),
            (
                "a candidate's own sync counts against it",
                *(_CORE, "Raft.carried_out", "role.election_deadline += seconds", "pass"),
            ),
            (
                "a leader's own sync counts against it",
                _CORE,
                "Raft.carried_out",
                "role.last_sync = now, seconds",
                "pass",
            ),
            (
                "any long round postpones an election",
                _CORE,
                "Raft.carried_out",
                "if not self._has_synced:",
                "if False:",
            ),
            (
                "slow syncs leave the timeout as it is",
                *(
                    "core/raft/member.py",
                    "Member.election_timeout",
                    "self.timeout.seconds, for_syncs",
                    "self.timeout.seconds, 0",
                ),
            ),
            (
                "late entries are sent again",
                *(_REPLICATION, "_check_arrival", "progress.next_index <= member.log.previous.index", "True"),
            ),
            (
                "entries that have arrived are sent again after a failed call",
                *(_PROGRESS, "Progress.call_failed", "self.state is ProgressState.SNAPSHOT", "True"),
            ),
            (
                "a distant follower gets two requests in a round trip",
                *(_PROGRESS, "Progress.can_send", "self.is_distant and", "False and"),
            ),
            (
                "a leader hands over to a voter that has stopped",
                *(_TRANSFER, "begin_transfer", "if len(targets) > 1:", "if False:"),
            ),
            (
                "a leader chooses a target whose call has just failed",
                *(_TRANSFER, "choose_targets", "reliable or responding", "responding"),
            ),
        )
    ]
    + [
        one_change(name, *change, "tests/modules/core/raft/test_sick_member.py")
        for name, *change in (
            (
                "a slow leader keeps leading",
                _CORE,
                "Raft._tick_leader",
                "transfer.transfer_if_slow(self, leader)",
                "pass",
            ),
            (
                "a leader hands over to followers as slow",
                _TRANSFER,
                "transfer_if_slow",
                "_MUCH_FASTER * progress",
                "0 * progress",
            ),
            (
                "an outdated report of a follower counts",
                _TRANSFER,
                "voters_with_entry",
                "progress.match_index >= index",
                "True",
            ),
            (
                "slow syncs count for ever",
                "core/raft/tracker/own_delays.py",
                "OwnDelays.timeout_for_syncs",
                "-periods",
                "0",
            ),
        )
    ]
    + [
        one_change(
            "a single delay lengthens the timeout",
            *(*_TIMEOUT, "min(delay, self._longest_delay)", "delay"),
            _TIMEOUT_TESTS,
        ),
        one_change(
            "a lengthened timeout never returns",
            *(_TIMEOUT[0], "AdaptiveTimeout.age", "self.seconds / 2, self._needed", "self.seconds, self._needed"),
            _TIMEOUT_TESTS,
        ),
        one_change(
            "the check of one process holds for its copy",
            *("server/peers/transport/copy_check.py", "CopyCheck._holds", " and process == claim.process", ""),
            "tests/modules/server/peers/transport/test_copy_check.py",
        ),
    ]
)
