"""Mutants of the rules that tell a damaged directory from a crash, and that move it aside."""

from tests.harness.mutants.mutant import one_change

_DIRECTORY = "core/storage/data_directory.py"
_LOG = "core/storage/segmented_log.py"
_MARK = "core/storage/commit_mark.py"
_STORAGE = "core/storage/storage.py"
_TORN = "core/storage/torn_write.py"
_MARK_TESTS = "tests/modules/core/storage/test_commit_mark.py"
_REPAIR_TESTS = "tests/modules/core/storage/test_repair.py"
_TORN_TESTS = "tests/modules/core/storage/test_torn_write.py"

_TORN_WRITES = [
    (
        "any unreadable last batch is cut off",
        *(_LOG, "SegmentedLog._refuse_damage", "not is_torn(data, self._segments[-1], self._end)", "False"),
    ),
    (
        "a batch without an unwritten sector is cut off",
        *(_TORN, "is_torn", "not any(_is_unwritten(data, at, offset, end) for at in sectors)", "False"),
    ),
    (
        "a flipped bit beside a value of zeros is taken for a torn write",
        *(_TORN, "is_torn", "flipped is None or", "True or"),
    ),
    (
        "a lost sector with a single bit is taken for a flipped bit",
        *(_TORN, "is_torn", " or _is_unwritten(data, body_at + flipped, offset, end)", ""),
    ),
    (
        "a header whose second sector is missing is taken for damage",
        *(_TORN, "is_torn", "(offset, offset + FRAME_BYTES - 1)", "(offset,)"),
    ),
    (
        "the zeros at the end of a header are taken for an unwritten sector",
        *(_TORN, "is_torn", "offset + SECTOR_BYTES)", "offset + FRAME_BYTES)"),
    ),
    (
        "an old log that ends within a header is taken for damage",
        *(_TORN, "is_torn", "offset + FRAME_BYTES > len(data)", "False"),
    ),
    (
        "the batch before a torn write counts as a part of its sector",
        *(_TORN, "_is_unwritten", "max(sector, start)", "sector"),
    ),
]

_PADDING = [
    (
        "a truncated log is taken for a torn write",
        *(_LOG, "SegmentedLog._recover_segment", "if is_padded and", "if False and"),
    ),
    (
        "a log that is truncated within a body is taken for a torn write",
        *(_LOG, "SegmentedLog._recover_segment", " + _announced_bytes(data, segment, self._end)", ""),
    ),
    (
        "a log that is truncated between batches seems whole",
        *(_LOG, "SegmentedLog._recover_segment", "self._end + FRAME_BYTES + ", "self._end + "),
    ),
    (
        "a batch may use up the padding",
        *(_LOG, "SegmentedLog.append", "end + FRAME_BYTES > self._file_size", "end > self._file_size"),
    ),
    (
        "the padding is synced only with the batch that needs it",
        *(_LOG, "SegmentedLog.append", "self._pad(self._writer, segment.number, end)"),
        "self._file_size = end + 4096\nself._writer.truncate(self._file_size)",
    ),
    (
        "a start trusts the length that a failed sync has left",
        *(_LOG, "SegmentedLog._pad", "writer.truncate(self._file_size)"),
        "if writer.size() < self._file_size:\n    writer.truncate(self._file_size)",
    ),
    (
        "a new segment has no padding",
        *(_LOG, "SegmentedLog._create", "segment.encode() + padding", "segment.encode()"),
    ),
    (
        "the metadata do not name a segment that a start has padded",
        *(_STORAGE, "Storage._recover", "metadata.padded_segment != self._log.padded_segment", "False"),
    ),
    (
        "the metadata name a segment as padded before it is",
        *(_STORAGE, "Storage._recover", "padded_segment = metadata.padded_segment"),
        "padded_segment = self._log.last_segment",
    ),
    (
        "a start forgets for a moment that the segment is padded",
        *(_STORAGE, "Storage._recover", "self._log.padded_segment = metadata.padded_segment", "pass"),
    ),
]

_COMMIT_MARK = [
    (
        "the commit mark is not written",
        *(_STORAGE, "Storage.mark_committed", "index > self._log.commit_index", "False"),
    ),
    (
        "a restart ignores the commit mark",
        *(_STORAGE, "Storage._check", "self._marked_index = mark.index", "pass"),
    ),
    (
        "a log that has lost a committed entry seems whole",
        *(_DIRECTORY, "DataDirectory.check_log", "not contains(mark)", "False"),
    ),
    (
        "the commit mark fits an entry of any term",
        *(_DIRECTORY, "DataDirectory.check_log", "not contains(mark)", "mark.index > index.last_index"),
    ),
    (
        "a commit mark before the snapshot is taken for damage",
        *(_DIRECTORY, "DataDirectory.check_log", "mark.index > index.previous.index", "mark.index"),
    ),
    (
        "a damaged commit mark is believed",
        *(_MARK, "read_commit_mark", "data == _encode(index, term, incarnation)", "True"),
    ),
    (
        "the commit mark of another directory is believed",
        *(_MARK, "_encode", "incarnation + position", "position"),
    ),
]

_REPAIRS = [
    (
        "a missing file is not repaired",
        *("core/storage/disk.py", "disk_error", "error.errno == errno.ENOENT", "False"),
    ),
    (
        "the metadata are not the first file to be moved aside",
        *(_DIRECTORY, "DataDirectory.clear", "name != METADATA, ", ""),
    ),
    (
        "a repair moves the files of other programs aside",
        *(_DIRECTORY, "DataDirectory.clear", "filter(is_data, locked.names())", "set(locked.names()) - {LOCK}"),
    ),
    (
        "each interrupted repair uses up a folder",
        *(_DIRECTORY, "DataDirectory.clear", "locked._unfinished_folder(names)", '""'),
    ),
    (
        "a repair overwrites the files of an earlier one",
        *(_DIRECTORY, "DataDirectory._unfinished_folder", " or not moved.isdisjoint(names)", ""),
    ),
    (
        "a directory with damaged files aside can't begin anew",
        *(_DIRECTORY, "DataDirectory.refuse_foreign_files", " and not is_quarantine(n)", ""),
    ),
]

DAMAGE = [
    *(one_change(*change, _TORN_TESTS) for change in (*_TORN_WRITES, *_PADDING)),
    *(one_change(*change, _MARK_TESTS) for change in _COMMIT_MARK),
    *(one_change(*change, _REPAIR_TESTS) for change in _REPAIRS),
]
