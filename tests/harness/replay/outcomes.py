"""Applies a log to a new state machine, and describes what each entry has done. It also runs with the last release.

As a program, it writes its version of the state machine, and then responds to each pickled log on standard input.
"""

import pickle
import sys
from types import SimpleNamespace
from zlib import crc32

from google.protobuf.message import Message

from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.raft.types import Entry, EntryKind
from raftkv.core.state.deadlines.clock import clock_to_json
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.snapshot_format import decode
from raftkv.core.state.state_hash import hash_state


def outcomes(snapshot, entries, assigned):
    """Return a dict for each entry, which is given as (term, kind, payload, time_ms). See `Log` in recording.py."""
    machine = StateMachine()
    if snapshot:
        machine.restore(state_in(snapshot))
    found = []
    for count, (term, kind, payload, time_ms) in enumerate(entries, 1):
        for name, value in assigned.get(count - 1, {}).items():
            setattr(machine, name, value)
        outcome = _apply(machine, Entry(machine.applied_index + 1, term, EntryKind(kind), payload, time_ms))
        if count == len(entries):
            outcome |= _whole_state(machine.freeze())  # to thaw it would take longer than most logs do
        elif count % (256 if count < 5000 else 4096) == 0:  # this visits every key
            outcome |= _whole_state(machine.freeze())
            machine.thaw()
            while not machine.can_freeze:
                machine.merge(1 << 20)
        found.append(outcome)
    return found


def state_in(snapshot):
    source = SimpleNamespace(name="snapshot", size=len(snapshot), read=lambda at, size: snapshot[at : at + size])
    return decode(source)[1]


def _apply(machine, entry):
    first_revision = machine.revision + 1
    results = machine.apply(entry)
    history = machine.history
    changes = history.changes(history.position_of(first_revision)) if machine.revision >= first_revision else ()
    return {
        "results (status, value)": [(result.status.name, result.value) for result in results],
        "responses": [_shortened(result.response) for result in results],
        "revision": machine.revision,
        "changes (key, checksum)": [(key, crc32(record)) for key, record, _ in changes],
        "state bytes": machine.state_bytes,
        "history bytes": history.size,
        "compacted revision": history.compacted,
        "number of leases": len(machine.leases),
    }


def _shortened(response):
    if isinstance(response, Message):
        response = response.SerializeToString()
    if not isinstance(response, bytes):
        return None  # a large response is only encoded when it is sent
    return response if len(response) <= 100 else response[:100] + b"... checksum %d" % crc32(response)


def _whole_state(state):
    """The hash that members compare, and the replicated state that it leaves out."""
    return {
        "hash": _finish(hash_state(state)).hex(),
        "sessions": [
            (id, each.last_active_ms, each.lowest_pending, sorted(each.all_results())) for id, each in state.sessions
        ],
        "leases": sorted((id, each.renewed_ms, each.ends_with_keys) for id, each in state.leases.items()),
        "clock": clock_to_json(state.clock),
        "times of revisions": state.revision_times,
    }


def _finish(steps):
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value


def send(message, stream):
    pickle.dump(message, stream)
    stream.flush()


def receive(stream):
    return pickle.load(stream)


if __name__ == "__main__":
    send(STATE_VERSION, sys.stdout.buffer)
    while sys.stdin.buffer.peek():
        send(outcomes(*receive(sys.stdin.buffer)), sys.stdout.buffer)
