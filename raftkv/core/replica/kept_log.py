"""Decides which log entries a member keeps beside a new snapshot, for followers that still need them.

A follower that gets a snapshot needs the entries after it. If they were deleted before it has received them, it would
need another snapshot, and so on. So the leader keeps them for as long as they fit on its disk. If they do not fit, the
follower cannot catch up at this rate of writes, and the leader reports that.
"""

from collections.abc import Callable
from typing import Final

from raftkv.core.raft.core import Raft
from raftkv.core.raft.member import Leader
from raftkv.core.raft.stalls import WarningNote
from raftkv.core.raft.tracker.progress import Progress, ProgressState
from raftkv.core.replica.headroom import Headroom
from raftkv.core.storage.interface import LogStorage

_RESTART_S: Final = 120.0
"""For this long after a transfer has begun, the leader expects that a silent follower is loading the snapshot."""
_MOST_SNAPSHOTS: Final = 2
"""If a follower's entries are larger than this many snapshots, it is cheaper to send another snapshot."""


class KeptLog:
    """The part of one replica's log that its followers need. Only the holder of the replica's lock may call the
    methods, unless they say otherwise."""

    def __init__(
        self, kept_bytes: int, storage: LogStorage, raft: Raft, headroom: Headroom, note: Callable[[str], None]
    ) -> None:
        """`kept_bytes`: how much of the log to keep even if no follower is known to need it."""
        self._kept_bytes = kept_bytes
        self._storage = storage
        self._raft = raft
        self._headroom = headroom
        self._note = note
        self._sent_index = 0
        """The last entry of the snapshot that a follower was last sent."""
        self._sent_kept_until = 0.0
        self._outrun: dict[int, tuple[int, int]] = {}
        """Follower -> the term and the last index at which the leader has last given up on its catching up."""

    def snapshot_sent(self, index: int) -> None:
        """Keep the entries after this snapshot for a while. A follower that restarts to load it would otherwise need
        another one, and restart again."""
        self._sent_index = index
        self._sent_kept_until = self._raft.now + _RESTART_S

    def keep_from(self, saved_index: int, snapshot_bytes: int) -> int:
        """Return the first entry to keep beside a new snapshot of this size, whose last entry is `saved_index`."""
        storage = self._storage
        most_bytes = _MOST_SNAPSHOTS * snapshot_bytes
        allowed_bytes = self._allowed_bytes(snapshot_bytes)
        kept_bytes = int(min(self._kept_bytes, allowed_bytes))
        most_kept = storage.tail(max(kept_bytes, int(min(most_bytes, allowed_bytes))))
        # Exceed `allowed_bytes` only if the log then has all entries that a follower needs.
        free_bytes = self._headroom.disk_share + self._log_bytes() + storage.snapshot_bytes - snapshot_bytes
        fitting = storage.tail(int(min(most_bytes, self._headroom.log_capacity(free_bytes, storage.held_bytes))))
        needed = self._needed_from()
        if self._headroom.is_disk_short:  # a part of a follower's entries would only bring the next save nearer
            needed = [index for index in needed if index >= min(fitting, most_kept)]
        kept = [index if index >= fitting else max(index, most_kept) for index in needed]
        return min(storage.tail(kept_bytes), saved_index + 1, *kept)

    def freed_by_save(self, saved_index: int) -> int:
        """Return how many bytes a save would free if the followers' entries stay. `saved_index` is the last entry of
        the present snapshot. The result may be negative, since a snapshot that is being sent keeps its space."""
        storage = self._storage
        first_index = storage.first_index()
        # A follower whose next entry is deleted already needs a newer snapshot anyway.
        needed = [storage.log_bytes(index) for index in self._needed_from() if index >= first_index]
        kept_bytes = int(min(self._kept_bytes, self._allowed_bytes(storage.snapshot_bytes)))
        freed = self._log_bytes() - max([kept_bytes, *needed])
        is_sent = any(
            progress.state is ProgressState.SNAPSHOT and progress.snapshot_index == saved_index
            for progress in self._progress().values()
        )
        return freed - storage.snapshot_bytes if is_sent else freed

    def _needed_from(self) -> list[int]:
        """The first entry that each follower still needs, if this leader is sending it entries or a snapshot, or has
        just sent it a snapshot. The other followers may never come back."""
        followers = self._progress().values()
        needed = [progress.needs_from for progress in followers if progress.state is not ProgressState.PROBE]
        is_awaited = any(progress.match_index < self._sent_index for progress in followers)
        if is_awaited and self._raft.now < self._sent_kept_until:
            needed.append(self._sent_index + 1)
        return needed

    def _allowed_bytes(self, snapshot_bytes: int) -> float:
        """How much of the log may be kept without need. On a small disk, the next snapshot needs the space more."""
        return max(self._headroom.disk_share - snapshot_bytes, 0.0) / 2

    def _log_bytes(self) -> int:
        return self._storage.log_bytes(self._storage.first_index())

    def _progress(self) -> dict[int, Progress]:
        role = self._raft.role
        return role.progress if isinstance(role, Leader) else {}

    # ---- followers that cannot catch up ------------------------------------------------------------------------------

    def report_dropped(self) -> None:
        """Report the followers that were sent a snapshot, and whose next entries a save has just deleted."""
        first_index = self._storage.first_index()
        for peer, progress in self._progress().items():
            is_catching_up = progress.snapshot_index > 0 and progress.state is not ProgressState.PROBE
            if is_catching_up and progress.needs_from < first_index:
                self._report(peer)

    def report_revoked(self, saved_index: int) -> None:
        """Report the followers whose transfers have just been ended: those of snapshots before `saved_index`."""
        for peer, progress in self._progress().items():
            if progress.state is ProgressState.SNAPSHOT and progress.snapshot_index < saved_index:
                self._report(peer)

    def _report(self, peer: int) -> None:
        if not self.is_outrun(peer):
            self._note(
                WarningNote(
                    f"node {peer} cannot catch up at this rate of writes: the leader cannot keep the entries that it "
                    "needs for long enough, so it gets another snapshot; write less until it has caught up, speed up "
                    "its link or its disk, or give the leader more disk space"
                )
            )
        members = self._progress()
        self._outrun = {id: since for id, since in self._outrun.items() if id in members}
        self._outrun[peer] = self._raft.current_term, self._raft.log.last_index

    def is_outrun(self, peer: int) -> bool:
        """Whether this leader has reported that the follower cannot catch up, and the follower still lacks entries that
        the log had then. Safe from any thread."""
        term, last_index = self._outrun.get(peer, (0, 0))
        progress = self._progress().get(peer)
        return progress is not None and term == self._raft.current_term and progress.match_index < last_index
