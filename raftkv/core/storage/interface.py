"""`LogStorage`, the interface to a member's durable data.

It holds the log, the latest snapshot, the hard state (term and vote), and the identity of the directory. `Storage`
implements it with files; the tests also have an implementation in memory.

A `StorageError` in a write is final. The data may or may not be on the disk, and after a failed sync the kernel may
report success for the next one although the data are lost. So nothing is retried: the member stops.

A snapshot is made in two steps. Any thread writes it to a new file, and an error there costs only that file. Then the
thread that holds the replica's lock makes it valid with `adopt_snapshot` or `install_snapshot`, whose errors are final.
"""

from collections.abc import Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Protocol, Self

from raftkv.common.protocol.cluster_ids import is_derived, share_origin
from raftkv.core.raft.log import LogStore
from raftkv.core.raft.types import Entry, HardState, LogPosition, SnapshotMeta
from raftkv.core.storage.durations import Durations
from raftkv.version import __version__

REPAIR: Final = "start the node while the other members have a leader, which repairs it; or restore a backup"
"""The advice in errors about a damaged or incomplete directory."""


class StorageError(Exception):
    """The disk failed, or its data are invalid. The message is one line: the file, the problem, and what to do."""

    def __init__(self, problem: str, advice: str = "") -> None:
        super().__init__(f"{problem}; {advice}" if advice else problem)
        self.problem = problem


class MustRestart(StorageError):
    """The node has to restart: its files are intact, but ahead of the state in memory, and only a start can load
    them."""


class DirectoryMoved(StorageError):
    """The path of a data directory leads to another directory than before, or to none."""

    def __init__(self, path: str, has_identity: bool) -> None:
        self.has_identity = has_identity
        """Whether a member's data are at that path now. Otherwise a restarted node would begin without data."""
        super().__init__(
            f"{path}: is no longer the same directory, after a mount, an unmount, a move or the change of a link; "
            "whatever is at that path now is untouched",
            "if those are this member's real data, start the node again; otherwise put the right directory back first"
            if has_identity
            else "it has no member's data, so put the directory back or give its new path with --data-dir, and only "
            "then start the node",
        )


class Damaged(StorageError):
    """A file is missing, or does not have what was written to it. The member may have lost something that it had
    acknowledged."""

    def __init__(self, path: str, what: str) -> None:
        super().__init__(f"{path}: {what}", REPAIR)


class OtherVersion(StorageError):
    """Another version of this program has written the file, and this one can't read it."""

    def __init__(self, path: str, formats: str) -> None:
        """`formats`: the format of the file, and those that this version knows."""
        super().__init__(f"{path}: written by another version ({formats}); run that version, not {__version__}")


@dataclass(frozen=True, slots=True)
class DiskUsage:
    """The free space of a file system, and the space that a member's files take there, in bytes."""

    free: int
    used: int = 0
    obsolete: int = 0
    """The part of `used` that waits to be deleted, and that no reader holds open."""
    unfinished: int = 0
    """The part of `used` in files that are being written, such as a new snapshot."""


@dataclass(frozen=True, slots=True)
class FileSystem:
    """What is known about the file system of a data directory."""

    id: bytes = b""
    """Equal for directories of one machine that draw on the same free space; empty if it is not known."""
    is_id_unique: bool = False
    """Whether `id` also differs from the ids on all other machines, even on clones of this one."""
    is_in_memory: bool = False


@dataclass(frozen=True, slots=True)
class Identity:
    """The member and cluster that a directory belongs to, and the member's knowledge of its peers."""

    member_id: int
    """Never changes once the directory has entries."""
    members: Mapping[int, str]
    """The addresses of the founding members, by id. Empty if this member joined a running cluster."""
    incarnation: bytes
    """16 random bytes, made with the directory. A member whose disk was wiped is recognised by its new incarnation."""
    cluster_id: bytes = b""
    """16 random bytes, the same for all members; empty while this member does not know them. They can change only
    while the log is empty."""
    address: str = ""
    """The address of this member. If empty, it is the one in `members`."""
    joined: int = 0
    """The index of the entry that added this member. An earlier entry may have added another member with the same id.
    0: a founding member, or unknown."""
    new_addresses: Mapping[int, str] = field(default_factory=dict)
    """The members' new addresses, after all members have moved at the same time. Empty once a committed configuration
    has them."""
    peers: Mapping[int, tuple[int, bytes]] = field(default_factory=dict)
    """Member -> (the index of the entry that added it, its incarnation), as earlier versions stored them. They matter
    only until the log names the members' incarnations."""
    token: bytes = b""
    """The hash of etcd's `--initial-cluster-token` with which the cluster was founded; empty: none, or unknown."""
    later_members: frozenset[int] = frozenset()
    """The members other than the founding ones that had data while this directory was empty."""
    removed_by: int = 0
    """A committed entry at which, according to a peer, this member was removed; 0: none."""
    caught_up_at: int = 0
    """The index that this member has to apply before it may show its state (raft/catch_up.py). 0 if the log alone shows
    whether the member has caught up."""
    founders_with_data: frozenset[int] = frozenset()
    """The founding members that had data when this member polled them. Recorded only while this member has an empty log
    and knows no cluster id."""
    former_peers: tuple[str, ...] = ()
    """Addresses to poll besides those of the members. A cluster that was derived from another by force, restore or
    recovery stores the original's addresses that are not its own, until it has a leader and a second voter. An empty
    directory stores `CommandLine.callers` here."""
    rivals: tuple[bytes, ...] = ()
    """The ids of other clusters that this member has met while its own cluster had a leader. Only clusters that descend
    from the same founded cluster as its own are recorded (`share_origin`)."""
    is_restored: bool = False
    """Whether a restore of several members has made this directory."""
    ancestors: tuple[bytes, ...] = ()
    """The ids of the clusters from which this one descends by force, restore or recovery."""
    former_lists: tuple[bytes, ...] = ()
    """The digests of the lists of founding members that this member had in its ancestors. An empty digest matches any
    list: the member had joined that cluster, and had no list."""
    replaces_original: bool = False
    """Whether the operator has said that no cluster may run at `former_peers`. These addresses are then kept for
    ever."""

    def may_give_way_to(self, cluster_id: bytes) -> bool:
        """Whether the cluster with this id may supersede this member's. The member's own cluster, its ancestors and its
        rivals may not.

        Releases up to 1.2.0 recorded no ancestors, but the cluster that was founded first is an ancestor of all derived
        clusters of its origin.
        """
        ours = self.cluster_id
        is_first = share_origin(ours, cluster_id) and is_derived(ours) and not is_derived(cluster_id)
        return not (is_first or cluster_id == ours or cluster_id in self.ancestors or cluster_id in self.rivals)

    @property
    def own_address(self) -> str:
        return self.address or self.members[self.member_id]

    def at_new_addresses(self, addresses: Mapping[int, str]) -> Self:
        """Return the identity after all members have moved to these addresses."""
        members = {member: addresses.get(member, address) for member, address in self.members.items()}
        address = addresses.get(self.member_id, self.address)
        return replace(
            self, members=members, address=address, new_addresses=addresses, former_peers=(), former_lists=()
        )


class SnapshotContent(Protocol):
    """The bytes of a snapshot, or those written so far. For one thread at a time."""

    @property
    def name(self) -> str:
        """The snapshot's name, for error messages."""

    @property
    def size(self) -> int:
        """The size in bytes."""

    def read(self, offset: int, length: int) -> bytes:
        """`length` bytes at `offset`, or fewer at the end. Raises StorageError."""


class SnapshotReader(SnapshotContent, Protocol):
    """An open snapshot. It stays readable until `close`, even if a newer one replaces it, unless its disk space is
    needed (`LogStorage.revoke_held_snapshots`)."""

    def close(self) -> None: ...


class SnapshotWriter(SnapshotContent, Protocol):
    @property
    def checksum(self) -> int:
        """CRC32C of the bytes written so far."""

    def write(self, data: bytes) -> None:
        """Append to the snapshot. Raises StorageError; after that only `discard` may be called."""

    def finish(self) -> None:
        """Make the snapshot durable and end the writing. Raises StorageError like `write`."""

    def discard(self) -> None:
        """Delete the snapshot, at any time before it is adopted or installed. Raises nothing."""


class Damage(Protocol):
    """The files that are found damaged while the member runs (damage.py). One thread at a time calls the methods."""

    @property
    def is_pending(self) -> bool:
        """Whether damage has been reported that is not repaired yet. `confirm` brings it up to date."""

    @property
    def count(self) -> int:
        """How many files were found damaged since the start. Safe from any thread."""

    def count_folders(self) -> int:
        """How many folders with damaged files the directory has (quarantine.py). Safe from any thread."""

    @property
    def needs_snapshot(self) -> bool:
        """Whether the member has to save a snapshot to replace damaged files, even of the same entry as the last."""

    @property
    def affects_snapshot(self) -> bool:
        """Whether the valid snapshot is damaged, so that it can't be opened."""

    @property
    def needed_index(self) -> int:
        """The entry that a snapshot must include to replace all damaged segments; 0 if there are none."""

    def check_files(self) -> Generator[None]:
        """Return a generator that reads all present files in steps, and reports the damaged ones. Any thread may run
        it. Each step takes about a millisecond, plus disk time."""

    def has_lost_files(self) -> bool:
        """Whether a file of the member was deleted. Reads no contents. It is safe from any thread, but the result may
        be wrong unless the caller holds the replica's lock."""

    def report_lost_files(self) -> None:
        """Let `confirm` look for deleted files, and save them again. Safe from any thread."""

    def confirm(self) -> list[str]:
        """Process the reports, and return a line for the node's log about each damaged file. Raises StorageError,
        which is final."""


class LogStorage(LogStore, Protocol):
    """The durable state of one member. One thread at a time calls it, except the methods that are safe from any."""

    @property
    def identity(self) -> Identity: ...

    @property
    def hard_state(self) -> HardState:
        """The latest hard state that is durable."""

    @property
    def commit_index(self) -> int:
        """Entries up to here are known to be committed; more may be. It is within the durable log, and not below the
        snapshot."""

    @property
    def damage(self) -> Damage: ...

    def is_deleted(self) -> bool:
        """Whether the directory itself was deleted, so that no restart will find what is written. Safe from any
        thread."""

    def refuse_moved(self) -> None:
        """Raise DirectoryMoved if the directory's path no longer leads to it. Safe from any thread."""

    def mark_diverged(self, reason: str) -> StorageError:
        """Keep all nodes from starting with these data. Returns the error with which the member has to stop."""

    def mark_superseded(self, reason: str) -> StorageError:
        """Like `mark_diverged`, for a member whose cluster has given way to another one."""

    @property
    def snapshot_bytes(self) -> int:
        """The size of the snapshot; 0 without one."""

    def persist(self, hard_state: HardState | None, entries: Sequence[Entry], commit_index: int) -> None:
        """Make the hard state (None: unchanged) and then the entries durable before returning.

        A crash leaves either all of the entries or none. They replace all stored entries from the index of the first
        new one on. Committed entries must not be replaced. `commit_index` is stored only together with entries, and
        limited to the last one. Raises StorageError. After such an error, all calls that read or write files raise it.
        """

    def mark_committed(self, index: int) -> None:
        """Note for the next start that the durable entries up to `index` are committed. A power cut may lose the note.
        Raises StorageError like `persist`."""

    def change_identity(self, identity: Identity) -> None:
        """Make the changed identity durable. The cluster's id can't be changed once it is known and the log has
        entries. Raises StorageError like `persist`."""

    def replay(self) -> Iterator[Entry]:
        """The entries after the snapshot up to `commit_index`. A member that starts applies them to the state machine.
        Raises StorageError."""

    @property
    def sync_times(self) -> Durations:
        """How long it has taken to make entries durable, since the start."""

    @property
    def current_write(self) -> int:
        """A number that identifies the write in progress, with its syncs; 0 if there is none. The writes of a
        `SnapshotWriter` do not count. Safe from any thread."""

    def space(self) -> tuple[int, int]:
        """Return how many bytes of the file system are free, and how many it has. Safe from any thread. Raises
        OSError."""

    def file_system(self) -> FileSystem:
        """Describe the file system that has the member's files."""

    def disk_usage(self) -> DiskUsage:
        """Measure the member's files. Safe from any thread. Raises OSError."""

    def tail(self, max_bytes: int) -> int:
        """The lowest index at which a batch (the entries of one `persist`) begins, and from which the log has at most
        `max_bytes`; last_index() + 1 if even the last batch is larger."""

    def drop_cache(self, before: int) -> None:
        """Free the copies in memory of the entries before this index. Later reads of these entries use the disk."""

    def begin_snapshot(self, at_disks_pace: bool = False) -> SnapshotWriter:
        """Start writing a snapshot. Several may be written at the same time.

        With `at_disks_pace`, `write` waits for the disk now and then. This slows down a peer that sends the snapshot
        faster than the disk can write it. Safe from any thread. Raises StorageError, which is not final here.
        """

    def open_snapshot(self) -> SnapshotReader:
        """Open the latest snapshot, which must exist. Raises StorageError. If opening or reading it shows damage,
        that is reported to `damage`, too."""

    @property
    def held_bytes(self) -> int:
        """The disk space of the snapshots that newer ones have replaced, but that are still open."""

    def revoke_held_snapshots(self) -> None:
        """Free the space of `held_bytes`. Further reads of those snapshots raise StorageError."""

    def adopt_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter, keep_from: int) -> None:
        """Replace the snapshot by a newer one of this member's own state, which `writer` has finished.

        The log must contain `meta.last`. Entries below `keep_from` are no longer needed. They are dropped in whole
        segments (the files of the log). `keep_from` is at most meta.last.index + 1. Raises StorageError like `persist`.
        """

    def install_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter) -> None:
        """Replace the snapshot and the whole log by a snapshot from the leader, which must end after `commit_index`.

        The new log begins after `meta.last`. The algorithm calls this only if its log lacks that entry (Raft paper,
        section 7). The durable log may still contain it, if entries of a newer leader have replaced it only in memory
        so far. Even then the whole log is dropped. A crash leaves either everything replaced or nothing. Raises
        StorageError like `persist`.
        """

    def remove_leftovers(self) -> Generator[None]:
        """Delete the files that newer snapshots have replaced, in steps of about a millisecond from `yield` to `yield`.

        Any thread may call it, but only one at a time. Raises nothing: the next start deletes what is left.
        """

    def close(self) -> None: ...


def assert_can_persist(
    storage: LogStorage, hard_state: HardState | None, entries: Sequence[Entry], commit_index: int
) -> None:
    """Check the arguments of `persist`, so that a mistake does not become durable."""
    old = storage.hard_state
    new = hard_state or old
    assert old.term <= new.term, f"the term goes back: {old}, {new}"
    assert old.term < new.term or old.voted_for in (0, new.voted_for), f"a second vote in a term: {old}, {new}"
    committed = storage.commit_index
    assert committed <= commit_index, f"the commit index goes back to {commit_index}"
    if entries:
        index = entries[0].index
        assert committed < index <= storage.last_index() + 1, f"entry {index} does not fit onto the log"
        term = storage.term(index - 1)
        for entry in entries:
            assert entry.index == index, f"the entries are not consecutive: {entry.index} instead of {index}"
            assert entry.term >= term, f"the term falls from {term} to {entry.term} at entry {index}"
            index += 1
            term = entry.term
        assert term <= new.term, f"entry {index - 1} is of term {term}, beyond the current one, {new.term}"


def assert_can_adopt(storage: LogStorage, meta: SnapshotMeta, keep_from: int) -> None:
    last = meta.last
    assert last.term == storage.term(last.index), f"the log does not hold {last}"
    is_repair = storage.damage.needs_snapshot and storage.snapshot is not None and storage.snapshot.last == last
    assert storage.snapshot is None or storage.snapshot.last < last or is_repair, (
        f"{storage.snapshot} is newer than {last}"
    )
    assert keep_from <= last.index + 1, f"entry {keep_from - 1} is not in the snapshot, which ends at {last}"


def assert_can_install(storage: LogStorage, meta: SnapshotMeta) -> None:
    assert meta.last.index > storage.commit_index, f"{meta.last} is not after commit index {storage.commit_index}"
    assert meta.last.term <= storage.hard_state.term, f"{meta.last} is of a later term than {storage.hard_state}"


def contains(storage: LogStore, position: LogPosition) -> bool:
    """Whether the log has an entry with this index and term, or begins right after it."""
    is_within = storage.previous().index <= position.index <= storage.last_index()
    return is_within and storage.term(position.index) == position.term
