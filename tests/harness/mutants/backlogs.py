"""Mutants that take a member with the whole log for one that can serve, or wait for it too long."""

from tests.harness.mutants.mutant import one_change

_TESTS = "tests/modules/core/raft/test_backlog.py"
_READY = "core/raft/core.py", "Raft.ready"
_UPDATE = "core/raft/core.py", "Raft._update_backlog"
_REPORT = "core/raft/replication.py", "handle_append_entries"
_REPLY = "core/raft/replication.py", "handle_append_reply"
_FOLLOW = "core/raft/replication.py", "_follow"
_PRIORITY = "core/raft/priority.py", "_transfer_to_preferred"
_BEGIN = "core/raft/transfer.py", "begin_transfer"
_CHOOSE = "core/raft/transfer.py", "choose_targets"
_CONTINUE = "core/raft/transfer.py", "continue_transfer"
_GIVE_UP = "core/raft/transfer.py", "time_out"
_SLOW = "core/raft/transfer.py", "transfer_if_slow"
_STAND = "core/raft/elections.py", "time_out"
_CHANGE = "core/raft/configuration_change.py", "change_configuration"
_PROMOTE = "core/raft/configuration_change.py", "promote_if_caught_up"
_REQUEST = "core/raft/configuration_change.py", "_requested_promotion"

BACKLOGS = [
    one_change(f"backlog: {name}", *place, old, new, _TESTS)
    for name, place, old, new in (
        ("it never ends", _READY, "self.backlog.size or ", ""),
        ("a reply omits the entries that it acknowledges", _UPDATE, "message.success", "False"),
        ("heartbeats during a long apply hide it", _REPORT, "member.backlog.ms", "0"),
        ("the shortest one counts", _REPLY, "backlog > member.config.election_timeout", "True"),
        ("priority ignores it", _PRIORITY, " if not leader.progress[voter].backlog", ""),
        ("a transfer begins despite it", _BEGIN, "not is_forced", "False"),
        ("a stopping leader finds no successor", _BEGIN, "not is_forced", "True"),
        ("it does not order the targets", _CHOOSE, "(leader.progress[voter].backlog, ", "(0, "),
        ("a failed call is worse", _CHOOSE, "reliable = []", "pass"),
        ("a transfer that has begun ignores it", _CONTINUE, "least and not transfer.is_forced", "False"),
        ("a hopeless transfer blocks writes", _CONTINUE, "end_transfer(member, leader, transfer)", "pass"),
        ("the first voter to respond takes over", _CONTINUE, " if backlog == least", ""),
        ("a stopping leader insists on a silent voter", _GIVE_UP, "transfer.is_forced", "False"),
        ("a slow leader ignores it", _SLOW, "leader.progress[peer].backlog", "0"),
        ("the member stands first", _STAND, "member.now < role.postponed_until", "False"),
        ("the member never stands", _STAND, "member.now < role.postponed_until", "True"),
        ("the member stands last only once", _FOLLOW, "follower.postponed_until = math.inf", "pass"),
        ("the leader is removed despite it", _CHANGE, "member.id not in new.voters", "False"),
        ("a learner is promoted despite it", _PROMOTE, "progress.backlog", "False"),
        ("a learner waits for its end", _PROMOTE, "has_waited or ", ""),
        ("a live voter goes despite that of its replacement", _CHANGE, "isinstance(change, Remove)", "False"),
        ("a requested promotion ignores it", _REQUEST, " or progress.backlog", ""),
    )
]
