"""Mutants of durability: what is on the disk, and when."""

from tests.harness.mutants.mutant import Mutant, Patch

_CORE = "core/raft/core.py"
_KV = "core/state/machine.py"
_REPLICA = "core/replica/replica.py"
_ELECTIONS = "core/raft/elections.py"
_DISK = "core/storage/disk.py"
_SEGMENT = "core/storage/segment_format.py"
_LOG = "core/storage/segmented_log.py"
_STORAGE = "core/storage/storage.py"
_DIRECTORY = "core/storage/data_directory.py"
_MEMBER = "core/raft/member.py"
_REPLICATION = "core/raft/replication.py"
_BEFORE_DISK = (
    "tests/modules/core/raft/test_elections.py",
    "tests/modules/core/raft/test_replication.py",
    "tests/modules/core/raft/test_leader_lease.py",
    "tests/modules/core/raft/test_lease_promises.py",
    "tests/modules/core/raft/test_core.py",
)
_CRASHES = ("tests/modules/core/storage",)
_RECOVERY = ("tests/modules/core/storage",)

DURABILITY = [
    Mutant(
        "the metadata require an empty last segment before it is written again",
        (
            Patch(
                _STORAGE,
                "Storage._recover",
                "self._log.last_segment - self._log.is_last_empty",
                "self._log.last_segment",
            ),
        ),
        ("tests/modules/core/storage",),
    ),
    Mutant(
        "the metadata never require a segment that was empty at the start",
        (Patch(_STORAGE, "Storage._recover", "required < self._log.last_segment or", "False or"),),
        ("tests/modules/core/storage",),
    ),
    # Term and vote
    Mutant(
        "the vote is not written",
        (
            Patch(
                _STORAGE,
                "Storage._write_metadata",
                "Metadata(hard_state,",
                "Metadata(HardState(hard_state.term, 0, hard_state.longest_promise_ms),",
            ),
        ),
        ("tests/modules/core/storage",),
        (1,),
    ),
    Mutant(
        "a vote is sent before it is durable",
        (
            Patch(
                _CORE,
                "Raft.ready",
                "if not isinstance(message, (AppendEntries, InstallSnapshot)):",
                (
                    "if isinstance(message, RequestVoteReply):\n"
                    "    ready.urgent.append(message)\n"
                    "elif not isinstance(message, (AppendEntries, InstallSnapshot)):"
                ),
            ),
        ),
        _BEFORE_DISK,
        (1,),
    ),
    Mutant(
        "a hard state is written only together with entries",
        (Patch(_REPLICA, "Replica._persist", "if hard_state is not None or ready.entries", "if ready.entries"),),
        (
            "tests/modules/core/replica",
            "tests/modules/core/raft/test_elections.py",
            "tests/modules/core/raft/test_replication.py",
            "tests/modules/server/node/test_node.py",
        ),
        (1,),
    ),
    Mutant(
        "term and vote are written as two records",
        (
            Patch(
                _STORAGE,
                "Storage.persist",
                "self._write_metadata(hard_state)",
                "self._write_metadata(HardState(self.hard_state.term, hard_state.voted_for))\n"
                "self._write_metadata(hard_state)",
            ),
        ),
        _CRASHES,
    ),
    Mutant(
        "the vote is cleared on every return to follower",
        (Patch(_MEMBER, "Member.become_follower", "if term > self.current_term:", "if True:"),),
        (
            "tests/modules/core/raft/test_elections.py",
            "tests/modules/core/raft/test_replication.py",
        ),
        (2,),
    ),
    Mutant(
        "a repeated vote counts twice",
        (
            Patch(
                _ELECTIONS,
                "count_vote",
                "candidate.granted_by.add(voter)",
                (
                    "votes = [voter, *sorted(member.configuration.voters)]\n"
                    "candidate.granted_by.add(next((v for v in votes if v not in candidate.granted_by), voter))"
                ),
            ),
        ),
        (
            "tests/modules/core/raft/test_elections.py",
            "tests/modules/core/raft/test_replication.py",
        ),
        (3,),
    ),
    Mutant(
        "a small file is overwritten in place instead of replaced",
        (
            Patch(_DISK, "replace_file", "disk.create(path + TEMPORARY_SUFFIX)", "disk.create(path)"),
            Patch(_DISK, "replace_file", "disk.replace(path + TEMPORARY_SUFFIX, path)", "pass"),
        ),
        _CRASHES,
    ),
    Mutant(
        "a new file is renamed before it is synced",
        (Patch(_DISK, "replace_file", "file.sync()", "pass"),),
        _CRASHES,
    ),
    # Entries
    Mutant(
        "a follower acknowledges entries before they are durable",
        (
            Patch(
                _REPLICA,
                "Replica._carry_out",
                "self._persist(ready)",
                "for message in ready.messages:\n    self.send(message)\nready.messages.clear()\nself._persist(ready)",
            ),
        ),
        ("tests/modules/core/replica",),
        (1,),
    ),
    Mutant(
        "a follower sends acknowledgements without waiting for its disk",
        (
            Patch(
                _CORE,
                "Raft.ready",
                "if not isinstance(message, (AppendEntries, InstallSnapshot)):",
                (
                    "if isinstance(message, AppendEntriesReply):\n"
                    "    ready.urgent.append(message)\n"
                    "elif not isinstance(message, (AppendEntries, InstallSnapshot)):"
                ),
            ),
        ),
        _BEFORE_DISK,
    ),
    Mutant(
        "a batch is not synced",
        (Patch(_LOG, "SegmentedLog.append", "self._writer.sync()", "pass"),),
        _CRASHES,
        (1,),
    ),
    Mutant(
        "a sync does not reach the operating system",
        (Patch(_DISK, "_OsFile.sync", "_datasync(self._descriptor)", "pass"),),
        ("tests/modules/core/storage", "tests/processes/test_durability.py"),
    ),
    Mutant(
        "the leader's own copy counts before it is durable",
        (
            Patch(
                _REPLICATION,
                "commit_by_quorum",
                "matches[member.id] = log.durable_index",
                "matches[member.id] = log.last_index",
            ),
        ),
        (
            "tests/modules/core/raft/test_elections.py",
            "tests/modules/core/raft/test_replication.py",
            "tests/modules/core/raft/test_paper_5_3.py",
        ),
        (4,),
    ),
    Mutant(
        "a single member commits before its entries are durable",
        (
            Patch(
                _CORE,
                "Raft.propose",
                "self.log.append([entry])",
                (
                    "self.log.append([entry])\n"
                    "if len(self.configuration.voters) == 1:\n"
                    "    replication._commit(self, self.log.last_index)"
                ),
            ),
        ),
        (
            "tests/modules/core/raft/test_elections.py",
            "tests/modules/core/raft/test_replication.py",
        ),
    ),
    # Names of files
    Mutant(
        "a replaced file's directory is not synced",
        (Patch(_DISK, "replace_file", "disk.sync_directory(os.path.dirname(path))", "pass"),),
        _CRASHES,
        (1,),
    ),
    Mutant(
        "a new data directory is not synced in its parent directory",
        (Patch(_DIRECTORY, "make_directories", "disk.sync_directory(parent)", "pass"),),
        _CRASHES,
    ),
    # Torn and damaged files
    Mutant(
        "a torn tail keeps the node from starting",
        (Patch(_LOG, "SegmentedLog._refuse_damage", "if not is_last:", "if True:"),),
        _RECOVERY,
    ),
    Mutant(
        "a node refuses the temporary files of its interrupted first start",
        (Patch(_DIRECTORY, "DataDirectory.refuse_foreign_files", "n.removesuffix(TEMPORARY_SUFFIX)", "n"),),
        ("tests/modules/core/storage",),
    ),
    Mutant(
        "new batches are appended after a torn tail",
        (Patch(_LOG, "SegmentedLog.repair", "self._pad(", "self._end += self._torn_bytes\nself._pad("),),
        _RECOVERY,
    ),
    Mutant(
        "a torn tail is not cut off",
        (Patch(_LOG, "SegmentedLog.repair", " + bytes(self._torn_bytes)", ""),),
        _RECOVERY,
    ),
    Mutant(
        "damage in the middle is taken for a torn tail",
        (
            Patch(_LOG, "SegmentedLog._refuse_damage", "if later is not None:", "if False:"),
            Patch(_LOG, "SegmentedLog._refuse_damage", "if not is_torn(", "if False and is_torn("),
        ),
        _RECOVERY,
        (11,),
    ),
    Mutant(
        "a batch that looks torn is cut off though a later one follows",
        (Patch(_LOG, "SegmentedLog._refuse_damage", "if later is not None:", "if False:"),),
        _RECOVERY,
    ),
    Mutant(
        "a torn tail is accepted in a segment that is not the last",
        (Patch(_LOG, "SegmentedLog._refuse_damage", "if not is_last:", "if False:"),),
        _RECOVERY,
    ),
    Mutant(
        "a batch's checksum is not checked",
        (Patch(_SEGMENT, "decode_frame", "crc32c(body) != header.body_checksum", "False"),),
        _RECOVERY,
    ),
    Mutant(
        "the checksum of a batch's header is not checked",
        (
            Patch(
                _SEGMENT,
                "decode_frame_header",
                "start != _FRAME_START.pack(_FRAME_MAGIC, checksum)",
                "start[:4] != _FRAME_MAGIC",
            ),
        ),
        _RECOVERY,
    ),
    Mutant(
        "a batch is valid at any offset of its segment",
        (Patch(_SEGMENT, "_header_checksum", "segment.incarnation, offset", "segment.incarnation, 0"),),
        _RECOVERY,
    ),
    Mutant(
        "a batch of another member is valid",
        (Patch(_SEGMENT, "_header_checksum", "segment.incarnation, offset", "bytes(16), offset"),),
        _RECOVERY,
    ),
    Mutant(
        "a missing last segment is not noticed",
        (Patch(_LOG, "SegmentedLog.recover", "max([required, *numbers])", "max([0, *numbers])"),),
        _RECOVERY,
    ),
    Mutant(
        "a damaged vote is not noticed",
        (Patch("core/storage/metadata.py", "_decode", "last_line != _checksum_line(content)", "False"),),
        _RECOVERY,
    ),
    # Failures and restarts
    Mutant(
        "the commit index on the disk is ahead of the log",
        (Patch(_STORAGE, "Storage.persist", "min(commit_index, entries[-1].index)", "commit_index"),),
        ("tests/modules/core/storage",),
    ),
    Mutant(
        "a failed sync is tried again",
        (
            Patch(
                _LOG,
                "SegmentedLog.append",
                "self._writer.sync()",
                "try:\n    self._writer.sync()\nexcept OSError:\n    self._writer.sync()",
            ),
        ),
        ("tests/modules/core/storage",),
    ),
    Mutant(
        "a storage that has failed can be used again",
        (Patch(_STORAGE, "_Writing.__exit__", 'self._storage._unusable = "an earlier write failed"', "pass"),),
        ("tests/modules/core/storage",),
    ),
    Mutant(
        "the applied index grows before the entry's operations are applied",
        (
            Patch(
                _KV,
                "StateMachine.apply",
                "results = self._apply_operations(entry)",
                "self.applied_index = entry.index\nresults = self._apply_operations(entry)",
            ),
        ),
        ("tests/modules/core/state/test_machine.py",),
    ),
    Mutant(
        "a restart applies entries again",
        (Patch(_MEMBER, "Member.__init__", "self.applying_index = committed_index", "self.applying_index = 0"),),
        ("tests/modules/core/raft/test_core.py", "tests/modules/core/replica"),
    ),
    Mutant(
        "the length of a large entry is cut to 16 bits",
        (
            Patch(
                _SEGMENT,
                "encode_frame",
                "len(entry.payload), entry.kind",
                "len(entry.payload) & 0xFFFF, entry.kind",
            ),
        ),
        ("tests/modules/core/storage",),
    ),
    Mutant(
        "a written file is not closed",
        (Patch(_DIRECTORY, "DataDirectory._write", ".close()", ""),),
        ("tests/modules/core/storage", "tests/processes/test_resources.py"),
    ),
]
