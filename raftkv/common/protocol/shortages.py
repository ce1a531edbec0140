"""What the node, DOCTOR and BACKUP must agree on about a member that lacks memory, disk space or its directory."""

from collections.abc import Mapping
from typing import Final

from raftkv.common.system.units import show_bytes

COPIES_ON_DISK: Final = 3
"""The copies of the state that a disk must hold: the latest snapshot, the next one, and the log between them."""
LOG_RESERVE_BYTES: Final = 128 << 20
"""The free disk space that a member needs for its log, however small its state is. BACKUP refuses to leave it less, and
DOCTOR warns if it has less."""
SAME_FREE_BYTES: Final = 32 << 20
"""By how much two readings of one disk's free space may differ, since log segments are created and deleted between
them."""
NEARLY_FULL: Final = 0.8
"""From this share of the store's limit on, DOCTOR and --check warn."""
TOLERANCE: Final = 16
"""A limit is kept if it would change by at most 1/TOLERANCE of its value, so that few log entries are needed."""
RESTART_FIX: Final = "do a rolling restart, which returns the memory that deleted keys have left unusable"
DIRECTORY_DELETED: Final = (
    "has lost its data directory, which was deleted or moved to another disk, so its writes are no longer durable"
)
EXPORT_ADVICE: Final = "save the keys with `raftkv EXPORT > FILE` before you restart any node"
DIRECTORY_DELETED_ADVICE: Final = (
    "if a majority of the members still have their directories, restart this node with an empty one, and the leader "
    f"repairs it; otherwise {EXPORT_ADVICE}, also if you have moved the directory, which lacks the latest writes"
)
_NAMES: Final = {"memory": "memory", "disk": "disk space"}


def describe_shortage(shortage: Mapping[int, str]) -> str:
    """Name the scarce resource of each member, as in "the memory of members 1 and 2"."""
    parts = []
    for resource, name in _NAMES.items():
        if ids := [str(id) for id in sorted(shortage) if shortage[id] == resource]:
            members = f"members {', '.join(ids[:-1])} and {ids[-1]}" if ids[1:] else f"member {ids[0]}"
            parts.append(f"the {name} of {members}")
    return " and ".join(parts)


def shortage_fix(shortage: Mapping[int, str], setting: str, is_derived: bool) -> str:
    """Say how to get a higher limit. `is_derived`: the limit follows the machines, since `setting` is not set."""
    resources = " and ".join(name for resource, name in _NAMES.items() if resource in shortage.values())
    return f"add {resources}" + ("" if is_derived else f" before you raise {setting}")


def former_limit_fix(default: float) -> str:
    """Say how to undo the lowering of the store's limit."""
    return (
        f"to keep the former limit, set MAX_STATE_BYTES = {show_bytes(default)} on all members, which may then run out "
        "of memory or disk space"
    )


def is_overfull(limit: float, budget: float) -> bool:
    """Whether the store's limit clearly exceeds what the machines can hold, because the keys already do."""
    return 0 < budget + budget / TOLERANCE < limit
