"""Mutants that overlook entries that do not arrive or a leader that cannot be reached, or see either wrongly."""

from tests.harness.mutants.mutant import one_change

_TESTS = "tests/modules/core/raft/test_stalls.py"
_STALLS = "core/raft/stalls.py"
_REVIEW = _STALLS, "review_stalls"
_TIMEOUT = _STALLS, "stall_timeout"
_COMMIT = _STALLS, "_review_commit"
_FOLLOWERS = _STALLS, "_review_followers"
_QUORUM = _STALLS, "_is_quorum_stalled"
_SUCCESSOR = _STALLS, "_has_successor"
_DELIVERY = "core/raft/tracker/delivery.py"
_MEASURED = "core/raft/core.py", "Raft.measured_delivery"
_BUSY = "core/raft/core.py", "Raft.heartbeat_during_apply"
_REPORT = "core/raft/replication.py", "handle_append_entries"
_SEND = "core/raft/replication.py", "_send_append"
_REPLY = "core/raft/replication.py", "handle_append_reply"
_STAND = "core/raft/elections.py", "_postponement"
_SENT = "server/peers/transport/sender.py", "PeerSender.measure_delivery"
_APPEND = "server/peers/transport/sender.py", "PeerSender._send_append"
_ON_REPLY = "server/peers/transport/sender.py", "PeerSender._on_append_reply"
_OF_VOTERS = "in leader.progress.keys() & member.configuration.voters"
_UNLESS_LEAVING = "if is_stalled != leader.is_stalled and not (is_stalled and _has_successor(member, leader))"
_REACH = "core/raft/reachability.py"
_HANDOVER = _REACH, "review_reachability"
_CHOICE = _REACH, "_choose_successor"
_ATTEMPT = "core/raft/tracker/new_connections.py", "NewConnections.begin_attempt"
_SNAPSHOTS = "server/peers/snapshot/sender.py"

STALLS = [
    one_change(f"stall: {name}", *place, old, new, _TESTS)
    for name, place, old, new in (
        ("the leader never steps down", _REVIEW, "_resign(member, leader)", "pass"),
        ("the leader steps down without a successor", _REVIEW, " and _has_successor(member, leader)", ""),
        ("it may be shorter than ten seconds", _TIMEOUT, "member.config.stall_timeout", "0"),
        ("the election timeout does not lengthen it", _TIMEOUT, "_STALL_TIMEOUTS * member.election_timeout", "0"),
        ("the attempts do not back off", _REVIEW, "2**doublings", "1"),
        ("a leader that serves nothing backs off", _REVIEW, "if member.is_serving", "if True"),
        ("the leader steps down before it reports", _REVIEW, "if is_stalled != leader.is_stalled", _UNLESS_LEAVING),
        ("a series is reported late", _REVIEW, "_EARLY_REPORT", "1.0"),
        ("the next leader does not learn of a series", _COMMIT, ", *reported", ""),
        ("a series never ends", (_STALLS, "earlier_stalls"), "member.now < last.series_ends_at", "True"),
        ("a follower's silence counts", _FOLLOWERS, "delivery.replied_at > leader.stalls_reviewed_at", "True"),
        ("the leader's own pause counts", _FOLLOWERS, "2 * member.config.election_timeout", "1e9"),
        ("a stopped follower stays stalled", _FOLLOWERS, "member.now - delivery.replied_at < timeout", "True"),
        ("recent commits do not matter", _QUORUM, "member.now - leader.uncommitted_since < timeout", "False"),
        ("one stalled follower deposes the leader", _QUORUM, "(responding - stalled) | {member.id}", "()"),
        ("an acknowledgement is no progress", (_DELIVERY, "Delivery.review"), "== self._awaited_index", "> 0"),
        ("every rejection is progress", _REPLY, "progress.next_index > progress.match_index + 1", "True"),
        ("no rejection is progress", _REPLY, "progress.next_index > progress.match_index + 1", "False"),
        ("bytes that arrive are no progress", _MEASURED, "if has_progress:", "if False:"),
        ("a large request gets no more time", (_DELIVERY, "Delivery.exceeds"), " + self.allowance", ""),
        ("a retry loses its allowance", _MEASURED, "max(delivery.allowance, allowance)", "allowance"),
        ("a follower hides a long apply", _BUSY, "is_busy=True", "is_busy=False"),
        ("the time of a long apply counts", _REPLY, "reply.is_busy", "False"),
        ("followers do not learn of it", _REPORT, "request.stall is not follower.stall", "False"),
        ("an outdated report counts", _REPORT, "request.round > follower.stall_round", "True"),
        ("only empty requests report it", _SEND, "if leader.is_stalled or", "if not entries and leader.is_stalled or"),
        ("a change that has not arrived counts", _SUCCESSOR, "max(match, log.committed_index)", "log.last_index"),
        ("a change that has arrived does not count", _SUCCESSOR, "max(match, ", "max(0, "),
        ("a member that is being removed has no vote", (_STALLS, "_responding"), "in leader.progress", _OF_VOTERS),
        ("priority brings the former leader back", _REPORT, "has_resigned = True", "pass"),
        ("the former leader stands first", _STAND, "member.now < resignation.until", "False"),
        ("the member with the lost entries does not stand last", _STAND, "if has_resigned and", "if False and"),
        ("only that member stands later", _STAND, "if has_resigned:", "if False:"),
        ("a follower with those entries stands first", _STAND, "< member.stalled_index", "< 0"),
    )
] + [
    one_change(f"stall: {name}", *place, old, new, "tests/modules/server/peers/test_delivery.py")
    for name, place, old, new in (
        ("a reply to a small request is progress", _ON_REPLY, "size >= DEFAULT_FRAME", "True"),
        ("a reply to a large request is no progress", _ON_REPLY, "size >= DEFAULT_FRAME", "False"),
        ("one reply is progress for ever", _SENT, "self._has_delivered = False", "pass"),
        ("withheld entries count as lost", _SENT, "return True, 0.0", "pass"),
        (
            "grpcio gets no time for a large request",
            ("common/rpc/stream.py", "unseen_s"),
            "if hides_progress",
            "if False",
        ),
        ("a greeting is progress", ("common/rpc/http2.py", "Http2"), "self._has_first_update and ", ""),
        ("a NO-OP needs the stream for entries", _APPEND, "self._may_go_with_heartbeats(request)", "False"),
        ("a lost snapshot is progress", (_SNAPSHOTS, "SnapshotSenders._run"), "not transfer.is_lost", "True"),
        ("a refused snapshot counts as lost", (_SNAPSHOTS, "SnapshotSenders._run"), "not transfer.is_lost", "False"),
        ("a snapshot's chunks are no progress", (_SNAPSHOTS, "_Transfer"), "self._measured > before", "False"),
    )
]
STALLS += [
    one_change(f"unreachable leader: {name}", *place, old, new, "tests/modules/core/raft/test_reachability.py")
    for name, place, old, new in (
        ("it never hands over", _HANDOVER, "member.now >= leader.next_handover_at", "False"),
        ("failed transfers do not back off", _HANDOVER, "member.now >= leader.next_handover_at", "True"),
        ("one follower is evidence", _HANDOVER, "is_quorum(voters, failing)", "bool(failing)"),
        ("it is not reported while members are down", _HANDOVER, "failing == present", "False"),
        ("a failed transfer counts as a resignation", _HANDOVER, "leader.resignation = None", "pass"),
        ("the successor need not be reachable", _CHOICE, " if candidate in progress.reached", ""),
        ("the successor may lack entries", _CHOICE, "leader.reviewed_index", "0"),
        ("the successor may have a backlog", _CHOICE, "not progress.backlog and ", ""),
        ("a short fault is evidence", _ATTEMPT, ">= _ATTEMPTS", ">= 3"),
        ("one response makes a successor", _ATTEMPT, ">= _SUCCESSES", ">= 1"),
        ("an old response counts", _ATTEMPT, "self.responders.clear()", "pass"),
        ("an error makes a successor", (_REACH, "record_response"), "elif could_be_elected", "elif True"),
        ("it does not stand back", (_REACH, "_hand_over"), "leader.resignation = ", ""),
    )
]
