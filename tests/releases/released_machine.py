"""Prints the table of operations, and what the entries on standard input do. It runs with any release from 1.1.0 on."""

import hashlib
import json
import sys
from dataclasses import replace

from raftkv.common.protocol.operations import OPERATIONS
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.machine import StateMachine

ERRORS = "FAILED", "NO_SPACE"


def table():
    return {
        code.name: [int(code), row.version, row.returns.name, row.needs.name, row.has_reserve]
        for code, row in OPERATIONS.items()
    }


def outcomes(entries):
    machine = StateMachine()
    for index, (kind, payload) in enumerate(entries, 1):
        results = machine.apply(Entry(index, 1, EntryKind(kind), bytes.fromhex(payload), 100 * index))
        # The details of an error are advice for a person. No member stores them, and releases have reworded them.
        results = [replace(each, response=None) if each.status.name in ERRORS else each for each in results]
        state = sorted(machine.copy_records().items()), sorted((id, each.ttl) for id, each in machine.leases.items())
        yield f"{results} {machine.revision} {machine.state_bytes} {hashlib.sha256(repr(state).encode()).hexdigest()}"


if __name__ == "__main__":
    json.dump({"table": table(), "outcomes": [*outcomes(json.load(sys.stdin))]}, sys.stdout)
