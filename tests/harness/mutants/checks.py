"""Mutants of the comparison of states, and of the checks of files."""

from tests.harness.mutants.mutant import Mutant, Patch

_HASH = "core/state/state_hash.py", "tests/modules/core/state/test_state_hash.py"
_COMPARISON = "core/replica/comparison.py", "tests/modules/core/replica/test_comparison.py"
_LENDING = "core/replica/snapshots.py", "tests/modules/core/replica/test_comparison.py"
_FILES, _NODES = "tests/modules/core/replica/test_damaged_files.py", "tests/processes/test_checks.py"
_DAMAGE, _STORAGE, _REPAIR = (
    ("core/storage/damage.py", _FILES),
    ("core/storage/storage.py", _FILES),
    ("core/replica/snapshots.py", _FILES),
)


def _mutant(name: str, module_and_test: tuple[str, str], place: str, old: str, new: str) -> Mutant:
    module, test = module_and_test
    return Mutant(f"checks: {name}", (Patch(module, place, old, new),), (test,))


CHECKS = [
    _mutant("the hash leaves out the leases", _HASH, "hash_state", " {of_leases}", ""),
    _mutant("the hash leaves out the users", _HASH, "hash_state", " + encode_auth(state.auth)", ""),
    _mutant("the hash leaves out half of the large values", _HASH, "_sum_of_some", "return first + (", "return ("),
    _mutant(
        "half of the voters are a majority",
        _COMPARISON,
        "compare_hashes",
        "len(voters) // 2 + 1",
        "(len(voters) + 1) // 2",
    ),
    _mutant("the hashes of learners count", _COMPARISON, "compare_hashes", " if member in voters", ""),
    _mutant("missing hashes count as different ones", _COMPARISON, "compare_hashes", "len(counts) < 2", "False"),
    _mutant("hashes of other indexes count", _COMPARISON, "Comparison._hashes", "reply.index == self._index and ", ""),
    _mutant(
        "a later state is hashed", _COMPARISON, "Comparison._freeze", "applied_index == self", "applied_index >= self"
    ),
    _mutant("a hash is computed without a partner", _COMPARISON, "Comparison._freeze", "not has_partner or ", ""),
    _mutant("an idle state is never hashed again", _COMPARISON, "Comparison._open", " or is_old", ""),
    _mutant(
        "a new leader causes no comparison",
        *(_COMPARISON, "Comparison.tick", "min(self._due_at, self.agreed_at + _REST_RATIO * self._hash_seconds)"),
        "self._due_at",
    ),
    _mutant("the alarm does not wait for missing hashes", _COMPARISON, "Comparison._dispute", "if is_final", "if True"),
    _mutant("a lasting dispute raises no alarm", _COMPARISON, "Comparison._dispute", ">= ALARM_AFTER", "< 0"),
    _mutant("the hash of a replaced state is used", _COMPARISON, "Comparison.hashed", "job is not self._job", "False"),
    _mutant("the state stays frozen after a hash", _LENDING, "Snapshots.take_back", "self._machine.thaw()", "pass"),
    _mutant("an announcement holds back no snapshot", _LENDING, "Snapshots.hold_back", "= until", "= 0.0"),
    _mutant("snapshots are held back without a limit", _LENDING, "", "_BACK: Final = 8", "_BACK: Final = 800"),
    _mutant("members that save are not waited for", _COMPARISON, "Comparison.replied", "if reply.is_busy", "if False"),
    _mutant(
        "a member whose save hangs holds back those of the others",
        *(_COMPARISON, "Comparison._announce_or_invite", "not self._replica.machine.can_freeze", "False"),
    ),
    _mutant("a save that hangs is waited for", _COMPARISON, "", "_BUSY_TIMEOUT: Final = 30.0", "_BUSY_TIMEOUT = 1e9"),
    _mutant(
        "a request erases its sender's hash", _COMPARISON, "Comparison.respond", "sender not in self._hashes()", "True"
    ),
    _mutant(
        "a member that differs starts again",
        ("core/storage/diverged.py", _NODES),
        "refuse_diverged",
        "DIVERGED in names",
        "False",
    ),
    _mutant("files are read from the page cache", _DAMAGE, "DamagedFiles._check", "file.drop_cache()", "pass"),
    _mutant(
        "an obsolete file counts as damaged",
        _DAMAGE,
        "DamagedFiles.confirm",
        " and file in self._stored_files()",
        "",
    ),
    _mutant("every error counts as damage", _DAMAGE, "DamagedFiles.report", "error.__cause__.errno in _DAMAGE", "True"),
    _mutant("the log goes on in a damaged segment", _DAMAGE, "DamagedFiles._replace", "self._start_segment()", "pass"),
    _mutant(
        "another directory is overwritten",
        _DAMAGE,
        "DamagedFiles._save_lost_files",
        "self._refuse_other_identity()",
        "pass",
    ),
    _mutant(
        "a deleted lock file stays deleted", _DAMAGE, "DamagedFiles._save_lost_files", "self._lock.renew()", "pass"
    ),
    _mutant("files are reached by their paths", _STORAGE, "Storage.__init__", "self._lock.disk", "disk"),
    _mutant("damaged files are deleted", _DAMAGE, "DamagedFiles._set_aside", "if names:", "if False:"),
    _mutant("a snapshot is sent unchecked", _DAMAGE, "_CheckedSnapshot._read", "self._checked == self.size", "False"),
    _mutant("the end of a segment is not checked", _DAMAGE, "_check_segment", "rest != bytes(len(rest))", "False"),
    _mutant(
        "a damaged segment is kept for followers", _STORAGE, "Storage.adopt_snapshot", "needed_index + 1", "count * 0"
    ),
    _mutant("the repaired snapshot is deleted", _STORAGE, "Storage._replace_snapshot", "[old.pop()]", "old"),
    _mutant("a member runs on with damage it cannot repair", _REPAIR, "Snapshots.repair", ">= _APPLY_TIMEOUT", "< 0"),
    _mutant(
        "a missing snapshot stops the leader",
        _REPAIR,
        "Snapshots.open",
        "self._storage.damage.affects_snapshot",
        "False",
    ),
    _mutant(
        "a damaged segment stops the leader",
        ("core/raft/log.py", _FILES),
        "Log.entries_unless_damaged",
        "self._store.has_damage",
        "False",
    ),
]
