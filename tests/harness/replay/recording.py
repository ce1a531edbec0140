"""Collects the logs that tests apply to state machines in this process, or write to real nodes."""

import os
from contextlib import suppress
from dataclasses import dataclass, field
from functools import wraps
from operator import attrgetter
from weakref import WeakKeyDictionary

import pytest

from raftkv.core.raft.types import Entry
from raftkv.core.replica.storage_reader import StorageReader
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import encode
from raftkv.core.storage.interface import StorageError
from raftkv.testing import RaftCluster
from tests.support.compiled import IS_COMPILED
from tests.support.standalone import StandaloneCluster

ASSIGNABLE = ("cluster_version", "max_state_bytes", "time_ms")
"""The fields of a state machine that tests set directly, instead of applying an entry."""
_fields_of = attrgetter(*ASSIGNABLE)
MAX_ENTRIES = 20_000
MAX_BYTES = 64 << 20
"""A log ends at these limits. Only load tests reach them, whose further entries repeat the same operations."""


def _current_test():
    return os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]


@dataclass(eq=False)
class Log:
    origin: str
    """Where the entries come from, for the report."""
    snapshot: bytes = b""
    """The state before the first entry, unless that is the empty state."""
    entries: list[Entry] = field(default_factory=list)
    assigned: dict[int, dict[str, int]] = field(default_factory=dict)
    """Position in `entries` -> the fields that the test has set before that entry."""
    size: int = 0
    """The bytes of the state before the first entry, and of the entries."""

    @classmethod
    def after(cls, state, origin):
        """Return a log that begins with this state."""
        log = cls(origin, size=state.state_bytes)
        if not log.is_full:
            log.snapshot = b"".join(encode(state, b""))
        return log

    @property
    def is_full(self):
        return len(self.entries) >= MAX_ENTRIES or self.size >= MAX_BYTES

    def append(self, entry):
        self.entries.append(entry)
        self.size += len(entry.payload)


class Recorder:
    """Records the logs of all state machines and clusters until `close`."""

    def __init__(self):
        self._pending = {}
        """Log with new entries -> the test that has begun it. Any thread adds to it."""
        self._patch = pytest.MonkeyPatch()
        if not IS_COMPILED:  # the methods of a compiled class can't be replaced
            self._record_machines()
        self._record_clusters()

    def close(self):
        self._patch.undo()

    def take_logs(self, test=None):
        """Return the logs that have got entries since they were last taken. With `test`, only those that it began."""
        logs = [log for log, begun_by in self._pending.copy().items() if test in (None, begun_by)]
        for log in logs:
            del self._pending[log]
        return logs

    def _record_machines(self):
        apply = StateMachine.apply
        restore = StateMachine.restore
        by_machine = WeakKeyDictionary()
        last_fields = WeakKeyDictionary()
        initial_fields = _fields_of(StateMachine())

        def apply_and_record(machine, entry):
            fields = _fields_of(machine)
            results = apply(machine, entry)
            log = by_machine.get(machine) or by_machine.setdefault(machine, Log(_current_test()))
            if log.is_full:
                return results
            if fields != (last := last_fields.get(machine, initial_fields)):
                changes = zip(ASSIGNABLE, fields, last, strict=True)
                log.assigned[len(log.entries)] = {name: value for name, value, old in changes if value != old}
            last_fields[machine] = _fields_of(machine)
            log.append(entry)
            self._pending[log] = log.origin
            return results

        def record_and_restore(machine, state):
            by_machine[machine] = Log.after(state, _current_test())
            restore(machine, state)
            last_fields[machine] = _fields_of(machine)

        self._patch.setattr(StateMachine, "apply", apply_and_record)
        self._patch.setattr(StateMachine, "restore", record_and_restore)

    def _record_clusters(self):
        close_temporary = RaftCluster.close
        close_standalone = StandaloneCluster.close

        def record(cluster):
            if log := _log_of(cluster):
                self._pending[log] = _current_test()

        @wraps(close_temporary)  # test_interface.py checks its signature
        def record_and_close(cluster):
            try:
                if cluster._owner == os.getpid():  # neither closed already, nor the cluster of a fork's parent
                    cluster.close_clients()
                    for node in cluster.nodes:
                        node.kill()
                    record(cluster)
            finally:
                close_temporary(cluster)  # this deletes the directories

        def close_and_record(cluster):
            close_standalone(cluster)
            record(cluster)

        self._patch.setattr(RaftCluster, "close", record_and_close)
        self._patch.setattr(StandaloneCluster, "close", close_and_record)


def _log_of(cluster):
    """Return the longest log that can be read. Tests also leave directories that are missing, damaged or in use."""
    origin = f"the cluster that ended with {_current_test()}"
    logs = []
    for node in cluster.nodes:
        with suppress(StorageError, OSError), StorageReader(node.data_dir) as reader:
            state = reader.load_snapshot().freeze()
            log = Log.after(state, origin) if state.applied_index else Log(origin)
            for entry in reader.committed_entries():
                if log.is_full:
                    return log
                log.append(entry)
            logs.append(log)
    return max(logs, key=lambda log: len(log.entries), default=None)
