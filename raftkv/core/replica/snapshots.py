"""Decides when a member saves a snapshot of its state, and which log entries it then deletes (Raft paper, section 7).

A save begins once the log has grown by a number of entries or bytes, because a restart has to replay them. The limit in
bytes is at least the size of the last snapshot, so that a large state is not written again for few changes. A third
limit is the CPU time of applying the entries, since batches of jobs and locks are slow to replay for their size. The
`Saver` writes the file without the replica's lock. When it has finished, the storage adopts the snapshot and deletes
log entries before it, except some that slow followers may still need (kept_log.py).

The logs of all members grow alike, so all members would save at the same time. A save slows down its member, so clients
would have to wait. But a quorum is enough to commit an entry, so the members take turns: the first save of each member
is due at its own fraction of these limits, and the later ones keep the distance.

A save also begins in three other cases. If the snapshot or a segment of the log is found damaged, the new snapshot
replaces that file. If the disk is short, the save has to free the log's space while a snapshot still fits; one that
would free little waits for as long as it can. And if the state has shrunk a lot, a restart would need the memory of the
former state.

A save is slow, so that clients hardly notice it. It is *urgent* while a backup waits for it, and while it falls behind
the writes: until it ends, the frozen state keeps every value in memory that they replace (headroom.py).
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.core.raft.configuration import encode_configuration
from raftkv.core.raft.core import Raft
from raftkv.core.raft.stalls import WarningNote
from raftkv.core.raft.types import NO_MEMBERS, Configuration, Entry, payload_bytes
from raftkv.core.replica.headroom import LEAST_HEADROOM, Headroom
from raftkv.core.replica.inputs import SnapshotRequest
from raftkv.core.replica.kept_log import KeptLog
from raftkv.core.replica.saving import Save, Saver, SnapshotFailed, SnapshotSaved, short_reason
from raftkv.core.state.machine import FrozenState, StateMachine
from raftkv.core.state.snapshot_format import meta_of
from raftkv.core.storage.interface import LogStorage, SnapshotReader, StorageError

_MERGED_EACH_ROUND: Final = 50
"""During a save, the state machine keeps the written keys apart from the frozen state. Afterwards it has to merge them
into that state (state/copy_on_write_dict.py). Each round of the replica (`Replica.run_round`) merges at least this many
keys, plus one for each write that it has applied or one for each _BYTES_PER_KEY bytes by which the log has grown,
whichever is more. So short rounds stay short, and the merge keeps pace with the log: usually it has ended when the log
has grown enough for the next save."""
_BYTES_PER_KEY: Final = 128
_MERGED_AT_ONCE: Final = 4000
"""The number of keys that each round merges while a request, a repair or a comparison waits: about a millisecond's
work."""
_MOST_HELD_BACK: Final = 8
"""A save that `hold_back` has postponed begins anyway once the log has grown by this many times the limit for a save.
Under sustained writes, the log may grow by three times that limit during this member's own last save, and as much again
while another member finishes its save."""
_MERGED_EACH_SECOND: Final = 100_000
"""While there are few writes, the rounds merge up to about this many keys per second, which takes 1% or 2% of the
time. A read of a large range copies all keys, which takes several times as long while some are not merged."""
_LEAST_ALLOWANCE: Final = 128 << 20
"""A save should end before the log has grown by a quarter of the state, or by this many bytes if that is more."""
_LEAST_SHRINKAGE: Final = 32 << 20
"""A save is due if the state's largest size since the last save exceeds 1.5 times its present size by this many bytes.

A save is also due if the history's limit has been more than halved, which is how an operator makes a directory fit a
smaller memory.
"""
_APPLY_TO_SAVE: Final = 4
"""A save that is due for the CPU time of the entries waits until that is this many times the CPU time of the last
save, so that the saves of a large state add at most a quarter to the work."""
_SPACE_CHECK_BYTES: Final = 1 << 20
"""The rounds check for a lack of space whenever the log has grown by this much."""
_FIRST_SPACE_RETRY: Final = 0.1
"""Seconds until a save is repeated that has run out of space although it should fit. Writes are throttled meanwhile.
The time is doubled after each further failure, since the free space does not show every limit, such as a quota."""
_APPLY_TIMEOUT: Final = 5.0
"""Seconds for which a member waits until the entries of a damaged segment are applied. While clients write, the newest
entries are always still unapplied."""
_ENTRY_BYTES: Final = 30
"""The approximate size of an entry in the log without its payload."""


@dataclass(frozen=True, slots=True)
class SnapshotPolicy:
    log_bytes: int = 24 << 20
    """How much the log grows between two saves. If the last snapshot is larger, its size counts instead."""
    log_entries: int = 300_000
    """How many entries the log gets between two saves. The limit that is reached first counts. A restart takes up to 45
    us for each entry."""
    apply_cpu_s: float = math.inf
    """How much CPU time applying the entries takes between two saves, or more if the last save took long."""
    kept_log_bytes: int = 8 << 20
    """How much of the log to keep for slow followers, though the snapshot includes it."""
    retry_after: float = 10.0
    """Seconds between a failed save and the next attempt; doubled after each further failure."""
    longest_retry: float = 600.0


class Snapshots:
    """The snapshots of one replica. Its methods are called with the replica's lock held."""

    def __init__(
        self,
        policy: SnapshotPolicy,
        storage: LogStorage,
        machine: StateMachine,
        raft: Raft,
        saver: Saver,
        note: Callable[[str], None],
    ) -> None:
        self._policy = policy
        self._storage = storage
        self._machine = machine
        self._raft = raft
        self._saver = saver
        self._note = note
        self._save: Save | None = None
        """The save that is in progress; there is at most one."""
        self._unapplied_since: float | None = None
        """The time since which a damaged segment has had entries that are not applied."""
        self._is_lent = False
        """Whether the state is frozen for another purpose than a save."""
        self._growth = storage.log_bytes(max(storage.first_index(), self._saved_index + 1))
        """The number of bytes by which the log has grown since the last snapshot."""
        self._growth_in_save = 0
        """The part of `_growth` that the current save includes."""
        self._saved_apply_s = 0.0
        """The value of `Activity.apply_cpu_s` at the last snapshot's entry. The replay at the start comes after it."""
        self._apply_s_in_save = 0.0
        """The value of `Activity.apply_cpu_s` when the current save began."""
        self._apply_limit_s = policy.apply_cpu_s
        self._fraction = 1.0
        self._fraction_for = (storage.snapshot, NO_MEMBERS)
        """A save is due at this fraction of the growth limits. `_fraction_for` has the snapshot and the configuration
        for which the fraction was computed."""
        self._not_before = 0.0
        """When the next save may begin, unless a request waits for one."""
        self._held_until = 0.0
        self._retry_after = policy.retry_after
        self._space_retry_after = _FIRST_SPACE_RETRY
        self._revision = 0
        """The state machine's revision at the last merge."""
        self._merged_at = 0.0
        """The time of the last merge."""
        self.requests: list[SnapshotRequest] = []
        """Requests that wait for the next snapshot."""
        self._is_idle = False
        """Whether there is nothing to do until more entries are applied."""
        self.saved_count = 0
        """How many snapshots this member has saved since its start. Any thread may read this."""
        self.failed_count = 0
        """How many saves have failed since this member's start. Any thread may read this."""
        self.headroom = Headroom(machine)
        self.kept_log = KeptLog(policy.kept_log_bytes, storage, raft, self.headroom, note)
        self._check_space_at = 0
        """The value of `Headroom.logged_bytes` at which a round next checks whether a save is due for space."""
        self._largest_size = max(machine.largest_bytes, storage.snapshot_bytes)
        """The largest size that the keys and the history would reach while a restart loads the snapshot and replays the
        log."""
        self._largest_history = max(machine.history.size, storage.snapshot_bytes - machine.state_bytes)
        """Like `_largest_size`, for the history alone."""
        self._did_not_fit = False
        """Whether the last save has failed, and was not expected to fit on the disk."""

    @property
    def unsaved_bytes(self) -> int:
        """By how much the log has grown since the last snapshot. Safe from any thread."""
        return self._growth

    @property
    def _saved_index(self) -> int:
        snapshot = self._storage.snapshot
        return snapshot.last.index if snapshot else 0

    def after_round(self, applied: Sequence[Entry], now: float) -> None:
        """Merge some keys, or begin a save if one is due. `applied` are the entries that the round has applied."""
        if self._is_idle and not applied:
            return
        growth = payload_bytes(applied) + _ENTRY_BYTES * len(applied)
        self._growth += growth
        self.headroom.logged_bytes += growth
        self._largest_size = max(self._largest_size, self._machine.total_bytes)
        self._largest_history = max(self._largest_history, self._machine.history.size)
        if growth and self._growth >= LEAST_HEADROOM:
            self._reclaim_held_space()
        self._merge_or_save(growth, now)
        if self._save is not None and self._save.state.state_bytes > _LEAST_ALLOWANCE and not self.requests:
            self._save.is_urgent = self._is_behind(self._save)

    @property
    def needs_housekeeping(self) -> bool:
        """Whether a merge or a save may be due even though no entry is being applied. A single node without writes runs
        no rounds, but its free disk space can still change. Safe from any thread."""
        headroom = self.headroom
        if headroom.is_frozen:
            return False
        may_retry = headroom.awaits_save and headroom.fits_snapshot
        return not self._machine.can_freeze or self._is_due_for_space() or may_retry

    @property
    def is_making_space(self) -> bool:
        """Whether the leader's snapshot has to wait for a save that is in progress or due. Safe from any thread."""
        headroom = self.headroom
        if self._save is not None:
            return not headroom.fits_incoming(beside=headroom.snapshot_size)
        return not headroom.fits_incoming(beside=0) and self._is_due_for_space()

    def keep_house(self, now: float) -> None:
        """Merge some keys, or begin a save if one is due."""
        self._check_space_at = 0
        self._merge_or_save(0, now)

    def _reclaim_held_space(self) -> None:
        """End the transfers and backups of replaced snapshots if the next snapshot needs their space. They can be
        repeated, but without that snapshot the log would fill the disk and stop the member."""
        held = self._storage.held_bytes
        if held and self.headroom.needs_held_space(held, is_saving=self._save is not None):
            expected = self.headroom.free_disk + held
            self._storage.revoke_held_snapshots()
            self._note(f"stops sending an old snapshot, since the next one needs its {held} bytes of disk space")
            self.kept_log.report_revoked(self._saved_index)
            # Last, since closing a large file takes long. A measurement meanwhile may or may not include its space, and
            # if the save had to wait for the next one, the writes could use up that space.
            self.headroom.expect_freed(max(expected - self.headroom.free_disk, 0))

    def _is_behind(self, save: Save) -> bool:
        allowance = max(save.state.state_bytes // 4, _LEAST_ALLOWANCE)
        return (self._growth - self._growth_in_save) / allowance > 0.1 + 0.9 * save.written_bytes / save.expected_bytes

    def work_for_requests(self, now: float) -> bool:
        """If a request waits for a save, merge some keys, or begin this save. Returns whether to call this again at
        once, without waiting for more entries."""
        if not self.requests or self._save is not None or self._is_lent:
            return False
        return not self._merge_or_save(0, now)

    def _merge_or_save(self, growth: int, now: float) -> bool:
        """Merge some keys, or begin a save if one is due. `growth` is the size of the entries that the round has
        applied. Returns whether a save has begun."""
        self._is_idle = False
        is_held = now < self._held_until
        if self._did_not_fit and self.headroom.fits_snapshot:
            self._did_not_fit = False
            self._not_before = min(self._not_before, now)
        if not self._machine.can_freeze:  # a save is in progress, or its merge has not ended
            written = self._machine.revision - self._revision
            self._revision = self._machine.revision
            due = int((now - self._merged_at) * _MERGED_EACH_SECOND)
            self._merged_at = now
            count = _MERGED_EACH_ROUND + max(written, growth // _BYTES_PER_KEY)
            is_urgent = is_held or self.requests or self._storage.damage.needs_snapshot
            is_urgent = is_urgent or self.headroom.is_memory_short or self.headroom.is_disk_short
            self._machine.merge(_MERGED_AT_ONCE if is_urgent else max(count, min(due, _MERGED_AT_ONCE)))
        elif self.requests or (now >= self._not_before and self._is_due(_MOST_HELD_BACK if is_held else 1)):
            if not self.requests and self.headroom.lacks_snapshot_space:
                # Do not even try: until it failed, the attempt would take the space that the log needs.
                self._did_not_fit = True
                self.headroom.awaits_save = True
                self._note_failure(f"No space left on device for about {self.headroom.snapshot_size} bytes", now)
                return False
            state = self._machine.freeze()
            configuration = self._raft.log.configurations.at(self._machine.applied_index)
            self._save = Save(state, meta_of(state, encode_configuration(configuration)))
            self._growth_in_save = self._growth
            self._apply_s_in_save = self._machine.activity.apply_cpu_s
            self._did_not_fit = False
            self.headroom.awaits_save = False
            self._save.expected_bytes += self.headroom.long_key_bytes
            self._note_freeze(self._save.progress)
            self._hurry_for_requests()
            self._saver.save(self._save)
            return True
        else:
            self._is_idle = now >= self._not_before and not is_held
        return False

    def _note_freeze(self, progress: Callable[[], float]) -> None:
        applied = self._machine.applied_index
        self.headroom.freeze(
            progress, self._storage.log_bytes(applied + 1) if applied < self._storage.last_index() else 0
        )

    def hold_back(self, until: float) -> None:
        """Prepare for `lend`: merge keys quickly, and postpone regular saves until the time `until`, or until
        `take_back` is called."""
        self._held_until = until

    def lend(self, progress: Callable[[], float] = float) -> FrozenState | None:
        """Freeze the state for another reader; None if it is in use. No save begins until `take_back`. `progress` is as
        for `Headroom.freeze`."""
        if not self._machine.can_freeze:
            return None
        self._is_lent = True
        self._note_freeze(progress)
        return self._machine.freeze()

    def take_back(self) -> None:
        self._is_lent = self._is_idle = False
        self._held_until = 0.0
        self.headroom.thaw()
        self._machine.thaw()

    # ---- damaged files -----------------------------------------------------------------------------------------------

    def repair(self, now: float) -> bool:
        """Work towards a snapshot that replaces the damaged files. Returns whether to call this again at once. Raises
        StorageError if the state in memory can't replace them."""
        damage = self._storage.damage
        for line in damage.confirm():
            self._note(WarningNote(line))
        if self._machine.applied_index >= damage.needed_index:
            self._unapplied_since = None
        elif self._unapplied_since is None:
            self._unapplied_since = now
        elif now - self._unapplied_since >= _APPLY_TIMEOUT:
            raise StorageError(
                f"the log is damaged, and a snapshot can't replace it, since entry {damage.needed_index} is not known "
                "to be committed; check the disk, then start the node again"
            )
        if not self._can_repair() or self._save is not None or self._is_lent or now < self._not_before:
            return False
        return not self._merge_or_save(0, now)

    def _can_repair(self) -> bool:
        damage = self._storage.damage
        return damage.needs_snapshot and self._machine.applied_index >= damage.needed_index

    def open(self) -> SnapshotReader | None:
        """Open the latest snapshot; None if it is damaged. Raises StorageError."""
        try:
            return self._storage.open_snapshot()
        except StorageError:
            if self._storage.damage.affects_snapshot:
                return None
            raise

    def open_for_follower(self) -> SnapshotReader | None:
        """Like `open`, and keep the entries after this snapshot for a while."""
        self.kept_log.snapshot_sent(self._saved_index)
        return self.open()

    # ---- requests ----------------------------------------------------------------------------------------------------

    def request(self, request: SnapshotRequest) -> None:
        self.requests.append(request)
        self._serve_requests()
        self._hurry_for_requests()

    def _hurry_for_requests(self) -> None:
        if self._save is not None:
            for request in self.requests:
                self._save.is_urgent = True
                if request.waits_for is not None:
                    request.waits_for(self._save)

    def _serve_requests(self) -> None:
        satisfied = [request for request in self.requests if request.index <= self._saved_index]
        self.requests = [request for request in self.requests if request.index > self._saved_index]
        for request in satisfied:
            try:
                response: SnapshotReader | str | None = self.open()
            except StorageError as error:
                response = short_reason(error)
            if response is None:
                self.requests.append(request)
            else:
                request.respond(response)

    def refuse_requests(self, reason: str) -> None:
        requests, self.requests = self.requests, []
        for request in requests:
            request.respond(reason)

    # ---- when to save ------------------------------------------------------------------------------------------------

    def _is_due(self, times: int = 1) -> bool:
        snapshot = self._storage.snapshot
        configuration = self._raft.log.configurations.latest
        if self._fraction_for[0] is not snapshot or self._fraction_for[1] is not configuration:
            self._fraction_for = snapshot, configuration
            self._fraction = self._own_fraction(configuration) if self._grows_with_others() else 1.0
        fraction = times * self._fraction
        policy = self._policy
        entries = self._machine.applied_index - (snapshot.last.index if snapshot else 0)
        growth = fraction * max(policy.log_bytes, self._storage.snapshot_bytes)
        if self._storage.damage.needs_snapshot:
            return self._can_repair()
        headroom = self.headroom
        if headroom.logged_bytes >= self._check_space_at:
            self._check_space_at = headroom.logged_bytes + _SPACE_CHECK_BYTES
            if self._is_due_for_space() and not self._frees_little():
                return not self._waits_for_transfer()
        if (
            headroom.incoming_bytes
            and headroom.fits_incoming(beside=0)
            and not headroom.fits_incoming(headroom.snapshot_size)
        ):
            return False  # the leader's snapshot needs the space, and will replace the log anyway
        apply_s = self._machine.activity.apply_cpu_s - self._saved_apply_s
        is_slow_to_replay = apply_s > fraction * self._apply_limit_s and headroom.fits_snapshot
        has_grown = self._growth >= growth or entries >= fraction * policy.log_entries
        is_needed = has_grown or is_slow_to_replay or headroom.awaits_save
        return entries > 0 and is_needed and not self._waits_for_transfer()

    def _frees_little(self) -> bool:
        """Whether a save that is due only for lack of space would free next to nothing, and a later one still fits."""
        headroom = self.headroom
        if self._has_shrunk() or not headroom.fits_incoming(beside=0):
            return False
        can_postpone = headroom.can_postpone_save(self._storage.held_bytes)
        return can_postpone and self.kept_log.freed_by_save(self._saved_index) < headroom.useful_bytes

    def _waits_for_transfer(self) -> bool:
        """Whether a save would have to end the transfer of a replaced snapshot, and a later one still fits."""
        held = self._storage.held_bytes
        headroom = self.headroom
        return held > 0 and headroom.needs_held_space(held, is_saving=True) and headroom.can_postpone_save(held)

    def _is_due_for_space(self) -> bool:
        """Whether to save before the log has reached its limit, because the disk is short or the state has shrunk."""
        if self._machine.applied_index <= self._saved_index:
            return False
        headroom = self.headroom
        is_short = headroom.is_disk_short or not headroom.fits_incoming(beside=0)
        return (is_short and self._growth >= LEAST_HEADROOM and headroom.fits_snapshot) or self._has_shrunk()

    def _has_shrunk(self) -> bool:
        """Whether a restart would need much more memory than the state takes now."""
        size = self._machine.total_bytes
        _, history_limit = self._machine.history_limits
        is_history_cut = (
            self._largest_history > 2 * history_limit + LEAST_HEADROOM and self._largest_size > size + LEAST_HEADROOM
        )
        return is_history_cut or self._largest_size > 1.5 * size + _LEAST_SHRINKAGE

    def _grows_with_others(self) -> bool:
        """Whether a save of this member may be due at the same time as those of others, because their logs grow from
        the same entry: it has no snapshot, or one that a leader has sent. In the second case, the log begins right
        after the snapshot. If the member has saved the snapshot itself, the log nearly always begins earlier
        (kept_log.py)."""
        return self._storage.snapshot is None or self._storage.previous() == self._storage.snapshot.last

    def _own_fraction(self, configuration: Configuration) -> float:
        """The fraction of the growth limits at which this member saves for the first time: 1/6, 3/6 or 5/6 if there are
        three members, 1 if there is one.

        A member that gets a leader's snapshot counts the growth from there. The leader saved this snapshot when the log
        had reached the leader's fraction, so this member saves when the log has reached the sum of both. With 1/3, 2/3
        and 3/3, this could be the fraction of a third member, which would then save at the same time.
        """
        members = sorted(configuration.members | {self._raft.id})
        return (members.index(self._raft.id) + 0.5) / len(members) if len(members) > 1 else 1.0

    # ---- how a save ends ---------------------------------------------------------------------------------------------

    def saved(self, result: SnapshotSaved) -> None:
        if result.save is not self._save:  # a leader's snapshot has been installed meanwhile
            result.writer.discard()
            return
        meta = result.save.meta
        used_bytes = self._used_bytes()
        self._storage.adopt_snapshot(meta, result.writer, self.kept_log.keep_from(meta.last.index, result.writer.size))
        self.headroom.expect_freed(used_bytes - self._used_bytes())
        self._raft.snapshot_saved(meta.last.index)
        self._end_save()
        self.saved_count += 1
        self._growth -= self._growth_in_save
        self._saved_apply_s = self._apply_s_in_save
        self._apply_limit_s = max(self._policy.apply_cpu_s, _APPLY_TO_SAVE * result.save.cpu_s)
        self._retry_after = self._policy.retry_after
        self._space_retry_after = _FIRST_SPACE_RETRY
        self._saver.clean()
        saved = f"its state after entry {meta.last.index}, in {self._storage.snapshot_bytes} bytes"
        self._note(f"has saved {saved}; its log begins with entry {self._storage.first_index()}")
        self.kept_log.report_dropped()
        had_shrunk = self._has_shrunk()
        frozen = result.save.state
        self._largest_size = max(frozen.total_bytes, self._machine.total_bytes)
        self._largest_history = max(frozen.history.size, self._machine.history.size)
        if had_shrunk and not self._has_shrunk():
            self._note("has shrunk its files, so a restart needs less memory")
        self._serve_requests()

    def _used_bytes(self) -> int:
        """The size of the files whose space is not available for the next snapshot."""
        storage = self._storage
        return storage.snapshot_bytes + storage.held_bytes + storage.log_bytes(storage.first_index())

    def failed(self, result: SnapshotFailed, now: float) -> None:
        if result.save is not self._save:
            return
        self._end_save()
        self._did_not_fit = result.save.expected_bytes + LEAST_HEADROOM > self.headroom.free_disk
        self.headroom.awaits_save = self._did_not_fit or result.lacked_space
        self._note_failure(result.reason, now)
        self.refuse_requests(f"the state could not be saved: {result.reason}")

    def _note_failure(self, reason: str, now: float) -> None:
        self.failed_count += 1
        self._check_space_at = 0
        wait = self._retry_after
        self._retry_after = min(2 * wait, self._policy.longest_retry)
        if self.headroom.awaits_save and not self._did_not_fit:
            wait = min(wait, self._space_retry_after)
            self._space_retry_after = 2 * wait
        self._not_before = now + wait
        # If the save was only for `requests`, it is not tried again, unless it has lacked space.
        retry = f"; tries again in {wait:g} s" if self._is_due() else ""
        slowdown = ", and slows down writes meanwhile" if retry and self.headroom.awaits_save else ""
        self._note(f"could not save its state ({reason}){retry}{slowdown}")

    def installed(self) -> None:
        """Cancel a save in progress, because a leader's snapshot has replaced the log and the machine's state."""
        if self._save is not None:
            self._save.is_needed = False
            self._save = None
        self._growth = 0
        self._saved_apply_s = self._machine.activity.apply_cpu_s
        self._is_lent = False
        self.headroom.awaits_save = False
        self._largest_size = self._machine.total_bytes
        self._largest_history = self._machine.history.size
        self.headroom.thaw()
        self._saver.clean()
        self._serve_requests()

    def _end_save(self) -> None:
        self._save = None
        self.headroom.thaw()
        self._machine.thaw()
