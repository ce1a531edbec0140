"""Rebuilds the state machine from a member's snapshot and log when the node starts."""

import logging
import time
from collections.abc import Callable

from raftkv.common.system.units import show_bytes
from raftkv.core.replica.saving import load_snapshot
from raftkv.core.state.hooks import NO_HOOKS, Hooks
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.sorting import replay
from raftkv.core.storage.interface import LogStorage
from raftkv.server.config.budget import peak_budget
from raftkv.server.node.sizing.memory import measure_memory

log = logging.getLogger("raftkv")


class DeferredHooks:
    """Hooks that do nothing until they have a `target`. A node replays its log before it builds its other parts, and
    can't replace the state machine's hooks afterwards, since the indexes keep the `pause` that they were built with."""

    def __init__(self) -> None:
        self.target = NO_HOOKS

    def for_machine(self) -> Hooks:
        return Hooks(
            lambda: self.target.pause(),
            lambda: self.target.before_compaction(),
            lambda: self.target.auth_changed(),
            lambda: self.target.session_observer(),
            lambda before, after: self.target.clock_advanced(before, after),
        )


def recover(
    storage: LogStorage,
    progress: Callable[[int, int], None],
    hooks: Hooks = NO_HOOKS,
    warn: Callable[[str], None] = log.warning,
) -> StateMachine:
    """Return the state machine with all entries up to the storage's commit index applied. `progress` gets the number
    of entries replayed so far, and that of all entries to replay. `warn` gets a line before the state outgrows the
    memory, since a node that the system kills can say nothing."""
    memory = measure_memory()
    budget = peak_budget(memory)
    if has_warned := storage.snapshot_bytes > budget:
        warn(_out_of_memory(memory.limit))
    machine = StateMachine(hooks)
    load_snapshot(storage, machine)
    total = storage.commit_index - machine.applied_index  # the snapshot contains the earlier entries
    began = time.thread_time()
    for done in replay(machine, storage.replay()):
        progress(done, total)
        if not has_warned and machine.largest_bytes > budget:
            has_warned = True
            warn(_out_of_memory(memory.limit))
    machine.activity.apply_cpu_s = time.thread_time() - began
    return machine


def _out_of_memory(memory: int) -> str:
    return (
        f"loads more keys and history than its {show_bytes(memory)} of memory can hold; if it is killed, start the "
        'members once with more memory and RAFTKV_MAX_HISTORY_BYTES=16MiB, until each logs "has shrunk its files"'
    )
