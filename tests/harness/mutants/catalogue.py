"""All mutants, and how to find one by its name.

Mutants cover the algorithm, storage, replica, state, authorization, the client's session and failover, prefetching, and
the rules for the states of a member and for founding a cluster. Other code has none: each patch has to follow every
change of its code.
"""

from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final

from tests.harness.mutants.access import ACCESS
from tests.harness.mutants.algorithm import ALGORITHM
from tests.harness.mutants.backlogs import BACKLOGS
from tests.harness.mutants.batching import BATCHING
from tests.harness.mutants.checks import CHECKS
from tests.harness.mutants.clients import CLIENTS
from tests.harness.mutants.damage import DAMAGE
from tests.harness.mutants.deadlines import DEADLINES
from tests.harness.mutants.durability import DURABILITY
from tests.harness.mutants.etcd import ETCD
from tests.harness.mutants.everyday_data import EVERYDAY_DATA
from tests.harness.mutants.failover import FAILOVER
from tests.harness.mutants.founding import FOUNDING
from tests.harness.mutants.incarnations import INCARNATIONS
from tests.harness.mutants.installing import INSTALLING
from tests.harness.mutants.limits import LIMITS
from tests.harness.mutants.liveness import LIVENESS
from tests.harness.mutants.membership import MEMBERSHIP
from tests.harness.mutants.mutant import Mutant
from tests.harness.mutants.operations import OPERATIONS
from tests.harness.mutants.priorities import PRIORITIES
from tests.harness.mutants.quorum_first import QUORUM_FIRST
from tests.harness.mutants.reads import READS
from tests.harness.mutants.replica import REPLICA
from tests.harness.mutants.replication import REPLICATION
from tests.harness.mutants.session import SESSION
from tests.harness.mutants.shared import SHARED
from tests.harness.mutants.slow_disks import SLOW_DISKS
from tests.harness.mutants.snapshots import SNAPSHOTS
from tests.harness.mutants.stalls import STALLS
from tests.harness.mutants.state import STATE
from tests.harness.mutants.states import STATES
from tests.harness.mutants.storage import STORAGE
from tests.harness.mutants.timeouts import TIMEOUTS
from tests.harness.mutants.transfers import TRANSFERS
from tests.harness.mutants.users import USERS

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
    *LIMITS,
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
