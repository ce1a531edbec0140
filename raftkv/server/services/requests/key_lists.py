"""Finds the keys with a prefix, in short steps. In one step, a million keys would hold the interpreter's lock
for longer than an election timeout."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from raftkv.common.protocol.key_ranges import prefix_bounds
from raftkv.core.state.key_index import sorted_in_pieces
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.pauses import let_others_run
from raftkv.core.state.sorting import Sorter

_STEP_KEYS: Final = 2000
_SHORT_KEYS: Final = 100
"""A list with at most so many keys is sent at once, and does not wait behind the long lists of other clients."""


class KeyList(NamedTuple):
    read: Callable[[], list[bytes]]
    """Returns the sorted keys as they were during `find_keys`. It needs no lock."""
    takes_long: bool


def find_keys(sorter: Sorter, prefix: bytes, machine: StateMachine) -> KeyList:
    """Find the keys with a prefix. The caller holds the replica's lock."""
    start, end = prefix_bounds(prefix)
    if sorter.should_scan(machine, start, end):
        # Searching all keys is much faster than waiting for the sorter. Also, a client has only a few reads in flight,
        # so a list that waited for the sorter would delay the client's calls of `get` too.
        return KeyList(partial(keys_with_prefix, machine.all_keys(), prefix), takes_long=True)
    machine.forget_all_keys()
    if machine.index.count(start, end) > _SHORT_KEYS:
        frozen = machine.index.frozen(start, end)
        return KeyList(lambda: list(frozen.keys(start, end)), takes_long=True)
    keys = list(machine.index.keys(start, end))
    return KeyList(lambda: keys, takes_long=False)


def keys_with_prefix(keys: Sequence[bytes], prefix: bytes) -> list[bytes]:
    """Search unsorted keys, and sort those that have the prefix."""
    found: list[bytes] = []
    for begin in range(0, len(keys), _STEP_KEYS):
        if begin:
            let_others_run()
        found += [key for key in keys[begin : begin + _STEP_KEYS] if key.startswith(prefix)]
    return sorted_in_pieces(found, let_others_run)
