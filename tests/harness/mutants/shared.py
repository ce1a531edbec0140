"""Mutants of opening a data directory, and of recovery."""

from tests.harness.mutants.mutant import Mutant, Patch

_LOG = "core/storage/segmented_log.py"
_STORAGE = "core/storage/storage.py"

SHARED = [
    Mutant(
        "another member's directory is opened",
        (
            Patch(
                "core/storage/data_directory.py",
                "DataDirectory.open",
                "check_owner(self.path, identity, member.member_id)",
                "pass",
            ),
        ),
        ("tests/modules/core/storage",),
    ),
    Mutant(
        "another cluster's directory is opened",
        (
            Patch(
                "core/storage/data_directory.py",
                "DataDirectory.open",
                "elif joins or identity.members == member.members:",
                "elif True:",
            ),
        ),
        ("tests/modules/core/storage",),
    ),
    Mutant(
        "two nodes share a directory",
        (
            Patch(
                "core/storage/disk.py", "lock_descriptor", "fcntl.LOCK_SH if shared else fcntl.LOCK_EX", "fcntl.LOCK_SH"
            ),
        ),
        ("tests/modules/core/storage",),
    ),
    # What a restart finds
    Mutant(
        "a restart does not sync the last batch that it has read",
        (Patch(_LOG, "SegmentedLog._pad", "writer.sync()", "pass"),),
        ("tests/modules/core/storage",),
    ),
    Mutant(
        "a restart does not write the last batch again that it has read",
        (
            Patch(
                _LOG,
                "SegmentedLog.repair",
                "self._writer.write(self._end - len(self._last_frame), self._last_frame + ",
                "self._writer.write(self._end, ",
            ),
        ),
        ("tests/modules/core/storage",),
    ),
    Mutant(
        "a restart does not write the metadata again that it has read",
        (
            Patch(
                _STORAGE,
                "Storage._recover",
                "self._write_metadata(metadata.hard_state, required)",
                "self.hard_state = metadata.hard_state",
            ),
        ),
        ("tests/modules/core/storage",),
    ),
]
