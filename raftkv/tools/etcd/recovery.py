"""etcd's two ways to begin a new cluster with old data: `etcdutl snapshot restore`, and --force-new-cluster.

`import_restored` and `force_new_cluster` return lines for the log, and raise Failed, Superseded, StorageError or
OSError.
"""

import shlex
from contextlib import closing
from hashlib import blake2b
from pathlib import Path

from raftkv.common.protocol.revisions import to_etcd
from raftkv.core.storage.data_directory import read_identity
from raftkv.core.storage.disk import OS_DISK
from raftkv.core.storage.snapshot_file import SnapshotFile
from raftkv.server.api.etcd.database.bolt_file import Database
from raftkv.server.api.etcd.database.reading import NOT_A_SNAPSHOT
from raftkv.server.api.etcd.database.restored import FIRST_WAL, Restored, read_restored
from raftkv.server.peers.bootstrap.lineage import Lineage, check_force, lineage_of
from raftkv.server.peers.bootstrap.types import Peers, Stop, Superseded
from raftkv.tools.console.program import Failed
from raftkv.tools.daemon.initial_cluster import DEFAULT_NAME, initial_cluster
from raftkv.tools.datadir.member_directory import MemberDirectory
from raftkv.tools.datadir.restore import IS_COPY, make_directory, new_cluster_id, read_backup, read_survivor
from raftkv.tools.etcd.sources import Flags


def import_restored(directory: MemberDirectory, flags: Flags, own_address: str) -> list[str]:
    """Import the files that `etcdutl snapshot restore` has written.

    `own_address` is the flags' peer address, if any.
    """
    wal = directory.wal if any(directory.wal.glob("*.wal")) else Path(flags.get("wal-dir") or directory.wal)
    restored = _read_restored(directory, wal)
    if restored is None:
        raise Failed(_how_to_move_in(directory, flags))
    listed = ",".join(f"{name}={url}" for name, urls in restored.peer_urls.items() for url in urls)
    cluster = initial_cluster(restored.name, listed, "")
    lineage = Lineage()
    has_peers = bool(cluster.others) and not flags.is_set("force-new-cluster")
    if has_peers:
        members = dict(enumerate(cluster.addresses, 1))
        # The members can't agree on a random id before they start. As in etcd, a new token makes another cluster.
        cluster_id = blake2b(restored.fingerprint, digest_size=16, person=b"cluster id").digest()
    else:
        # Prefer the address in the flags: most runbooks run etcdutl with its default address, which is localhost.
        members = {cluster.own_id: own_address or cluster.own.address}
        # etcd's snapshots have no cluster id, so the new cluster descends from the one whose files it replaces.
        replaces = read_identity(directory.files)
        cluster_id = new_cluster_id(b"", members, replaces.cluster_id if replaces else b"")
        if replaces:
            lineage = lineage.descending_from(*replaces.ancestors, replaces.cluster_id)
    backup = read_backup(str(directory.database), lambda step, done, total: None, restored.fingerprint)
    state = backup.state
    term = state.applied_term
    # With peers, the key for tokens comes from the same fingerprint as the id, so no cluster with another id has it.
    # It must not change: each member imports its files by itself, possibly with another release.
    replaced = directory.replace(
        lambda path: make_directory(
            path, state, term, cluster.own_id, members, cluster_id, lineage, has_own_key=has_peers
        )
    )
    return [
        f"has imported etcdutl's restore at revision {to_etcd(state.revision)}; "
        f"the files that were here are in {replaced}",
        *(warning for warning in backup.warnings if warning != NOT_A_SNAPSHOT),
    ]


def _read_restored(directory: MemberDirectory, wal: Path) -> Restored | None:
    if not directory.database.is_file() or [path.name for path in wal.glob("*.wal")] != [FIRST_WAL]:
        return None
    with (wal / FIRST_WAL).open("rb") as log, closing(SnapshotFile.open(OS_DISK, str(directory.database))) as file:
        try:
            return read_restored(log, Database(file))
        except ValueError as error:
            raise Failed(f"{file.name}: not a usable database of etcd: {error}; restore the snapshot again") from None


def _how_to_move_in(directory: MemberDirectory, flags: Flags) -> str:
    aside = str(directory.path / "etcd-member")
    words = ["--name", flags.get("name", DEFAULT_NAME), "--data-dir", str(directory.path)]
    if listed := flags.get("initial-cluster"):
        words += ["--initial-cluster", listed, "--together"]
    elif advertised := flags.get("initial-advertise-peer-urls"):
        words += ["--initial-advertise-peer-urls", advertised]
    return (
        f"{directory.path}: holds etcd's data, which are left untouched, since its database may lack the newest "
        f"writes; to bring them in, run `mv {shlex.join([str(directory.member), aside])}` and "
        f"`raftkv restore {shlex.join([aside, *words])}`; several members need copies of the same folder, or the same "
        "file of `etcdctl snapshot save` in its place"
    )


def ignored_force(directory: MemberDirectory, flags: Flags) -> str:
    """Return a warning if --force-new-cluster is ignored because the previous start had it too; otherwise an empty
    text.

    A leftover flag is never obeyed. The member can't distinguish a second loss of the majority from a network
    partition, in which the other members may have committed more entries.
    """
    if not (flags.is_set("force-new-cluster") and directory.forced.exists()):
        return ""
    return (
        f"ignores {flags.spelling('force-new-cluster')}, which the previous start had too, and keeps all members: "
        f"remove the flag; only if a majority is lost for good, {_how_to_confirm(directory)}"
    )


def _how_to_confirm(directory: MemberDirectory) -> str:
    return f"stop the other members, delete {shlex.quote(str(directory.forced))} and restart with the flag"


def force_new_cluster(directory: MemberDirectory, flags: Flags, own_address: str, peers: Peers) -> list[str]:
    """Turn this member into a cluster of its own, with all entries of its log."""
    if not directory.has_own_data or directory.forced.exists():
        return []
    flag = flags.spelling("force-new-cluster")
    survivor = read_survivor(str(directory.files))
    try:
        check_force(survivor.identity, survivor.configuration, peers)
    except Stop as reason:
        # Make later starts ignore --force-new-cluster. A service manager would otherwise restart the member until the
        # other members happen not to respond, and the flag would take effect.
        directory.refuse_moved()
        directory.mark(is_forced=True)
        advice = f"remove {flag}, which further starts ignore; to force a new cluster all the same"
        refusal = Superseded if isinstance(reason, Superseded) else Failed
        raise refusal(f"{reason}; {advice}, {_how_to_confirm(directory)}") from None
    member = survivor.identity.member_id
    members = {member: own_address or survivor.address}
    lineage = lineage_of(survivor.configuration, members, survivor.identity)
    cluster_id = new_cluster_id(b"", members, survivor.state.cluster_id, lineage.is_copy)
    replaced = directory.replace(
        lambda path: make_directory(path, survivor.state, survivor.term, member, members, cluster_id, lineage)
    )
    return [
        f"is a new cluster of one member because of {flag}, and lacks all writes after revision "
        f"{to_etcd(survivor.state.revision)}; its earlier files are in {replaced}; remove the flag, and add the other "
        "members with empty directories",
        *([IS_COPY] if lineage.is_copy else []),
    ]
