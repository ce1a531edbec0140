"""Mutants of snapshots: what is saved, from when on it is valid, and what is deleted then."""

from tests.harness.mutants.mutant import Mutant, Patch

_SNAPSHOTS, _STORAGE, _FILE, _LOG, _INDEX = (
    *("core/replica/snapshots.py", "core/storage/storage.py", "core/storage/snapshot_file.py"),
    *("core/storage/segmented_log.py", "core/storage/log_index.py"),
)
_KV, _RECORDS, _FORMAT, _LEFTOVERS = (
    "core/state/machine.py",
    "core/state/copy_on_write_dict.py",
    "core/state/snapshot_format.py",
    "core/storage/file_remover.py",
)
_CRASHES = ("tests/modules/core/storage",)
_CONTRACT = ("tests/modules/core/storage",)
_STATE = ("tests/modules/core/state",)
_MEMBER = (
    "tests/modules/core/replica/test_snapshots.py",
    "tests/modules/core/replica/test_saving.py",
)


def _mutant(name: str, patch: tuple[str, str, str, str], tests: tuple[str, ...], *seeds: int) -> Mutant:
    return Mutant(name, (Patch(*patch),), tests, seeds)


SNAPSHOTS = [
    _mutant(
        "a restart applies entries that the snapshot contains",
        (_STORAGE, "Storage.replay", "self.snapshot.last.index + 1 if self.snapshot else 1", "self.first_index()"),
        _CONTRACT,
    ),
    _mutant(
        "writes during a save get into the snapshot",
        (_RECORDS, "CopyOnWriteDict.freeze", "[{} for _ in range(PARTS)]", "self.below.parts"),
        _STATE,
        2,
    ),
    _mutant(
        "sessions are not copied when the state is frozen",
        (_KV, "StateMachine.freeze", "session.copy()", "session"),
        ("tests/modules/core/state/test_machine.py",),
    ),
    _mutant(
        "a key that is deleted during a save reappears after it",
        (_RECORDS, "CopyOnWriteDict._copy_down", "del below[key]", "pass"),
        ("tests/modules/core/state/test_copy_on_write_dict.py",),
    ),
    _mutant(
        "the merge after a save hides a key for a moment",
        (
            *(_RECORDS, "CopyOnWriteDict.merge", "self._copy_down(some, on_top, below)"),
            "self.on_top[start:end] = [below] * (end - start)\nself._copy_down(some, on_top, below)",
        ),
        ("tests/modules/core/state/test_copy_on_write_dict.py",),
    ),
    _mutant(
        "the merge after a save empties a layer that a reader still uses",
        (_RECORDS, "CopyOnWriteDict.merge", "self._merged += 1", "on_top.clear()\nself._merged += 1"),
        ("tests/modules/core/state/test_copy_on_write_dict.py",),
    ),
    _mutant(
        "a write during the merge after a save is lost",
        (_RECORDS, "CopyOnWriteDict.put", "on_top is self.half_merged", "False"),
        ("tests/modules/core/state/test_machine.py",),
    ),
    _mutant(
        "a key that is deleted during the merge after a save reappears",
        (_RECORDS, "CopyOnWriteDict.delete", "on_top is self.half_merged", "False"),
        ("tests/modules/core/state/test_machine.py",),
    ),
    _mutant(
        "new writes are merged into a state that is still being saved",
        (_RECORDS, "CopyOnWriteDict.merge", "not self._is_frozen and", ""),
        ("tests/modules/core/state/test_copy_on_write_dict.py",),
    ),
    _mutant(
        "a key that was deleted during a save still counts as present",
        (_RECORDS, "CopyOnWriteDict.get", "record or None", "record"),
        ("tests/modules/core/state/test_copy_on_write_dict.py",),
    ),
    _mutant(
        "the length of a large record in a snapshot is cut to 16 bits",
        (_FORMAT, "_encode_pieces", "*map(len, records)", "*(len(record) & 0xFFFF for record in records)"),
        ("tests/modules/core/state/test_snapshot_format.py",),
    ),
    _mutant(
        "a disk error during a save is not reported as a failed save",
        (
            "core/replica/saving.py",
            "write_snapshot",
            "except StorageError as error:",
            "except ZeroDivisionError as error:",
        ),
        _MEMBER,
    ),
    _mutant(
        "a snapshot is used before its file is synced",
        (_FILE, "SnapshotFile.finish", "self._file.sync()", "pass"),
        _CRASHES,
    ),
    _mutant(
        "old segments are deleted before the metadata name the new snapshot",
        (
            _STORAGE,
            "Storage._replace_snapshot",
            "self._write_metadata(self.hard_state)",
            "for number in old_segments:\n"
            "    self._disk.remove(self._log.path(number))\n"
            "self._write_metadata(self.hard_state)",
        ),
        _CRASHES,
    ),
    _mutant(
        "a failed save is retried at once",
        (_SNAPSHOTS, "Snapshots._note_failure", "self._not_before = now + wait", "pass"),
        _MEMBER,
    ),
    _mutant(
        "a failed save leaves its file",
        ("core/replica/saving.py", "write_snapshot", "writer.discard()", "pass"),
        _MEMBER,
    ),
    _mutant(
        "large writes do not speed up the merge after a save",
        (_SNAPSHOTS, "Snapshots._merge_or_save", "max(written, growth // _BYTES_PER_KEY)", "written"),
        _MEMBER,
    ),
    _mutant(
        "a restart does not delete an unfinished snapshot",
        (_STORAGE, "Storage._recover", "name.endswith(TEMPORARY_SUFFIX)", "name == 'metadata.tmp'"),
        _CRASHES,
    ),
    _mutant(
        "an installed snapshot keeps a conflicting log",
        (
            _STORAGE,
            "Storage.install_snapshot",
            "self._log.restart_after(meta.last)",
            "self._log.drop_before(meta.last.index + 1)",
        ),
        _CONTRACT,
    ),
    _mutant(
        "an installed snapshot keeps the log if it has the snapshot's last entry on the disk",
        (
            *(_STORAGE, "Storage.install_snapshot", "self._log.restart_after(meta.last)"),
            "self._log.drop_before(meta.last.index + 1) if contains(self, meta.last) "
            "else self._log.restart_after(meta.last)",
        ),
        _CONTRACT,
    ),
    _mutant(
        "a save is adopted although a leader's snapshot has replaced it",
        (_SNAPSHOTS, "Snapshots.saved", "result.save is not self._save", "False"),
        _MEMBER,
    ),
    _mutant(
        "two saves are under way at once",
        (_KV, "StateMachine.can_freeze", "self._records.is_merged", "True"),
        (*_MEMBER, *_STATE),
        2,
    ),
    _mutant(
        "a snapshot is truncated while it is still read",
        (_LEFTOVERS, "FileRemover.remove", "not self._is_held(path) and", ""),
        (*_CONTRACT, "tests/modules/core/storage"),
    ),
    _mutant(
        "a closed storage goes on deleting files",
        (_STORAGE, "Storage.remove_leftovers", "self._unusable", "False"),
        _CRASHES,
    ),
    _mutant(
        "two unfinished snapshots share a file",
        (_STORAGE, "Storage.begin_snapshot", "next(self._snapshot_numbers)", "1"),
        _CONTRACT,
    ),
    _mutant(
        "the last term is 0 if the log has no entries after the snapshot",
        (_INDEX, "LogIndex.last_term", "else self.previous.term", "else 0"),
        (*_CONTRACT, *_CRASHES),
    ),
    _mutant(
        "the term of the last deleted entry is 0",
        (_INDEX, "LogIndex.term", "return self.previous.term", "return 0"),
        _CONTRACT,
    ),
    _mutant(
        "log entries after the snapshot are deleted",
        ("core/replica/kept_log.py", "KeptLog.keep_from", "saved_index + 1", "self._storage.last_index() + 1"),
        _MEMBER,
        2,
    ),
    _mutant(
        "the directory is not synced after a snapshot is renamed",
        (_FILE, "SnapshotFile.move_to", "self._disk.sync_directory(os.path.dirname(path))", "pass"),
        _CRASHES,
    ),
    _mutant(
        "a gap between snapshot and log is not noticed",
        ("core/storage/data_directory.py", "DataDirectory.check_log", "not contains(snapshot.last)", "False"),
        _CRASHES,
    ),
    _mutant(
        "a damaged snapshot is not noticed",
        (_FILE, "check_snapshot", "checksum_of(file) != checksum", "False"),
        _CRASHES,
    ),
    _mutant(
        "a segment is begun before the metadata name the installed snapshot",
        (
            _STORAGE,
            "Storage.install_snapshot",
            "self._replace_snapshot(meta, writer, old_segments)\nself._start_segment()",
            "self._start_segment()\nself._replace_snapshot(meta, writer, old_segments)",
        ),
        _CRASHES,
    ),
    _mutant(
        "the position before the log is one too high after a segment was deleted",
        (_INDEX, "LogIndex.drop_before", "first = self._first[row]", "first = self._first[row] + 1"),
        (*_CONTRACT, *_CRASHES),
    ),
    _mutant(
        "the log is cut in the middle of a segment",
        (
            _INDEX,
            "LogIndex.drop_before",
            "bisect_left(self._segment, self._segment[row], hi=row) if row > 0 else 0",
            "row",
        ),
        (*_CONTRACT, *_CRASHES),
    ),
    _mutant(
        "a snapshot does not contain the sessions",
        (_FORMAT, "_encode_sessions", "in state.sessions:", "in ():"),
        _STATE,
        2,
    ),
    _mutant(
        "sessions are restored without their results",
        (
            _FORMAT,
            "_decode_sessions",
            "yield session_id, SessionRecord(last_active_ms, lowest_pending, results)",
            "yield session_id, SessionRecord(last_active_ms, lowest_pending)",
        ),
        _STATE,
    ),
    _mutant(
        "the settings of the term are not in the snapshot",
        (_FORMAT, "_decode_header", "decode_settings(settings) if settings else BEFORE_SETTINGS", "BEFORE_SETTINGS"),
        _STATE,
    ),
    _mutant(
        "a snapshot has an uncommitted configuration",
        (
            _SNAPSHOTS,
            "Snapshots",
            "self._raft.log.configurations.at(self._machine.applied_index)",
            "self._raft.log.configurations.latest",
        ),
        _MEMBER,
    ),
    _mutant(
        "a snapshot does not contain the configuration",
        (_FORMAT, "_encode_header", "configuration.hex()", '""'),
        ("tests/modules/core/state/test_snapshot_format.py",),
    ),
]
