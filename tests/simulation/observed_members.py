"""The checks' record of each member's durable state, and of the committed entries and configurations."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field

from raftkv.raft.configuration import Configurations
from raftkv.raft.tracker.lease import Lease
from raftkv.raft.types import LOST_DISK, NO_DISK, NO_MEMBERS, Configuration, Entry, HardState, LogPosition
from raftkv.replica.replica import Replica
from tests.simulation.etcd.committed import CommittedChanges
from tests.simulation.world import Clock, World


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
    under_way: UnfinishedPersist | UnfinishedAdoption | None = None
    # Of the present process:
    replica: Replica | None = None
    term: int = 0
    commit_index: int = 0
    applied_index: int = 0
    leads_term: int = 0
    """The last term that it led."""
    matches: dict[int, int] = field(default_factory=dict)
    lease: Lease | None = None


class ObservedMembers:
    def __init__(self, world: World, trusts_clocks: bool) -> None:
        """`trusts_clocks`: the clocks drift no more than the settings assume, so leases must exclude one another."""
        self._world = world
        self._trusts_clocks = trusts_clocks
        self.elected: Callable[[int], None] = lambda member: None
        """Called with the winner of each election."""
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
        self.committed_in: dict[int, int] = {}
        """Index -> the term of the first member that considered it committed; the entry's own term if none was seen."""
        self._released: set[tuple[int, int]] = set()
        """(member, term): it has sent TimeoutNow, so it must not hold a lease in that term."""
        self._digests: dict[int, bytes] = {}
        self._executed: dict[bytes, int] = {}
        """A written value -> the index of the entry that wrote it. No value is written twice."""
        self._executed_to = 0
        self.committed_changes: CommittedChanges | None = None
        """Gets each committed entry once, in order, when the first member applies it."""

    def watch(self, member: int, clock: Clock) -> None:
        """Add a member with this clock."""
        self._views[member] = View(clock)

    def wiped(self, member: int) -> int:
        """The member gets an empty disk, with which it is another member. Returns the disk's number."""
        disk = 1 + max([self._views[member].disk, *(number for other, number in self._other_disks if other == member)])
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

    def disk_of(self, member: int) -> int:
        """The number of the disk with which the member belongs to the cluster; otherwise of the disk that it has."""
        return self._meant(self.configuration, member).disk

    def old_disk(self, member: int) -> int:
        """The latest disk that the member had and has no longer."""
        return max(number for other, number in self._other_disks if other == member)

    def _meant(self, configuration: Configuration, member: int) -> View:
        """The member with the disk that has its vote in this configuration; if none has, with its present disk."""
        disk = configuration.disk_of(member)
        if not disk and member in configuration.voters and member not in configuration.joined:
            disk = incarnation_of(member, 0)
        return self._with_disk(member, disk)

    def _with_disk(self, member: int, incarnation: bytes) -> View:
        """The member with this disk; with its present one if no disk is named."""
        present = self._views[member]
        if incarnation in (b"", NO_DISK, LOST_DISK, incarnation_of(member, present.disk)):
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
        logs = {member: view.durable for member, view in self._with_votes(configuration).items()}
        index, term = position.index, position.term
        return [member for member, log in logs.items() if len(log) >= index and log[index - 1].term == term]

    def _is_kept(self, entry: Entry) -> bool:
        """Whether a committed entry is durable on a majority now."""
        return any(
            is_majority(configuration.voters, self._holders_of(entry.position, configuration))
            for configuration in [self.configuration, *self._uncommitted()]
        )


def is_majority(voters: Collection[int], members: Collection[int]) -> bool:
    """Counted here, since the algorithm's own function may have the bug."""
    return 2 * len(set(voters) & set(members)) > len(voters)
