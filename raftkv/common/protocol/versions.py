"""The versions of the state machine, and the gate that decides whether a cluster may use the features of one.

    6   raftkv 0.1.0 (9add7d6282dd). A cluster whose log records no version may use this one
    7   raftkv 1.0.0: learners that are promoted only on request; the schemes of the members' peer URLs
    8   raftkv 1.1.0: operations for times to live, locks and queues
    9   raftkv 1.2.0: deadlines, quotas, priorities and expiry of jobs, and entries that several sessions share
    10  raftkv 1.3.0: the deadlines' clock tells a correction of the wall clocks from an outage
    11  raftkv 2.0.0: ordering keys and pauses of queues; a name is either a plain lock or a shared one
    12  raftkv 3.0.0: writes that a lock guards; started jobs; limits and kept results of queues; takes by prefix

A new operation raises the version by its row in operations.py.

Each follower reports its version to the leader. Once all have reported a new version, the leader records it in the
log, and only then uses its features. A program that finds a later version there stops before it applies any of them.
OLDEST_PEER_VERSION needs no reports, and a new cluster does not wait for a founder that has never responded
(node/settings.py).
"""

import re
from collections.abc import Iterable
from typing import Final

from raftkv.common.protocol.operations import OPERATIONS
from raftkv.version import __version__

OLDEST_PEER_RELEASE: Final = "2.0.0"
"""The oldest release that other members may run. Members of earlier ones are refused (peers/transport/old_peers.py).
Their data directories still work."""
OLDEST_PEER_VERSION: Final = 11
"""The version of OLDEST_PEER_RELEASE, by which members recognize earlier releases. A leader records it at once if the
log has a lower one."""
OLDEST_VERSION: Final = 6
QUEUES_VERSION: Final = 8
DEADLINES_VERSION: Final = 9
GROUPS_VERSION: Final = 9
QUOTAS_VERSION: Final = 9
CORRECTIONS_VERSION: Final = 10
ORDER_VERSION: Final = 11
LOCK_KINDS_VERSION: Final = 11
GUARDS_VERSION: Final = 12
STARTED_VERSION: Final = 12
LIMITS_VERSION: Final = 12
RESULTS_VERSION: Final = 12
PIPELINED_GRANTS_VERSION: Final = 12
_VERSIONS_OF_EFFECTS: Final = (CORRECTIONS_VERSION, LIMITS_VERSION, *(row.version for row in OPERATIONS.values()))
STATE_VERSION: Final = max(_VERSIONS_OF_EFFECTS)
"""The latest version that this program can apply."""
_FIRST_RELEASES: Final = {11: "2.0.0", 12: "3.0.0"}
"""For each version from OLDEST_PEER_VERSION on, the first release that can apply it."""

WAY_FORWARD: Final = f"upgrade all members to {OLDEST_PEER_RELEASE} first, or to {__version__} while all are stopped"
TOO_OLD: Final = (
    f"is older than raftkv {OLDEST_PEER_RELEASE}, the oldest release that {__version__} works with: {WAY_FORWARD}"
)
"""The rest of the message about a node that is refused as too old. It follows the node's name."""


def version_key(version: str) -> tuple[tuple[int, ...], bool]:
    """Return a key that orders versions by their numbers, so that 1.10.0 follows 1.9.0. A pre-release comes before its
    release."""
    numbers = re.split(r"[^\d._]", version)[0]
    is_final = not version[len(numbers) :].startswith(("a", "b", "rc", "dev"))
    return tuple(map(int, re.findall(r"\d{1,9}", numbers))), is_final


def is_too_old(release: str) -> bool:
    """Whether a release, such as "1.1.0", is older than OLDEST_PEER_RELEASE. False if it is empty."""
    return _is_before(release, OLDEST_PEER_RELEASE)


def cannot_apply(release: str, state_version: int) -> bool:
    """Whether a release is known to lack this version of the state machine. False if `release` is empty."""
    needed = [first for version, first in _FIRST_RELEASES.items() if version <= state_version]
    return any(_is_before(release, first) for first in needed)


def _is_before(release: str, other: str) -> bool:
    return () < _major_and_minor(release) < _major_and_minor(other)


def _major_and_minor(release: str) -> tuple[int, ...]:
    numbers = version_key(release)[0]
    return numbers and (*numbers, 0)[:2]


def cluster_supports(version: int, recorded: int, reported: Iterable[int]) -> bool | None:
    """Whether all members can apply this version; None if that is not known yet. `recorded` is the version in the log,
    and `reported` has those of the followers that have responded. A report never lowers the recorded version:
    it may date from before the follower's upgrade, and a follower that really is older gets no entries."""
    if version <= max(recorded, OLDEST_VERSION):
        return True
    return False if any(each < version for each in reported) else None


def version_of_operations(recorded: int) -> int:
    """Return the lowest version that a member needs to apply all operations and clock entries that a log may contain if
    its recorded version is `recorded`."""
    return max((version for version in _VERSIONS_OF_EFFECTS if version <= recorded), default=0)


ETCD_VERSION: Final = "3.6.8"
"""The version of etcd that a member reports by default: the highest whose behaviour it matches, since installers
require a recent one. From 3.6.9 on, MemberList would have to require a login, and then Patroni before 4.1 could not
connect.
"""
