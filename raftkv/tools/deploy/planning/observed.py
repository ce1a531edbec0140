"""The observed state from which a plan is made. The defaults describe a machine and a member that need no step."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Self

from raftkv.common.protocol.addresses import canonical
from raftkv.tools.deploy.folder import Description, Machine
from raftkv.tools.deploy.planning.steps import Step


@dataclass(frozen=True, slots=True)
class MachineState:
    """What a machine has reported, compared with its folder."""

    obstacle: str = ""
    """Why the machine must not be changed, and how to fix that; empty if it may be changed."""
    is_running: bool = True
    cluster_id: str = ""
    """The cluster id in its data directory; empty if it has no data."""
    has_files: bool = True
    lacks_only_settings: bool = False
    """Whether all of its files are up to date, apart from those with the node's settings."""
    changes: tuple[str, ...] = ()
    """What installing its folder would change, for people."""
    other_changes: tuple[str, ...] = ()
    """The entries of `changes` that concern neither the node's settings nor its program."""
    is_outdated: bool = False
    """Whether the running process has other settings or another program than it should."""
    is_prepared: bool = True
    """Whether it has the wanted package or image."""
    changes_settings: bool = False
    """Whether the folder has other settings than the running process."""
    changes_program: bool = False
    program_changes: tuple[str, ...] = ()
    """The installed and the wanted versions, for people."""
    why_broken: str = ""
    """Why the installed program does not run; empty if it does. A node that was started earlier may still serve."""
    is_repair: bool = False
    """Whether the wanted program only replaces a broken installation of the same raftkv, which needs no backup."""
    version: str = ""
    """The version of raftkv with which its node would start; empty if that is not known yet."""
    image_version: str = ""
    """The version that the tag of its folder's image names, if any."""

    @property
    def stays_broken(self) -> bool:
        """Whether the installed program does not run, and no package replaces it."""
        return bool(self.why_broken) and not self.changes_program


@dataclass(frozen=True, slots=True)
class MemberState:
    """What the leader and the member itself report about a member."""

    address: str = ""
    """The member's peer address; empty if it is not known."""
    is_learner: bool = False
    is_up: bool = True
    """Whether it is in contact with the leader."""
    has_vote: bool = True
    has_backlog: bool = False
    version: str = ""

    @property
    def votes(self) -> bool:
        """Whether it counts towards a majority now."""
        return self.is_up and self.has_vote and not self.is_learner


@dataclass(frozen=True, slots=True)
class ObservedState:
    """The folder, the machines and the members at one moment."""

    cluster: Description
    machines: Mapping[int, MachineState]
    """The reachable machines by id; a run holds their locks. A removed machine is listed only while its node is
    installed."""
    unreachable: Mapping[int, str] = field(default_factory=dict)
    """Machine id -> why the machine cannot be reached."""
    leader: int = 0
    members: Mapping[int, MemberState] = field(default_factory=dict)
    """The cluster's members by id; empty if there is no leader."""
    leaders_cluster_id: str = ""
    too_old: tuple[str, ...] = ()
    """For each member that runs a release before OLDEST_PEER_RELEASE, a text that says so."""
    state_version: int = 0
    """The highest version of the state machine that a member has reported for the cluster."""
    lease_s: float = 0.0
    unrevoked: frozenset[int] = frozenset()
    """The ids of removed machines with a certificate that the folder's revocation lists lack."""
    lockouts: tuple[str, ...] = ()
    """Warnings about recent clients that the folder's certificates would lock out."""
    notes: tuple[str, ...] = ()
    wants_backup: bool = True
    done: tuple[Step, ...] = ()
    """The steps that this run has taken. Only BACK_UP and AWAIT_VOTE depend on them, so a repeated run takes these two
    again."""

    @property
    def reached(self) -> list[tuple[Machine, MachineState]]:
        """The reachable machines with their states, except for removed ones."""
        return [(each, self.machines[each.id]) for each in self.cluster.members if each.id in self.machines]

    @property
    def voters(self) -> set[int]:
        """The ids of the voters, whether or not they are up."""
        return {id for id, member in self.members.items() if not member.is_learner}

    @property
    def voting(self) -> set[int]:
        """The ids of the voters that count towards a majority now."""
        return {id for id, member in self.members.items() if member.votes}

    @property
    def awaits_init(self) -> bool:
        """Whether `raftkv init` has not yet recorded a cluster in the folder."""
        return not self.cluster.cluster_id

    @property
    def has_upgraded_member(self) -> bool:
        """Whether a member already runs the wanted program."""
        return any(state.is_running and state.cluster_id and not state.changes_program for _, state in self.reached)

    def is_member(self, machine: Machine) -> bool:
        """Return whether the cluster has a member with this machine's id and address.

        Another copy of the folder may have given the same id to another machine.
        """
        if (member := self.members.get(machine.id)) is None:
            return False
        return not member.address or canonical(member.address) == canonical(machine.peer_address)

    def with_machine(self, id: int, **changes: Any) -> Self:
        """Return a copy in which these fields of a machine's state are changed."""
        return replace(self, machines={**self.machines, id: replace(self.machines[id], **changes)})

    def with_member(self, id: int, **changes: Any) -> Self:
        """Return a copy in which these fields of a member's state are changed. A missing member is added."""
        return replace(self, members={**self.members, id: replace(self.members.get(id, MemberState()), **changes)})
