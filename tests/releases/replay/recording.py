"""Collects the logs that tests apply to state machines in this process, or write to real nodes."""

import os
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from weakref import WeakKeyDictionary

import pytest

from raftkv.raft.types import Entry
from raftkv.replica.storage_reader import StorageReader
from raftkv.state.machine import StateMachine
from raftkv.state.snapshot_format import encode
from raftkv.testing import RaftCluster
from tests.support.compiled import IS_COMPILED
from tests.support.standalone import StandaloneCluster

ASSIGNABLE = ("cluster_version", "max_state_bytes", "time_ms")
"""The fields of a state machine that tests set directly, instead of applying an entry."""


def _current_test():
    return os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]


@dataclass
class Log:
    origin: str
    """Where the entries come from, for the report."""
    snapshot: bytes = b""
    """The state before the first entry, unless that is the empty state."""
    entries: list[Entry] = field(default_factory=list)
    assigned: dict[int, dict[str, int]] = field(default_factory=dict)
    """Position in `entries` -> the fields that the test has set before that entry."""


@contextmanager
def recorded_logs(version):
    """Yield a list that gets the block's logs. Their snapshots have at most this version of the state machine."""
    logs = []
    with pytest.MonkeyPatch.context() as patch:
        if not IS_COMPILED:  # the methods of a compiled class can't be replaced
            _record_machines(patch, logs, version)
        for cluster_type in (RaftCluster, StandaloneCluster):
            _record_clusters(patch, logs, version, cluster_type)
        yield logs


def _record_machines(patch, logs, version):
    apply = StateMachine.apply
    restore = StateMachine.restore
    by_machine = WeakKeyDictionary()
    last_fields = WeakKeyDictionary()
    initial_fields = _fields_of(StateMachine())

    def begin_log(machine, snapshot):
        by_machine[machine] = Log(_current_test(), snapshot)
        logs.append(by_machine[machine])

    def apply_and_record(machine, entry):
        assigned = dict(_fields_of(machine) - last_fields.get(machine, initial_fields))
        results = apply(machine, entry)
        last_fields[machine] = _fields_of(machine)
        if machine not in by_machine:
            begin_log(machine, b"")
        log = by_machine[machine]
        if "cluster_version" in assigned:
            assigned["cluster_version"] = min(assigned["cluster_version"], version)
        if assigned:
            log.assigned[len(log.entries)] = assigned
        log.entries.append(entry)
        return results

    def record_and_restore(machine, state):
        begin_log(machine, _snapshot_of(state, version))
        restore(machine, state)
        last_fields[machine] = _fields_of(machine)

    patch.setattr(StateMachine, "apply", apply_and_record)
    patch.setattr(StateMachine, "restore", record_and_restore)


def _fields_of(machine):
    return {(name, getattr(machine, name)) for name in ASSIGNABLE}


def _record_clusters(patch, logs, version, cluster_type):
    close = cluster_type.close
    pid = os.getpid()

    def record_and_close(cluster):
        try:
            if os.getpid() == pid:  # a fork must not kill its parent's nodes
                cluster.close_clients()
                for node in cluster.nodes:
                    node.kill()
                found = [_log_in(node.data_dir, version) for node in cluster.nodes if node.data_dir.exists()]
                if found:
                    logs.append(max(found, key=lambda log: len(log.entries)))
        finally:
            close(cluster)

    patch.setattr(cluster_type, "close", record_and_close)


def _log_in(directory, version):
    with StorageReader(directory) as reader:
        state = reader.load_snapshot().freeze()
        snapshot = _snapshot_of(state, version) if state.applied_index else b""
        return Log(f"the cluster that ended with {_current_test()}", snapshot, [*reader.committed_entries()])


def _snapshot_of(state, version):
    return b"".join(encode(replace(state, cluster_version=min(state.cluster_version, version)), b""))
