"""Keeps a backup from taking the disk space of a node that uses the same file system.

A sandboxed service or a container cannot see the node's directory, and volumes that share their space may have
different device numbers. So the file system counts as shared if a member reports the same free space.
"""

import os
import shutil
import socket
import sys
from contextlib import suppress
from itertools import accumulate
from pathlib import Path
from typing import Final

from raftkv.client.backup_file import BackupInfo, earlier_backups
from raftkv.client.discovery.cluster import Cluster
from raftkv.client.discovery.known_member import KnownMember
from raftkv.client.errors import NotApplied
from raftkv.client.runtime.threads import start
from raftkv.common.protocol.shortages import COPIES_ON_DISK, LOG_RESERVE_BYTES, SAME_FREE_BYTES
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system import timed_waits
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.core.storage.compressed_backup import plain_size
from raftkv.wire.raft_pb2 import StatusReply, StatusRequest

_MAX_SHRINKAGE: Final = 2
"""An old backup that is over this many times as large as the new one is not deleted to free space: it may be the only
copy of many keys."""
_ASK_S: Final = 4.0
"""The timeout for asking a member. The download pauses meanwhile, and the leader ends a download that pauses for 20
s."""


def check_space(cluster: Cluster, directory: str, size: int, keep: int) -> dict[Path, int]:
    """Raise NotApplied unless a backup of `size` bytes leaves the nodes enough disk space. `size` is the uncompressed
    size, since it is not known yet how well the data compresses.

    With `keep`, this returns the old backups that may have to be deleted to free that space, each with a threshold: it
    is deleted if the new file turns out larger than that. They are deleted only once the new backup is complete, since
    that backup may still fail. Until then, the new backup may take half of the space that is reserved for the nodes.
    """
    reserve = LOG_RESERVE_BYTES + COPIES_ON_DISK * size
    try:
        total, _, free = shutil.disk_usage(directory)
    except OSError:
        return {}
    missing = size + reserve - free
    if missing <= 0 or not total:  # some file systems report no sizes
        return {}
    try:
        address = _node_beside(cluster, directory)
        if address is None:
            return {}
        earlier = _earlier(cluster, directory) if keep else []
        # Never delete the latest old backup for space, unless --keep 1 deletes it anyway.
        candidates = earlier[min(keep - 1, 1) :]
        larger = {path for path in earlier[: keep - 1] if _may_be_much_larger(path, size)}
        old = _oldest([path for path in candidates if path not in larger], missing)
        if old and missing <= reserve // 2:
            spaces = accumulate((path.lstat().st_size for path in old), initial=free - reserve)
            return dict(zip(old, spaces, strict=False))
        by_hand = _oldest(earlier[1:], missing) or _oldest(earlier, missing)
    except OSError as error:
        raise NotApplied(f"{error.filename}: {error.strerror}; no backup was made", "FAILED_PRECONDITION") from None
    advice = "free some space, or use another disk"
    if not larger.isdisjoint(by_hand):
        advice = (
            "earlier backups are over twice as large, so they may have keys that were deleted by mistake; copy these "
            f"to another disk if you need them, and delete them here: {' '.join(path.name for path in by_hand)}"
        )
    raise NotApplied(
        f"{directory}: has {free >> 20} MiB free, but the backup takes up to {size / (1 << 20):.1f} MiB, and the node "
        f"at {address}, which seems to use the same file system, needs {reserve >> 20} MiB of room to work; {advice}; "
        "no backup was made, and the earlier ones are kept",
        "FAILED_PRECONDITION",
    )


def _may_be_much_larger(old: Path, size: int) -> bool:
    """Whether an old backup may be much larger than the new one. This compares the uncompressed sizes, since a small
    compressed file may have far more keys.
    """
    with suppress(OSError):  # it may belong to another user
        if (old_size := plain_size(old)) is not None:
            return old_size > _MAX_SHRINKAGE * size
    return True


def _node_beside(cluster: Cluster, directory: str) -> str | None:
    calls = {member.address: start(_shares_space, cluster, member, directory) for member in cluster.search.members}
    until = monotonic() + 2 * _ASK_S  # a name server may take longer
    for call in calls.values():
        timed_waits.is_done(call, max(until - monotonic(), 0.0))
    return next((address for address, call in calls.items() if call.done() and call.result()), None)


def _shares_space(cluster: Cluster, member: KnownMember, directory: str) -> bool:
    before = shutil.disk_usage(directory).free
    reported = None
    with suppress(RpcError):
        response = cluster.call(member, "Status", StatusRequest(examine=True), monotonic() + _ASK_S)
        reported = StatusReply.FromString(response).examination.metrics.get("raftkv_disk_free_bytes")
    if reported is None:  # a node that is down needs the space to start again
        return _is_local(member.address)
    least, most = sorted((before, shutil.disk_usage(directory).free))
    return least - SAME_FREE_BYTES <= reported <= most + SAME_FREE_BYTES


def _is_local(address: str) -> bool:
    for family in socket.AF_INET, socket.AF_INET6:
        with suppress(OSError), socket.socket(family) as probe:
            probe.bind((address.rpartition(":")[0].strip("[]"), 0))
            return True
    return False


def _earlier(cluster: Cluster, directory: str) -> list[Path]:
    status = cluster.leader(monotonic() + _ASK_S, "no backup was made").status
    assert status is not None, "a leader is found by its status"
    return earlier_backups(BackupInfo(sys.maxsize, 0, 0, 0, status.cluster_id, os.path.join(directory, "new")))


def _oldest(backups: list[Path], missing: int) -> list[Path]:
    """Return the oldest backups that together free `missing` bytes, or an empty list.

    `backups` has the latest first.
    """
    chosen = []
    for path in reversed(backups):
        if (found := path.lstat()).st_nlink == 1:
            chosen.append(path)
            if (missing := missing - found.st_size) <= 0:
                return chosen
    return []
