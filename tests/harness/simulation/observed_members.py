"""The checks' record of each member's durable state, and of the committed entries and configurations."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace

from raftkv.core.raft.configuration import Configurations
from raftkv.core.raft.tracker.lease import LeaderLease
from raftkv.core.raft.types import (
    LOST_INCARNATION,
    NO_INCARNATION,
    NO_MEMBERS,
    ORIGIN,
    Configuration,
    Entry,
    HardState,
    LogPosition,
)
from raftkv.core.replica.replica import Replica
from tests.harness.simulation.etcd.committed import CommittedChanges
from tests.harness.simulation.world import Clock, World


def incarnation_of(member: int, disk: int) -> bytes:
    """The incarnation id of the data directory on this disk of the member."""
    return bytes([member, disk + 1]) * 8


@dataclass(frozen=True, slots=True)
class UnfinishedPersist:
    """An unfinished call of `persist`. A crash may leave it done, partly done or not done."""

    hard_state: HardState | None
    entries: Sequence[Entry]
    commit_index: int
    term_before: int
    """The durable term before this call."""


@dataclass(frozen=True, slots=True)
class UnfinishedAdoption:
    """An unfinished call of `adopt_snapshot` or `install_snapshot`."""

    last: LogPosition
    log: list[Entry]
    """The durable log afterwards, including the entries that the snapshot replaces."""


@dataclass(frozen=True, slots=True)
class Forgotten:
    """What a member had made durable before its directory was put back to an older copy."""

    term: int
    log: list[Entry]
    promised_until: float
    """When its last promise to a leader ends at the latest, in true time; 0 if the copy knows of one as long."""


@dataclass(slots=True)
class View:
    """What the checks know of one member."""

    clock: Clock
    disk: int = 0
    """The number of its disk; the first is 0."""
    durable: list[Entry] = field(default_factory=list)
    """The whole log, including the entries that a snapshot replaces."""
    snapshot_index: int = 0
    """The last index of the durable snapshot; 0: there is none."""
    hard_state: HardState = HardState()  # noqa: RUF009 (it is frozen)
    commit_remembered: int = 0
    commit_marked: int = 0
    """The highest index that it has written to its commit mark, which a power loss may undo."""
    stored_index: int | None = None
    """Where its log ended when it had noticed that its directory is deleted; None: it has not."""
    under_way: UnfinishedPersist | UnfinishedAdoption | None = None
    has_run: bool = False
    """Whether a process has started on this disk."""
    is_lost: bool = False
    """The disk was wiped or damaged while others may have counted on it."""
    forgotten: list[Forgotten] = field(default_factory=list)
    """One for each rollback."""
    is_excused: bool = False
    """It was rolled back, and no leader has taken its vote away for that. So it may cause the loss of a write."""
    # Of the present process:
    replica: Replica | None = None
    term: int = 0
    commit_index: int = 0
    applied_index: int = 0
    leads_term: int = 0
    """The last term that it led."""
    matches: dict[int, int] = field(default_factory=dict)
    lease: LeaderLease | None = None

    def has_had(self, position: LogPosition) -> bool:
        """Whether the entry is durable, or was so until a rollback."""
        logs = [self.durable, *(before.log for before in self.forgotten)]
        return any(len(log) >= position.index and log[position.index - 1].term == position.term for log in logs)

    @property
    def is_behind_itself(self) -> bool:
        """Whether its term or log is older than before a rollback."""
        return any(
            self.hard_state.term < before.term or last_of(self.durable) < last_of(before.log)
            for before in self.forgotten
        )


def last_of(log: Sequence[Entry]) -> LogPosition:
    return log[-1].position if log else ORIGIN


class ObservedMembers:
    def __init__(self, world: World, trusts_clocks: bool) -> None:
        """`trusts_clocks`: the clocks drift no more than the settings assume, so leases must exclude one another."""
        self._world = world
        self._trusts_clocks = trusts_clocks
        self.elected: Callable[[int], None] = lambda member: None
        """Called with the winner of each election."""
        self.broke_promise: Callable[[str], None] = lambda what: None
        """Called when a member does what it would not have done without a rollback. These checks can't go on then."""
        self._views: dict[int, View] = {}
        self._other_disks: dict[tuple[int, int], View] = {}
        """(member, disk) -> what was known of the member with that disk."""
        self._leaders: dict[int, int] = {}
        """Term -> its leader."""
        self._votes: dict[tuple[int, int, int], int] = {}
        """(voter, its disk, term) -> the candidate."""
        self.configuration = NO_MEMBERS
        """The last committed configuration; before the first, the founding one."""
        self.entries: dict[tuple[int, int], tuple[int, Entry]] = {}
        """(index, term) -> the term of the entry before, and the entry."""
        self.committed: list[Entry] = []
        """Every entry that any member has considered committed. It must stay committed."""
        self.unstored: set[int] = set()
        """The indexes of the entries that were committed only thanks to deleted directories."""
        self.committed_in: dict[int, int] = {}
        """Index -> the term of the first member that considered it committed; the entry's own term if none was seen."""
        self._released: set[tuple[int, int]] = set()
        """(member, term): it has sent TimeoutNow, so it must not hold a lease in that term."""
        self.digests: dict[int, bytes] = {}
        self._executed: dict[bytes, int] = {}
        """A written value -> the index of the entry that wrote it. No value is written twice."""
        self._sizes: dict[int, int] = {}
        """Index -> the size of the state after that entry."""
        self._executed_to = 0
        self.committed_changes: CommittedChanges | None = None
        """Gets each committed entry once, in order, when the first member applies it."""

    def watch(self, member: int, clock: Clock) -> None:
        """Add a member with this clock."""
        self._views[member] = View(clock)

    def view(self, member: int) -> View:
        return self._views[member]

    def next_disk(self, member: int) -> int:
        """The number that the member's next new disk gets."""
        return 1 + max([self._views[member].disk, *(number for other, number in self._other_disks if other == member)])

    def wiped(self, member: int, is_lost: bool = False) -> int:
        """The member gets an empty disk, with which it is another member. Returns the disk's number."""
        disk = self.next_disk(member)
        self._views[member].is_lost = is_lost
        self._other_disks[member, disk] = View(self._views[member].clock, disk)
        self.exchanged(member, disk)
        return disk

    def exchanged(self, member: int, disk: int) -> None:
        """The member gets another of its disks, with what it knew when it had that."""
        present = self._views[member]
        assert present.replica is None, "it is off"
        self._other_disks[member, present.disk] = present
        self._views[member] = self._other_disks.pop((member, disk))
        for view in self._views.values():
            view.matches.pop(member, None)

    def copy_of(self, member: int) -> View:
        """What is known of the member's disk now, for `rolled_back`."""
        view = self._views[member]
        return replace(view, durable=list(view.durable), replica=None)

    def rolled_back(self, member: int, copy: View) -> None:
        """The member, which is off, has an older copy of its directory now."""
        view = self._views[member]
        log, state, begun = view.durable, view.hard_state, view.under_way
        promise = (
            state.longest_promise_ms / 1000 if state.longest_promise_ms > copy.hard_state.longest_promise_ms else 0
        )
        assert begun is None, "what it has made durable is known"
        forgotten = Forgotten(state.term, log, self._world.now + 2 * promise if promise else 0.0)
        self._views[member] = replace(
            copy, durable=list(copy.durable), forgotten=[*view.forgotten, forgotten], is_excused=True
        )

    def disk_of(self, member: int) -> int:
        """The number of the disk with which the member belongs to the cluster; otherwise of the disk that it has."""
        return self._meant(self.configuration, member).disk

    def is_healed(self) -> bool:
        """Whether the committed configuration gives each voter's vote to the disk that it has."""
        voters, incarnations = self.configuration.voters, self.configuration.incarnations
        return len(voters) == 1 or all(incarnations.get(m) == incarnation_of(m, self._views[m].disk) for m in voters)

    def configurations(self) -> list[Configuration]:
        """The last committed configuration, and those that may still be committed."""
        return [self.configuration, *self._uncommitted()]

    def _meant(self, configuration: Configuration, member: int) -> View:
        """The member with the disk that has its vote in this configuration; if none has, with its present disk."""
        disk = configuration.incarnation_of(member)
        if not disk and member in configuration.voters and member not in configuration.joined:
            disk = incarnation_of(member, 0)
        return self._with_disk(member, disk)

    def _with_disk(self, member: int, incarnation: bytes) -> View:
        """The member with this disk; with its present one if no disk is named."""
        present = self._views[member]
        if incarnation in (b"", NO_INCARNATION, LOST_INCARNATION, incarnation_of(member, present.disk)):
            return present
        return self._other_disks[member, next(n for n in range(255) if incarnation_of(member, n) == incarnation)]

    def _with_votes(self, configuration: Configuration) -> dict[int, View]:
        """Each member with the disk that has its vote. Those whose votes are vacant are left out."""
        return {m: self._meant(configuration, m) for m in self._views if not configuration.is_vacant(m)}

    def perhaps_members(self) -> set[int]:
        """The members of the last committed configuration, and of any that may still be committed."""
        found = set(self.configuration.members)
        for configuration in self._uncommitted():
            found |= configuration.members
        return found

    def _uncommitted(self) -> list[Configuration]:
        """The configurations behind the committed entries of any log."""
        found, committed = [], len(self.committed)
        for view in self._views.values():
            log = Configurations(NO_MEMBERS, committed)
            log.append(entry for entry in view.durable[committed:])
            raft = view.replica.raft if view.replica is not None else None
            if raft is not None and raft.log.configurations.latest_index > committed:
                found.append(raft.configuration)
            if log.latest_index > committed:
                found.append(log.latest)
        return found

    def _holders_of(self, position: LogPosition, configuration: Configuration) -> list[int]:
        """The members on whose disks an entry is durable, each with the disk that has its vote."""
        return [member for member, view in self._with_votes(configuration).items() if view.has_had(position)]

    def _is_kept(self, entry: Entry) -> bool:
        """Whether a committed entry is durable on a majority now."""
        return any(
            is_majority(configuration.voters, self._holders_of(entry.position, configuration))
            for configuration in self.configurations()
        )


def is_majority(voters: Collection[int], members: Collection[int]) -> bool:
    """Counted here, since the algorithm's own function may have the bug."""
    return 2 * len(set(voters) & set(members)) > len(voters)
