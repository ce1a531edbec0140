"""What the node, DOCTOR and BACKUP must agree on about a member that is short of memory or disk space."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

LOG_RESERVE_BYTES: Final = 128 << 20
"""The free disk space that a member needs for its log, however small its state is. BACKUP refuses to leave it less, and
DOCTOR warns if it has less."""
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
