"""Mutants of InstallSnapshot."""

from tests.harness.mutants.mutant import Mutant, Patch, one_change

_CORE = "core/raft/core.py"
_LOG = "core/raft/log.py"
_PROGRESS = "core/raft/tracker/progress.py"
_REPLICA = "core/replica/replica.py"
_REPLICATION = "core/raft/replication.py"
_KEPT_LOG = "core/replica/kept_log.py"
_FREES_LITTLE = "core/replica/snapshots.py", "Snapshots._frees_little"
_LATEST_SAVE = "core/replica/headroom.py", "Headroom._beyond_latest_save"
_KEEP_FROM = _KEPT_LOG, "KeptLog.keep_from"
_PAPER = (
    "tests/modules/core/raft/test_paper_7.py",
    "tests/modules/core/raft/test_paper_7_follower.py",
)

INSTALLING = [
    Mutant(
        "a log that conflicts with the snapshot is kept",
        (
            Patch(
                _REPLICATION,
                "handle_install_snapshot",
                "if log.holds(snapshot.last):",
                "if snapshot.last.index <= log.last_index:",
            ),
        ),
        _PAPER,
    ),
    Mutant(
        "entries that are not durable stay after an installation",
        (Patch(_LOG, "Log.begin_install", "self._tail = []", "pass"),),
        _PAPER,
    ),
    Mutant(
        "a snapshot replaces a log that has its last entry",
        (Patch(_REPLICATION, "handle_install_snapshot", "if log.holds(snapshot.last):", "if False:"),),
        _PAPER,
    ),
    Mutant(
        "the reply to a snapshot leaves out later committed entries",
        (
            Patch(
                _REPLICATION,
                "handle_install_snapshot",
                "max(snapshot.last.index, log.committed_index)",
                "snapshot.last.index",
            ),
        ),
        _PAPER,
    ),
    Mutant(
        "a snapshot older than the log is installed",
        (Patch(_LOG, "Log.holds", "return position.term <= self.previous.term", "return False"),),
        _PAPER,
    ),
    Mutant(
        "entries in the snapshot are applied again",
        (Patch(_REPLICATION, "handle_install_snapshot", "member.applying_index = snapshot.last.index", "pass"),),
        _PAPER,
    ),
    Mutant(
        "an empty log after a snapshot has the last term 0",
        (
            Patch(
                _LOG,
                "Log.last",
                "return self.position(self.last_index)",
                (
                    "return LogPosition(self.term(self.last_index) if self.last_index > self.previous.index else 0, "
                    "self.last_index)"
                ),
            ),
        ),
        _PAPER,
    ),
    Mutant(
        "a leader's log time restarts after a snapshot",
        (Patch(_LOG, "Log.last_time_ms", "return self.snapshot.time_ms if self.snapshot else 0", "return 0"),),
        _PAPER,
    ),
    Mutant(
        "the snapshot is installed before the term is durable",
        (Patch(_REPLICA, "Replica._persist", "if hard_state is not None:", "if False:"),),
        ("tests/modules/core/replica/test_install.py",),
    ),
    Mutant(
        "an installed snapshot does not replace the state machine",
        (Patch(_REPLICA, "Replica._install", "self.machine.restore(received.state)", "pass"),),
        ("tests/modules/core/replica/test_install.py",),
    ),
    Mutant(
        "a save from before an installation is adopted",
        (Patch(_REPLICA, "Replica._install", "self._snapshots.installed()", "pass"),),
        ("tests/modules/core/replica/test_install.py",),
    ),
    Mutant(
        "entries that a follower is being sent are deleted",
        (
            Patch(
                _KEPT_LOG,
                "KeptLog.keep_from",
                "saved_index + 1, *kept",
                "saved_index + 1",
            ),
        ),
        (
            "tests/modules/core/replica/test_snapshots.py",
            "tests/modules/core/replica/test_saving.py",
        ),
    ),
    Mutant(
        "a silent follower prevents compaction",
        (Patch(_KEPT_LOG, "KeptLog._needed_from", "if progress.state is not ProgressState.PROBE", ""),),
        (
            "tests/modules/core/replica/test_snapshots.py",
            "tests/modules/core/replica/test_saving.py",
        ),
    ),
    Mutant(
        "a reply to a heartbeat ends a snapshot transfer",
        (Patch(_PROGRESS, "Progress.acknowledged", "SNAPSHOT and self.match_index >= self.next_index", "SNAPSHOT"),),
        _PAPER,
    ),
    Mutant(
        "a failed snapshot transfer is never repeated",
        (
            Patch(
                _PROGRESS,
                "Progress.call_failed",
                "self.probe(self.match_index",
                "self.state is ProgressState.SNAPSHOT or self.probe(self.match_index",
            ),
        ),
        _PAPER,
    ),
    Mutant(
        "a heartbeat needs the term of a compacted entry",
        (Patch(_REPLICATION, "begin_round", "prev >= member.log.previous.index", "True"),),
        _PAPER,
    ),
    Mutant(
        "a snapshot of an earlier term is accepted",
        (
            Patch(
                _CORE,
                "Raft._settle_term",
                "return False  # replies",
                "return isinstance(message, InstallSnapshot)  # replies",
            ),
        ),
        _PAPER,
    ),
    Mutant(
        "an installed snapshot does not replace the configuration",
        (
            Patch(
                _LOG,
                "Log.begin_install",
                "self.configurations = Configurations(configuration_of(snapshot, committed), snapshot.last.index)",
                "self.configurations = Configurations(committed, snapshot.last.index)",
            ),
        ),
        _PAPER,
    ),
] + [
    one_change(f"small disk: {name}", *place, old, new, "tests/modules/core/replica/test_kept_log.py")
    for name, place, old, new in (
        ("a save that frees nothing is not postponed", _FREES_LITTLE, "return can_postpone and", "return False and"),
        ("a save is postponed until it no longer fits", _FREES_LITTLE, "return can_postpone and", "return"),
        ("the latest save has no margin", _LATEST_SAVE, " - _DISK_MARGIN", ""),
        ("all held snapshots count as free", _LATEST_SAVE, "min(held_bytes, size)", "held_bytes"),
        ("entries that do not fit are kept", _KEEP_FROM, "min(fitting, most_kept)", "0"),
        ("a snapshot's growth takes no space", _KEEP_FROM, " + storage.snapshot_bytes - snapshot_bytes", ""),
    )
]
