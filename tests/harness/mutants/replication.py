"""Mutants of replication: how logs come to agree, and when entries are committed."""

from tests.harness.mutants.mutant import Mutant, Patch

_CORE = "core/raft/core.py"
_LOG = "core/raft/log.py"
_PROGRESS = "core/raft/tracker/progress.py"
_QUORUM = "core/raft/tracker/quorum.py"
_ELECTIONS = "core/raft/elections.py"
_REPLICATION = "core/raft/replication.py"
_MEMBER = "core/raft/member.py"
_TESTS = (
    "tests/modules/core/raft/test_elections.py",
    "tests/modules/core/raft/test_replication.py",
)

REPLICATION = [
    Mutant(
        "an entry of an earlier term commits by counting",
        (Patch(_REPLICATION, "commit_by_quorum", "and log.term(index) == member.hard_state.term", ""),),
        ("tests/modules/core/raft/test_paper_5_4.py",),
    ),
    Mutant(
        "a new leader appends no NO-OP",
        (Patch(_ELECTIONS, "_become_leader", "member.log.append([Entry(", "0 and member.log.append([Entry("),),
        ("tests/modules/core/raft/test_paper_5_4.py",),
    ),
    Mutant(
        "a follower truncates without a conflict",
        (Patch(_LOG, "Log.merge", "not self.holds(entry.position) or", "True or"),),
        _TESTS,
        (2,),
    ),
    Mutant(
        "a known entry truncates the log",
        (Patch(_LOG, "Log.merge", "if entry.index > self.last_index:", "if entry.index >= self.last_index:"),),
        ("tests/modules/core/raft/test_log.py",),
    ),
    Mutant(
        "only the first entry of a request is checked for a conflict",
        (
            Patch(
                _LOG,
                "Log.merge",
                "if not self.holds(entry.position) or self._has_another(entry):",
                "if offset == 0 and (not self.holds(entry.position) or self._has_another(entry)):",
            ),
        ),
        ("tests/modules/core/raft/test_log.py",),
    ),
    Mutant(
        "a committed entry can be replaced",
        (Patch(_LOG, "Log._replace", "if index <= self.committed_index:", "if False:"),),
        ("tests/modules/core/raft/test_log.py",),
    ),
    Mutant(
        "a follower acknowledges entries that the request did not verify",
        (
            Patch(
                _REPLICATION,
                "handle_append_entries",
                "request.accepted(term, verified,",
                "request.accepted(term, member.log.last_index,",
            ),
        ),
        _TESTS,
        (9,),
    ),
    Mutant(
        "the consistency check compares no terms",
        (Patch(_LOG, "Log.holds", "and self.term(position.index) == position.term", ""),),
        ("tests/modules/core/raft/test_paper_5_3.py",),
        (3,),
    ),
    Mutant(
        "a follower commits up to its own last index",
        (
            Patch(
                _REPLICATION,
                "handle_append_entries",
                "min(request.leader_commit, verified)",
                "min(request.leader_commit, member.log.last_index)",
            ),
        ),
        _TESTS,
        (9,),
    ),
    Mutant(
        "a follower commits up to the leader's commit index",
        (
            Patch(
                _REPLICATION, "handle_append_entries", "min(request.leader_commit, verified)", "request.leader_commit"
            ),
        ),
        ("tests/modules/core/raft/test_paper_5_3.py",),
    ),
    Mutant(
        "a deposed leader continues to append",
        (
            Patch(
                _MEMBER, "Member.become_follower", "self.lease = None", ("self.lease = None\nself._former = self.role")
            ),
            Patch(
                _CORE,
                "Raft._require_leader",
                "raise NotLeaderError(self.leader_id)",
                (
                    "if isinstance(former := getattr(self, '_former', None), Leader):\n"
                    "    return former\n"
                    "raise NotLeaderError(self.leader_id)"
                ),
            ),
        ),
        _TESTS,
    ),
    Mutant(
        "a leader that is elected again keeps its old match indexes",
        (
            Patch(
                _MEMBER, "Member.become_follower", "self.lease = None", ("self.lease = None\nself._former = self.role")
            ),
            Patch(
                _ELECTIONS,
                "_become_leader",
                "peer: Progress(next_index=last + 1)",
                "peer: member._former.progress[peer] if hasattr(member, '_former') else Progress(next_index=last + 1)",
            ),
        ),
        _TESTS,
    ),
    Mutant(
        "a leader in state REPLICATE obeys an outdated rejection",
        (Patch(_PROGRESS, "Progress.is_stale_rejection", "return rejected_index <= self.match_index", "return False"),),
        _TESTS,
    ),
    Mutant(
        "a late rejection repeats the entries in flight",
        (Patch(_REPLICATION, "handle_append_reply", "reply.round >= progress.rewound_in_round and ", ""),),
        _TESTS,
    ),
    Mutant(
        "a late reply to a heartbeat ends a probe",
        (Patch(_PROGRESS, "Progress.acknowledged", "self.match_index < self.next_index - 1", "False"),),
        _TESTS,
    ),
    Mutant(
        "a leader in state PROBE obeys an outdated rejection",
        (
            Patch(
                _PROGRESS, "Progress.is_stale_rejection", "return rejected_index != self.next_index - 1", "return False"
            ),
        ),
        _TESTS,
    ),
    Mutant(
        "a follower that lost its log is probed in a loop",
        (
            Patch(
                _REPLICATION,
                "handle_append_reply",
                "progress.probe_sent = progress.next_index > reply.rejected_index",
                "progress.probe_sent = False",
            ),
        ),
        _TESTS,
    ),
    Mutant(
        "a lost request is never sent again",
        (
            Patch(
                _PROGRESS,
                "Progress.is_overdue",
                "now - max(self.in_flight[0].sent_at, self.checked_at) > timeout",
                "False",
            ),
        ),
        ("tests/modules/core/raft/tracker/test_progress.py",),
        (155,),
    ),
    Mutant(
        "a failed call does not free the requests in flight",
        (Patch(_PROGRESS, "Progress.probe", "self._forget_in_flight()", "pass"),),
        ("tests/modules/core/raft/tracker/test_progress.py",),
    ),
    Mutant(
        "a reply acknowledges only one request in flight",
        (
            Patch(
                _PROGRESS,
                "Progress.acknowledged",
                "self.in_flight[0].last_index <= self.match_index",
                "self.in_flight[0].last_index == self.match_index",
            ),
        ),
        ("tests/modules/core/raft/tracker/test_progress.py",),
    ),
    Mutant(
        "requests in flight are not limited",
        (
            Patch(
                _PROGRESS,
                "Progress.can_send",
                "return self.is_distant and self.bytes_in_flight < config.max_bytes_in_flight",
                "return True",
            ),
        ),
        ("tests/modules/core/raft/tracker/test_progress.py",),
    ),
    Mutant(
        "a failed read of the log returns no entries",
        (
            Patch(
                _LOG,
                "Log.entries",
                "found = self._store.entries(first, min(last, durable), max_bytes)",
                (
                    "try:\n"
                    "    found = self._store.entries(first, min(last, durable), max_bytes)\n"
                    "except Exception:\n"
                    "    found = []"
                ),
            ),
        ),
        (
            "tests/modules/core/raft/test_log.py",
            "tests/modules/core/raft/test_elections.py",
            "tests/modules/core/raft/test_replication.py",
        ),
    ),
    Mutant(
        "a late reply lowers the match index",
        (Patch(_PROGRESS, "Progress.acknowledged", "max(self.match_index, match_index)", "match_index"),),
        ("tests/modules/core/raft/tracker/test_progress.py",),
    ),
    Mutant(
        "a leader's commit index decreases",
        (Patch(_REPLICATION, "_commit", "if index <= log.committed_index", "if index == log.committed_index"),),
        _TESTS,
    ),
    Mutant(
        "half of an even number of voters is a quorum",
        (Patch(_QUORUM, "quorum_size", "len(voters) // 2 + 1", "(len(voters) + 1) // 2"),),
        ("tests/modules/core/raft/tracker/test_quorum.py",),
        (2,),
    ),
    Mutant(
        "one voter less than a quorum commits an entry",
        (Patch(_QUORUM, "reached_by_quorum", "-quorum_size(reached)", "-max(1, quorum_size(reached) - 1)"),),
        ("tests/modules/core/raft/tracker/test_quorum.py",),
    ),
    Mutant(
        "members without a vote count for a quorum",
        (Patch(_QUORUM, "is_quorum", "set(voters) & set(members)", "set(members)"),),
        ("tests/modules/core/raft/tracker/test_quorum.py",),
    ),
    Mutant(
        "votes do not depend on the candidate's log",
        (Patch(_ELECTIONS, "handle_request_vote", "may_grant = request.last >= member.log.last", "may_grant = True"),),
        ("tests/modules/core/raft/test_paper_5_4.py",),
        (3,),
    ),
    Mutant(
        "votes compare logs only by length",
        (
            Patch(
                _ELECTIONS,
                "handle_request_vote",
                "request.last >= member.log.last",
                "request.last.index >= member.log.last.index",
            ),
        ),
        ("tests/modules/core/raft/test_paper_5_4.py",),
    ),
    Mutant(
        "a candidate with an equal log gets no vote",
        (
            Patch(
                _ELECTIONS, "handle_request_vote", "request.last >= member.log.last", "request.last > member.log.last"
            ),
        ),
        ("tests/modules/core/raft/test_paper_5_2.py",),
    ),
    Mutant(
        "a new leader treats its whole log as applied",
        (
            Patch(
                _ELECTIONS,
                "_become_leader",
                "log_time_ms = member.log.last_time_ms",
                "log_time_ms = member.log.last_time_ms\nmember.applying_index = last",
            ),
        ),
        (
            "tests/modules/core/raft/test_elections.py",
            "tests/modules/core/raft/test_replication.py",
            "tests/modules/core/raft/test_dissertation_6_3.py",
            "tests/modules/core/raft/test_random_cluster.py",
        ),
    ),
]
