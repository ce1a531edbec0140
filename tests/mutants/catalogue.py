"""All mutants, and how to find one by its name.

Mutants cover the algorithm, storage, replica, state, authorization, the client's session and failover, prefetching, and
the rules for the states of a member and for founding a cluster. Other code has none: each patch has to follow every
change of its code.
"""

from __future__ import annotations

from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final

from tests.mutants.access import ACCESS
from tests.mutants.algorithm import ALGORITHM
from tests.mutants.backlogs import BACKLOGS
from tests.mutants.batching import BATCHING
from tests.mutants.checks import CHECKS
from tests.mutants.clients import CLIENTS
from tests.mutants.damage import DAMAGE
from tests.mutants.deadlines import DEADLINES
from tests.mutants.durability import DURABILITY
from tests.mutants.etcd import ETCD
from tests.mutants.everyday_data import EVERYDAY_DATA
from tests.mutants.failover import FAILOVER
from tests.mutants.founding import FOUNDING
from tests.mutants.incarnations import INCARNATIONS
from tests.mutants.installing import INSTALLING
from tests.mutants.liveness import LIVENESS
from tests.mutants.membership import MEMBERSHIP
from tests.mutants.mutant import Mutant
from tests.mutants.operations import OPERATIONS
from tests.mutants.priorities import PRIORITIES
from tests.mutants.quorum_first import QUORUM_FIRST
from tests.mutants.reads import READS
from tests.mutants.replica import REPLICA
from tests.mutants.replication import REPLICATION
from tests.mutants.session import SESSION
from tests.mutants.shared import SHARED
from tests.mutants.slow_disks import SLOW_DISKS
from tests.mutants.snapshots import SNAPSHOTS
from tests.mutants.stalls import STALLS
from tests.mutants.state import STATE
from tests.mutants.states import STATES
from tests.mutants.storage import STORAGE
from tests.mutants.timeouts import TIMEOUTS
from tests.mutants.transfers import TRANSFERS
from tests.mutants.users import USERS

MUTANTS: Final = (
    *DURABILITY,
    *REPLICATION,
    *SNAPSHOTS,
    *INSTALLING,
    *CHECKS,
    *MEMBERSHIP,
    *INCARNATIONS,
    *LIVENESS,
    *PRIORITIES,
    *BACKLOGS,
    *SLOW_DISKS,
    *STALLS,
    *STATES,
    *FOUNDING,
    *READS,
    *TRANSFERS,
    *TIMEOUTS,
    *CLIENTS,
    *SESSION,
    *FAILOVER,
    *EVERYDAY_DATA,
    *BATCHING,
    *OPERATIONS,
    *DEADLINES,
    *SHARED,
    *ETCD,
    *USERS,
    *ACCESS,
    *QUORUM_FIRST,
    *ALGORITHM,
    *STORAGE,
    *DAMAGE,
    *REPLICA,
    *STATE,
)


def find(names: Sequence[str]) -> list[Mutant]:
    """The mutants whose names begin with one of `names`, or match it as a pattern with `*`; all if there are no names.

    Raises LookupError for a name that no mutant matches.
    """
    chosen = {mutant.name for name in names for mutant in _matching(name)}
    return [mutant for mutant in MUTANTS if not names or mutant.name in chosen]


def _matching(name: str) -> list[Mutant]:
    found = [mutant for mutant in MUTANTS if mutant.name.startswith(name) or fnmatchcase(mutant.name, name)]
    if not found:
        raise LookupError(f"there is no mutant {name!r}: --list shows them all")
    return found
