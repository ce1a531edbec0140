"""Creates data directories from a backup, from etcd's database, or from the directory of a surviving member.

In each case, the new directory gets the state as its snapshot, and an empty log. The cluster is a *new* one with an id
of its own, so that its members can't connect to those of the old one. Client sessions are not copied: clients of the
old cluster know its id and refuse any other. The key that signs tokens is replaced too, so that neither cluster accepts
the other's tokens or proofs of membership.

The files are written to a subdirectory of the named directory, and then moved up one by one, the file `identity` last.
(The named directory can't be replaced, since it may be a mount point.) No node starts in a directory that has this
subdirectory but no file `identity`, so a crash does no harm.

All members of a restored cluster must be created from the same backup and the same list of members. To check this, the
cluster's id contains a checksum of both (protocol/cluster_ids.py). The first member to be restored generates the id.
The others get it from the user (--cluster-id) or over the network (id_exchange.py), and refuse a backup or list that
does not match the checksum. The id also has a random part. Otherwise a second restore of the same file would get the
same id, and accept members that are left over from the first.
"""

import hmac
import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace
from hashlib import blake2b
from pathlib import Path
from typing import Final

from raftkv.common.protocol.addresses import canonical
from raftkv.common.protocol.cluster_ids import is_made_for, successor_id
from raftkv.common.system.units import show_bytes
from raftkv.core.raft.configuration import Configurations, encode_configuration
from raftkv.core.raft.log import configuration_of
from raftkv.core.raft.types import NO_MEMBERS, ORIGIN, Configuration, HardState, LogPosition
from raftkv.core.replica.saving import MOST_COUNTED_PER_BYTE, counted_size
from raftkv.core.state.auth.auth import Auth
from raftkv.core.state.history import History
from raftkv.core.state.machine import FrozenState, StateMachine
from raftkv.core.state.snapshot_format import check, decode, encode, meta_of
from raftkv.core.state.sorting import replay
from raftkv.core.storage import Storage
from raftkv.core.storage.compressed_backup import COMPRESSED_SUFFIX, CompressedBackup, opened_backup
from raftkv.core.storage.damage import is_damage
from raftkv.core.storage.data_directory import (
    IDENTITY,
    DataDirectory,
    NoStoppedNode,
    enclosing_data_directory,
    make_directories,
    moved,
    stopped_node,
    without_system_files,
)
from raftkv.core.storage.disk import OS_DISK, READ_BYTES, disk_errors, has_moved, lock_descriptor, read_file
from raftkv.core.storage.interface import Identity, OtherVersion, SnapshotContent, StorageError
from raftkv.core.storage.metadata import Metadata
from raftkv.core.storage.segment_format import decode_segment_header
from raftkv.core.storage.segmented_log import SegmentedLog
from raftkv.core.storage.snapshot_file import SnapshotFile
from raftkv.server.api.etcd.database.bolt_file import PAGE_BYTES, Database, is_database
from raftkv.server.api.etcd.database.reading import NOT_A_SNAPSHOT, Progress, read_database
from raftkv.server.api.etcd.database.restored import has_later_writes
from raftkv.server.config import NodeConfig
from raftkv.server.config.budget import peak_budget
from raftkv.server.node.settings import full_settings
from raftkv.server.node.sizing.memory import measure_memory
from raftkv.server.peers.bootstrap.lineage import Lineage
from raftkv.tools.console.program import Failed

_WRAPPERS: Final = {
    b"\x1f\x8b": "gzip",
    b"BZh": "bzip2",
    b"\xfd7zXZ": "xz",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"age-encryption.org/": "age",
}
"""The first bytes of a backup that was packed with one of these programs. Such a file must not be reported as damaged.
zstd is here for a file that was compressed twice.
"""

UNFINISHED: Final = "unfinished-restore"
IS_COPY: Final = (
    "the new cluster has none of the original's addresses, so it is a copy: nothing will report it if both serve"
)
_NO_LINEAGE: Final = Lineage()
_MIN_BUMP: Final = 10**9
_REVISION_EPOCH_S: Final = 1_767_225_600
"""The beginning of 2026."""


@dataclass(frozen=True, slots=True)
class Backup:
    """The contents of a backup."""

    state: FrozenState
    fingerprint: bytes
    """A hash of the file's plain form."""
    is_from_etcd: bool = False
    warnings: Sequence[str] = ()
    configuration: Configuration = NO_MEMBERS
    """The configuration of the cluster that made the backup, if it is known."""


@dataclass(frozen=True, slots=True)
class Survivor:
    """The contents of a member's directory."""

    state: FrozenState
    """The state after all entries of its log, including those that may not be committed."""
    identity: Identity
    configuration: Configuration
    """The latest configuration in its log."""
    address: str
    """The member's last known address."""
    term: int
    last: LogPosition
    commit_index: int
    """The last entry that this member knew to be committed. Later ones may be committed too."""
    damage: str = ""
    """Why the log can't be read beyond `last`; empty if it is intact."""


# ---- reading ---------------------------------------------------------------------------------------------------------


def memory_warning(path: str) -> str:
    """Return a warning if loading this backup may exhaust the memory, and otherwise "". A damaged file gets no warning,
    since `read_backup` says what is wrong with it.
    """
    memory = measure_memory()
    budget = peak_budget(memory)
    with suppress(StorageError, ImportError), opened_backup(path) as file:
        # A small file certainly fits, and need not be read twice.
        if os.path.isfile(path) and MOST_COUNTED_PER_BYTE * file.size > budget:
            is_etcds = is_database(file.read(0, PAGE_BYTES))
            if (size := file.size if is_etcds else counted_size(check(file))) > budget:
                return (
                    f"{path} has about {show_bytes(size)} of keys and history, but {show_bytes(memory.limit)} of "
                    f"memory hold only {show_bytes(budget)}; if this command or the node is killed, use a larger "
                    "machine"
                )
    return ""


def read_backup(path: str, progress: Progress, fingerprint: bytes = b"") -> Backup:
    """Read a backup, or a database or data directory of etcd. `fingerprint` replaces the hash of the file. Raises
    Failed if the file is damaged, of a later version, or none of these."""
    for member in Path(path, "member"), Path(path):
        if os.path.isfile(member / "snap/db") and not os.path.exists(member / "raftkv"):
            return _read_etcds_member(member, progress)
    advice = "copy the original file again, or take another backup"
    if not os.path.exists(path):
        compressed = path + COMPRESSED_SUFFIX
        advice = f"did you mean {compressed}?" if os.path.exists(compressed) else "check the name"
    elif os.path.isdir(path):
        advice = "name one of the backup files in it"
    with _advising(advice), disk_errors(path), _locked(path), _opened(path) as file:
        for start, program in _WRAPPERS.items():
            if file.read(0, len(start)) == start:
                raise _must_unpack(path, program)
        if not is_database(file.read(0, PAGE_BYTES)):
            progress("reading", 0, 0)
            meta, state = decode(file)  # before the hash, so that a wrong, large file is refused at once
            fingerprint = fingerprint or _hash(file, progress)
            return Backup(state, fingerprint, configuration=configuration_of(meta, NO_MEMBERS))
        if isinstance(file, CompressedBackup):  # etcd's database needs random access, which a compressed file lacks
            raise _must_unpack(path, "zstd")
        fingerprint = fingerprint or _hash(file, progress)
        # All members need the same key for tokens, and it must be secret, so derive it from the file's hash.
        token_key = blake2b(fingerprint, digest_size=32, person=b"token key").digest()
        state, warnings = read_database(file, full_settings(NodeConfig(), b""), token_key, progress)
    return Backup(state, fingerprint, True, [*warnings, *_above_default_limits(state)])


@contextmanager
def _opened(path: str) -> Iterator[SnapshotContent]:
    with ExitStack() as stack:
        try:
            file = stack.enter_context(opened_backup(path))
        except ImportError:
            raise Failed(f"{path}: this Python was built without zstd; unpack the file with `zstd -d` first") from None
        yield file


def _must_unpack(path: str, program: str) -> Failed:
    return Failed(f"{path}: written by {program}; unpack it with `{program} -d` first")


def _read_etcds_member(member: Path, progress: Progress) -> Backup:
    path = str(member / "snap/db")
    logs = sorted(member.glob("wal/*.wal"))
    advice = f"let etcd run on it and stop it with SIGTERM, or restore {path} and lose those writes"
    with _advising(advice), disk_errors(path), _locked(path), closing(SnapshotFile.open(OS_DISK, path)) as file:
        backup = read_backup(path, progress)
        if not (logs and backup.is_from_etcd):
            raise Failed(f"{member}: lacks etcd's log, which shows whether the database has all writes; restore {path}")
        for log in logs:
            with log.open("rb") as wal:
                if has_later_writes(wal, Database(file)):
                    raise Failed(f"{log}: may have writes that etcd's database lacks; {advice}")
    return replace(backup, warnings=[warning for warning in backup.warnings if warning != NOT_A_SNAPSHOT])


def _hash(file: SnapshotContent, progress: Progress) -> bytes:
    hasher = blake2b(digest_size=16)
    for offset in range(0, file.size, READ_BYTES):
        progress("checking", offset, file.size)
        hasher.update(file.read(offset, READ_BYTES))
    return hasher.digest()


@contextmanager
def _locked(path: str) -> Iterator[None]:
    """Lock etcd's database file, or fail if etcd is running: it could change pages while we read them.

    If the file system has no locks, nothing is checked.
    """
    with open(path, "rb") as file:
        try:
            lock_descriptor(file.fileno(), shared=True)
        except BlockingIOError:
            raise Failed(f"{path}: is in use; stop etcd first, or use `etcdctl snapshot save`") from None
        except OSError:
            pass  # the file system has no locks
        yield


def _above_default_limits(state: FrozenState) -> Iterator[str]:
    defaults = NodeConfig()
    history = state.history
    if history.size > defaults.max_history_bytes:
        yield (
            "with the default settings, the nodes compact the oldest revisions when they start; to keep them, set "
            f"MIN_HISTORY_BYTES and MAX_HISTORY_BYTES above {history.size}"
        )
    elif history.size > defaults.min_history_bytes:
        yield (
            f"with the default settings, the nodes compact the oldest revisions after "
            f"{defaults.history_retention:g} s; to keep them, set MIN_HISTORY_BYTES above {history.size}"
        )
    if state.state_bytes > defaults.max_state_bytes:
        yield f"with the default settings, the nodes refuse new keys; set MAX_STATE_BYTES above {state.state_bytes}"


def read_survivor(directory: str) -> Survivor:
    """Read a member's directory without changing it. Raises Failed."""
    with _advising("try the directory of another member"), stopped_node(directory) as node:
        survivor = read_until_damage(node)
        if survivor.damage:
            raise StorageError(f"{survivor.damage}; `raftkv recover` offers what precedes the damage")
    if not survivor.last.index:
        raise Failed(f"{directory}: its log is empty; name the directory of another member")
    return survivor


def read_until_damage(node: DataDirectory) -> Survivor:
    """Read a member's directory, and replay its log up to any damage. The caller holds the directory's lock.

    Raises StorageError if a file other than the log is damaged.
    """
    identity = node.read_identity()
    metadata = node.read_metadata()
    machine = StateMachine()
    base = Configuration(frozenset(identity.members), addresses=identity.members)
    if metadata.snapshot is not None:
        base = configuration_of(metadata.snapshot, base)
        with closing(node.open_snapshot(metadata.snapshot)) as file:
            machine.restore(decode(file)[1])
    log, damage = _readable_log(node, identity, metadata)
    with closing(log):
        commit_index = max(log.commit_index, machine.applied_index, node.read_commit_mark(identity).index)
        configurations = Configurations(base, machine.applied_index)
        if _continues(log, metadata):
            for index in log.index.configurations:
                configurations.append(log.read(index, index) if index > machine.applied_index else ())
            if log.index.last_index > machine.applied_index:
                for _ in replay(machine, log.read(machine.applied_index + 1, log.index.last_index)):
                    pass
    last = LogPosition(machine.applied_term, machine.applied_index)
    term = max(metadata.hard_state.term, last.term)
    address = identity.address or identity.members.get(identity.member_id, "")
    return Survivor(machine.freeze(), identity, configurations.latest, address, term, last, commit_index, damage)


def _readable_log(node: DataDirectory, identity: Identity, metadata: Metadata) -> tuple[SegmentedLog, str]:
    """Return the log up to its damage, and a description of the damage.

    Damage in a segment that the snapshot covers is skipped.
    """

    def read_from(first: int, previous: LogPosition) -> tuple[SegmentedLog, str]:
        log = node.open_log(identity)
        try:
            log.recover(metadata.segments, first, previous, metadata.padded_segment)
        except StorageError as error:
            if not is_damage(error):
                raise
            return log, error.problem
        return log, ""

    log, damage = read_from(metadata.first_segment, metadata.previous)
    for number in range(metadata.first_segment + 1, metadata.segments + 1):
        if damage and not _continues(log, metadata):
            try:
                header = decode_segment_header(read_file(OS_DISK, log.path(number)), log.path(number))
                if _continues((later := read_from(number, header.previous))[0], metadata):
                    return later
            except StorageError as error:
                if not is_damage(error):
                    raise
    return log, damage


def _continues(log: SegmentedLog, metadata: Metadata) -> bool:
    """Return whether the log reaches the snapshot's last entry.

    A log that ends before that entry may have entries that a leader has later overwritten.
    """
    last = metadata.snapshot.last if metadata.snapshot else ORIGIN
    index = log.index
    return index.previous.index <= last.index <= index.last_index and index.term(last.index) == last.term


@contextmanager
def opened_storage(directory: str) -> Iterator[Storage]:
    """Open the directory of a stopped node in the same way as the node would. Raises Failed."""
    with _advising("the command was not completed"):
        with stopped_node(directory) as node:
            identity = node.read_identity()
        with closing(Storage(node.path, member_id=identity.member_id, members=identity.members or None)) as storage:
            yield storage


@contextmanager
def _advising(advice: str) -> Iterator[None]:
    """Turn a StorageError into Failed. The advice in a StorageError is for the start of a node: replace it by
    `advice`."""
    try:
        yield
    except (NoStoppedNode, OtherVersion) as error:
        raise Failed(str(error)) from None
    except StorageError as error:
        raise Failed(f"{error.problem}; {advice}") from None


# ---- the new cluster's revision --------------------------------------------------------------------------------------


def unused_revision(highest_known: int) -> int:
    """Return a revision above any that the old cluster, or another recovery of it, can have used.

    The revision is derived from the time in microseconds, since a fixed step would give two recoveries from one backup
    the same revisions. No cluster uses as many as one revision per microsecond, so the clock stays ahead of every
    cluster. The clock's value is capped because JSON's numbers are exact only up to 2**53.
    """
    return max(highest_known + _MIN_BUMP, min(int((time.time() - _REVISION_EPOCH_S) * 1e6), 2**52))


def bumped(state: FrozenState, bump: int) -> FrozenState:
    """Return the state with a revision that is `bump` higher, and without its history. Then a watch that begins at a
    revision of the old cluster fails, as after a compaction. Without a bump, the new cluster may begin below that
    revision, and the watch would miss all changes up to there."""
    revision = state.revision + bump
    return replace(state, revision=revision, history=History(revision)) if bump else state


# ---- the new cluster's id --------------------------------------------------------------------------------------------


def fingerprint_of(backup: Backup, bump: int) -> bytes:
    """Identify the state that the members of a restored cluster begin with.

    The fingerprint must cover every change that a restore makes to the backup. For example, 2.0.0 keeps the key for
    tokens, and so would write a different state. It computes a different fingerprint and refuses the cluster's id, so
    the members can't diverge.
    """
    of_bump = b"+%d " % bump if bump else b""
    of_key = b"new token key " if backup.state.auth.token_key else b""
    return backup.fingerprint + of_bump + of_key


def new_cluster_id(
    fingerprint: bytes, members: Mapping[int, str], former_id: bytes = b"", is_copy: bool = False
) -> bytes:
    """Return a new id for a cluster of these members.

    `fingerprint` is the result of `fingerprint_of`, or empty if there is no backup. `former_id` is the id of the
    cluster whose data the members get, if it is known.
    """
    contents = _contents(fingerprint, members)
    return successor_id(former_id, os.urandom(16), int(time.time()), contents, is_copy)


def check_cluster_id(cluster_id: bytes, fingerprint: bytes, members: Mapping[int, str]) -> None:
    """Raise Failed unless `new_cluster_id` returned this id for the same fingerprint and members."""
    contents = _contents(fingerprint, members)
    if not is_made_for(cluster_id, contents):
        raise Failed(
            f"the cluster id {cluster_id.hex()} was made for another backup or for another list of members; "
            "all members of a cluster are restored by the same release from copies of the same file, with the same "
            "addresses and the same --bump-revision"
        )


def _contents(fingerprint: bytes, members: Mapping[int, str]) -> bytes:
    text = "\n".join(f"{member}={canonical(address)}" for member, address in sorted(members.items()))
    return fingerprint + text.encode()


# ---- writing ---------------------------------------------------------------------------------------------------------


def check_directory(directory: str) -> None:
    """Raise Failed unless the directory is empty or does not exist, and is outside of all data directories."""
    try:
        names = without_system_files(OS_DISK.names(directory))
    except FileNotFoundError:
        names = []
    except OSError as error:
        raise Failed(f"{directory}: {error.strerror}; name a new directory") from None
    if UNFINISHED in names:
        raise Failed(f"{directory}: holds the files of an interrupted restore; empty it, and restore again")
    if IDENTITY in names:
        raise Failed(f"{directory}: is not empty, it holds the data of a node; name a new directory with --data-dir")
    if names:
        raise Failed(f"{directory}: is not empty, it holds {min(names)!r}; name a new directory")
    if outer := enclosing_data_directory(directory):
        raise Failed(f"{directory}: lies within the data directory of a node, {outer}; name another directory")


def make_directory(
    directory: str,
    state: FrozenState,
    term: int,
    member_id: int,
    members: Mapping[int, str],
    cluster_id: bytes,
    lineage: Lineage = _NO_LINEAGE,
    progress: Progress = lambda step, done, total: None,
    has_own_key: bool = False,
) -> None:
    """Create the data directory of a member of a new cluster that begins with `state`. Raises Failed.

    `has_own_key` says that the state's key for tokens was made for this cluster id, and need not be replaced.
    """
    directory = os.path.abspath(directory)
    check_directory(directory)
    unfinished = os.path.join(directory, UNFINISHED)
    with _advising("empty the directory, then run this command again"), disk_errors(directory):
        make_directories(OS_DISK, directory)
        with closing(OS_DISK.open_directory(directory)) as disk:
            write_member(unfinished, state, term, member_id, members, cluster_id, lineage, progress, has_own_key)
            is_still_empty = without_system_files(disk.names(directory)) == [UNFINISHED]
            if has_moved(OS_DISK, directory, disk) or not is_still_empty:
                raise Failed(f"{moved(directory).problem}; look at what is there now, and name an empty directory")
            for name in sorted(disk.names(unfinished), key=lambda name: name == IDENTITY):
                if name == IDENTITY:
                    disk.sync_directory(directory)
                disk.replace(os.path.join(unfinished, name), os.path.join(directory, name))
            disk.remove_directory(unfinished)
            disk.sync_directory(directory)


def write_member(
    folder: str,
    state: FrozenState,
    term: int,
    member_id: int,
    members: Mapping[int, str],
    cluster_id: bytes,
    lineage: Lineage,
    progress: Progress,
    has_own_key: bool = False,
) -> None:
    """Write a member's files, like `make_directory`, to a temporary folder in which no node starts.

    Raises StorageError.
    """
    lineage = lineage.descending_from(*state.ancestors, state.cluster_id)
    settings = replace(state.settings, cluster_id=cluster_id)
    # Renew all leases, since the old cluster may have acknowledged renewals that this state lacks.
    leases = {id: replace(lease, renewed_ms=state.time_ms) for id, lease in state.leases.items()}
    auth = state.auth if has_own_key else _with_new_key(state.auth, cluster_id)
    state = replace(state, profiles={}, schemes={}, ancestors=lineage.ancestors, auth=auth)
    state = replace(state, cluster_id=cluster_id, settings=settings, sessions=[], leases=leases)
    meta = meta_of(state, encode_configuration(Configuration(frozenset(members), addresses=members)))
    with closing(Storage(folder, member_id=member_id, members=members)) as storage:
        storage.persist(HardState(term), [], 0)
        writer = storage.begin_snapshot()
        for piece in encode(state, meta.configuration):
            progress("writing", writer.size, state.total_bytes)
            writer.write(piece)
        writer.finish()
        storage.install_snapshot(meta, writer)
        storage.change_identity(lineage.recorded_in(replace(storage.identity, cluster_id=cluster_id)))


def _with_new_key(auth: Auth, cluster_id: bytes) -> Auth:
    """Derive the new cluster's key for tokens. All members get the same one, and it does not reveal the old key."""
    if not auth.token_key:
        return auth
    return replace(auth, token_key=hmac.digest(auth.token_key, b"new cluster" + cluster_id, "sha256"))
