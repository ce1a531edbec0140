"""Configurations: which members belong to the cluster, as of each entry of the log (dissertation, 4.1).

A CONFIGURATION entry holds a whole configuration. A member uses the latest one in its log, committed or not, from the
moment it is appended. If the entry is replaced, the previous configuration is valid again. The configuration before the
first such entry comes from the command line of a founding member, or from a snapshot. For a member that has just
joined, it is empty.

A change adds or removes at most one voter. So every quorum of a configuration shares a voter with every quorum of the
next one.

docs/maintaining/formats.md has the encoded form, which is the same in the log, in messages and in snapshots.
"""

import re
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, replace
from itertools import pairwise
from operator import itemgetter
from typing import Final

from raftkv.core.raft.types import LOST_INCARNATION, NO_MEMBERS, Configuration, Entry, EntryKind

_TITLE: Final = "raftkv configuration 1"
_MEMBER: Final = re.compile(r"([0-9]{1,19}) (voter|learner) ([0-9]{1,19})(?:/((?:[0-9a-f]{2})*))?(?: (.*))?")
"""One member's line in an encoded configuration. The groups are the member's id, its kind, the index of the entry that
added it, the id of its data directory, and its address. All versions of raftkv must accept the same lines, or members
would use different configurations."""
_MAX_NUMBER: Final = (1 << 63) - 1
"""The largest index or member id. A node's command line and the client's command ADD accept no larger id."""


class MalformedConfiguration(ValueError):
    """The bytes are not an encoded configuration."""


def encode_configuration(configuration: Configuration) -> bytes:
    lines = [_TITLE]
    for member in sorted(configuration.members):
        kind = "voter" if member in configuration.voters else "learner"
        incarnation = f"/{configuration.incarnations[member].hex()}" if member in configuration.incarnations else ""
        if member in configuration.held:
            incarnation = "/"  # an empty incarnation marks a learner that is not promoted automatically
        address = configuration.addresses.get(member, "")
        lines.append(f"{member} {kind} {configuration.joined.get(member, 0)}{incarnation} {address}")
    return "\n".join(lines).encode()


def decode_configuration(data: bytes) -> Configuration:
    """The inverse of `encode_configuration`. Raises MalformedConfiguration."""
    try:
        title, *lines = data.decode().split("\n")
    except UnicodeDecodeError:
        raise MalformedConfiguration("not UTF-8") from None
    if title != _TITLE:
        raise MalformedConfiguration(f"it begins with {title[:40]!r}")
    members: dict[str, set[int]] = {"voter": set(), "learner": set()}
    addresses: dict[int, str] = {}
    joined: dict[int, int] = {}
    incarnations: dict[int, bytes] = {}
    held: set[int] = set()
    last = 0
    for line in lines:
        match = _MEMBER.fullmatch(line)
        if match is None or not last < int(match[1]) <= _MAX_NUMBER or int(match[3]) > _MAX_NUMBER:
            raise MalformedConfiguration(f"invalid member, or ids not in order: {line[:80]!r}")
        last = member = int(match[1])
        members[match[2]].add(member)
        if int(match[3]):
            joined[member] = int(match[3])
        if match[4]:
            incarnations[member] = bytes.fromhex(match[4])
        elif match[4] == "" and match[2] == "learner":
            held.add(member)
        if match[5]:
            addresses[member] = match[5]
    voters = frozenset(members["voter"])
    learners = frozenset(members["learner"])
    return Configuration(voters, learners, addresses, joined, incarnations, frozenset(held))


def describe_configuration(configuration: Configuration) -> str:
    """A configuration in one line: `1=10.0.0.1:50051 2=10.0.0.2:50051 (learner)`."""
    words = []
    for member in sorted(configuration.members):
        address = f"={configuration.addresses[member]}" if member in configuration.addresses else ""
        words.append(f"{member}{address}{' (learner)' if member in configuration.learners else ''}")
    return " ".join(words) or "nobody"


# ---- changes ---------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Add:
    """Add a member, as a learner; or change the address of an existing one."""

    member: int
    address: str
    is_held: bool = False
    """Whether a new member stays a learner until its promotion is requested."""
    is_new: bool = False
    """Whether to refuse the change if it would move an existing member."""

    def __str__(self) -> str:
        return f"member {self.member} is at {self.address}"


@dataclass(frozen=True, slots=True)
class Promote:
    """Make a learner a voter. It may vote only while it has the data directory whose random id is `incarnation`. If
    `incarnation` is empty, any directory will do."""

    member: int
    incarnation: bytes = b""
    is_requested: bool = False
    """Whether an operator has asked for the promotion. Then the leader checks that the learner has caught up, and names
    its incarnation."""

    def __str__(self) -> str:
        return f"member {self.member} has caught up and gets a vote"


@dataclass(frozen=True, slots=True)
class Remove:
    member: int

    def __str__(self) -> str:
        return f"member {self.member} is removed"


@dataclass(frozen=True, slots=True)
class Relocate:
    """Change the addresses of several members at once."""

    addresses: Mapping[int, str]
    """The new addresses, by member id. Ids that belong to no member are ignored."""

    def __str__(self) -> str:
        return "the members have new addresses"


@dataclass(frozen=True, slots=True)
class Bind:
    """Bind the votes of these voters to these incarnations (incarnations.py)."""

    incarnations: Mapping[int, bytes]

    def __str__(self) -> str:
        return ", ".join(
            f"member {member} has no vote until it is up to date"
            if incarnation == LOST_INCARNATION
            else f"member {member} votes with the data directory {incarnation.hex()[:8]}"
            for member, incarnation in sorted(self.incarnations.items())
        )


type Change = Add | Promote | Remove | Relocate | Bind


class ChangeRefused(Exception):
    """The configuration can't be changed like this, or not now. Nothing has been done."""

    def __init__(self, reason: str, try_again: bool = False) -> None:
        super().__init__(reason)
        self.try_again = try_again
        """Whether the reason is temporary."""


def changed(configuration: Configuration, change: Change, index: int) -> Configuration:
    """The configuration after a change whose entry will be at `index`. Raises ChangeRefused if it is impossible."""
    match change:
        case Relocate(addresses):
            moved = {member: address for member, address in addresses.items() if member in configuration.members}
            return replace(configuration, addresses={**configuration.addresses, **moved})
        case Bind(incarnations):
            return replace(configuration, incarnations={**configuration.incarnations, **incarnations})
        case Add(member, address, is_held, is_new):
            if is_new and (present := configuration.addresses.get(member, address)) != address:
                raise ChangeRefused(f"node {member} is at {present} already")
            return _added(configuration, member, address, is_held, index)
        case Promote(member, incarnation):
            if member not in configuration.learners:
                raise ChangeRefused(f"member {member} is not a learner")
            return replace(
                configuration,
                voters=configuration.voters | {member},
                learners=configuration.learners - {member},
                incarnations={**configuration.incarnations, member: incarnation}
                if incarnation
                else configuration.incarnations,
                held=configuration.held - {member},
            )
        case Remove(member):
            if member not in configuration.members:
                raise ChangeRefused(f"there is no member {member}")
            if configuration.voters == {member}:
                raise ChangeRefused(f"member {member} is the last one with a vote")
            return Configuration(
                configuration.voters - {member},
                configuration.learners - {member},
                {other: address for other, address in configuration.addresses.items() if other != member},
                {other: index for other, index in configuration.joined.items() if other != member},
                {other: incarnation for other, incarnation in configuration.incarnations.items() if other != member},
                configuration.held - {member},
            )


def _added(configuration: Configuration, member: int, address: str, is_held: bool, index: int) -> Configuration:
    for other, taken in configuration.addresses.items():
        if taken == address and other != member:
            raise ChangeRefused(f"address {address} is member {other}'s")
    addresses = {**configuration.addresses, member: address}
    if member in configuration.members:
        return replace(configuration, addresses=addresses)
    return replace(
        configuration,
        learners=configuration.learners | {member},
        addresses=addresses,
        joined={**configuration.joined, member: index},
        held=configuration.held | {member} if is_held else configuration.held,
    )


def differences(old: Configuration, new: Configuration) -> dict[str, list[int]]:
    """Return the members that an entry changes, by the kind of change. Kinds without members are left out.

    If `old` is empty, as at the first entry that a joining member gets, the result has only `members`.
    """
    if not old.members:
        return {"members": sorted(new.members)}
    stayed = old.members & new.members
    rebound = {member for member in old.voters & new.voters if old.incarnation_of(member) != new.incarnation_of(member)}
    suspended = {member for member in rebound if new.incarnation_of(member) == LOST_INCARNATION}
    restored = {member for member in rebound if old.incarnation_of(member) == LOST_INCARNATION}
    found: dict[str, Set[int]] = {
        "added": new.members - old.members,
        "promoted": new.voters - old.voters,
        "removed": old.members - new.members,
        "suspended": suspended,
        "restored": restored,
        "bound": {member for member in rebound - restored if not new.is_vacant(member)},
        "moved": {
            member for member in old.addresses.keys() & stayed if new.addresses.get(member) != old.addresses[member]
        },
    }
    return {kind: sorted(members) for kind, members in found.items() if members}


# ---- the history -----------------------------------------------------------------------------------------------------


class Configurations:
    """The configurations in a log, by the index of their entries."""

    def __init__(self, base: Configuration, base_index: int = 0) -> None:
        """`base`: the configuration as of entry `base_index`."""
        self._history = [(base_index, base)]
        self.latest_index, self.latest = base_index, base
        """`latest` is the configuration in use. `latest_index` is the index of its entry, or `base_index` if it is the
        base."""

    @property
    def previous(self) -> Configuration:
        """The configuration before the latest one, or the base if there is no other."""
        return self._history[-2:][0][1]

    @property
    def all(self) -> list[Configuration]:
        """The base and all later configurations, in their order."""
        return [configuration for _, configuration in self._history]

    def at(self, index: int) -> Configuration:
        """The configuration as of the entry at `index`, which must not be lower than the base's index."""
        return self._history[self._count_up_to(index) - 1][1]

    def committed(self, commit_index: int) -> tuple[int, Configuration]:
        """Like `at`, but also returns the index of the configuration's entry, and is safe from any thread. Returns
        NO_MEMBERS if a snapshot has just replaced that entry."""
        return next((found for found in self._history[::-1] if found[0] <= commit_index), (0, NO_MEMBERS))

    def count_after(self, index: int) -> int:
        """How many entries after `index` hold a configuration."""
        return len(self._history) - self._count_up_to(index)

    def changes_after(self, index: int) -> list[tuple[int, dict[str, list[int]]]]:
        """The index and the `differences` of each configuration after this entry."""
        history = self._history[self._count_up_to(index) - 1 :]
        return [(at, differences(old, new)) for (_, old), (at, new) in pairwise(history)]

    def append(self, entries: Iterable[Entry]) -> bool:
        """Add the configurations in these new entries of the log. Returns whether there were any."""
        before = self.latest_index
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION:
                try:
                    configuration = decode_configuration(entry.payload)
                except MalformedConfiguration:
                    continue  # every member ignores it; an exception here would stop all of them at every start
                self._history.append((entry.index, configuration))
                self.latest_index, self.latest = entry.index, configuration
        return self.latest_index != before

    def truncate(self, first: int) -> None:
        """Forget the configurations from entry `first` on, because the log has dropped these entries."""
        del self._history[self._count_up_to(first - 1) :]
        self.latest_index, self.latest = self._history[-1]

    def compact(self, index: int) -> None:
        """Forget the configurations before the one that `at(index)` returns."""
        del self._history[: self._count_up_to(index) - 1]

    def _count_up_to(self, index: int) -> int:
        """The number of configurations up to this entry, including the base."""
        return max(1, bisect_right(self._history, index, key=itemgetter(0)))
