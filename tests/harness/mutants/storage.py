"""Mutants of the log's files and of its index in memory."""

from tests.harness.mutants.mutant import Mutant, Patch, one_change

_INDEX = "core/storage/log_index.py"
_SEGMENT = "core/storage/segment_format.py"
_SEGMENTED = "core/storage/segmented_log.py"
_STORAGE = "core/storage/storage.py"

STORAGE = [
    one_change(
        "a new batch gets the number of the one before",
        *(_SEGMENTED, "SegmentedLog.append", "self._last_batch + 1", "self._last_batch"),
        "tests/modules/core/storage",
    ),
    one_change(
        "a missing batch in the middle is not noticed",
        *(_SEGMENTED, "SegmentedLog._recover_frame", "header.batch != self._last_batch + 1", "False"),
        "tests/modules/core/storage",
    ),
    one_change(
        "a batch is written over the end of the one before",
        *(_INDEX, "EntryLocation.end", "self.offset + self.frame_bytes", "self.offset + self.frame_bytes - 1"),
        "tests/modules/core/storage",
    ),
    one_change(
        "the index keeps the old place of a replaced entry",
        *(_INDEX, "LogIndex._drop_from", "bisect_left(self._first, first)", "bisect_right(self._first, first)"),
        "tests/modules/core/storage",
    ),
    one_change(
        "the index keeps the old term of a replaced entry",
        *(_INDEX, "LogIndex._drop_from", "del self._run_first[runs:], self._run_term[runs:]", "pass"),
        "tests/modules/core/storage",
    ),
    one_change(
        "the index keeps the last entry beside its replacement",
        *(_INDEX, "LogIndex.append", "if place.first <= self.last_index:", "if place.first < self.last_index:"),
        "tests/modules/core/storage",
    ),
    one_change(
        "the cache keeps the last entry beside its replacement",
        *(
            "core/storage/entry_cache.py",
            "EntryCache.append",
            "entries[0].index <= self._entries[-1].index",
            "entries[0].index < self._entries[-1].index",
        ),
        "tests/modules/core/storage",
    ),
    one_change(
        "the cache keeps replaced entries",
        *("core/storage/entry_cache.py", "EntryCache.append", "del self._entries[kept:]", "pass"),
        "tests/modules/core/storage",
    ),
    one_change(
        "the entries are written before the hard state",
        *(_STORAGE, "Storage.persist"),
        "if hard_state is not None:\n"
        "    self._write_metadata(hard_state)\n"
        "if entries:\n"
        "    self._append(entries, min(commit_index, entries[-1].index))",
        "if entries:\n"
        "    self._append(entries, min(commit_index, entries[-1].index))\n"
        "if hard_state is not None:\n"
        "    self._write_metadata(hard_state)",
        "tests/modules/core/storage",
    ),
    one_change(
        "the metadata do not name a new segment",
        *(_STORAGE, "Storage._start_segment", "self._write_metadata(self.hard_state)", "pass"),
        "tests/modules/core/storage",
    ),
    one_change(
        "a valid batch after damage is not noticed",
        *(_SEGMENT, "find_later_batch", "header.batch > batch", "header.batch > batch + 1"),
        "tests/modules/core/storage",
    ),
    one_change(
        "the log does not get the space of obsolete files",
        *("core/storage/file_remover.py", "FileRemover.make_space_for", "if not self._paths:", "if True:"),
        "tests/modules/core/storage",
    ),
    one_change(
        "a large file is deleted in a single step",
        *("core/storage/file_remover.py", "FileRemover.remove", "self._disk.shorten(path, self._piece_bytes)", "False"),
        "tests/modules/core/storage",
    ),
    Mutant(
        "a file that others could read stays readable when it is replaced",
        (Patch("core/storage/disk.py", "OsDisk.create", "os.fchmod(descriptor, _FILE_MODE)", "pass"),),
        ("tests/modules/core/storage/test_disk.py",),
    ),
]
