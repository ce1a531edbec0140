"""Derives from a sample the cases that its author may not have thought of, and applies them."""

from itertools import product

from raftkv.common.protocol.operations import Code, Operation
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.core.state.record import lease_of, value_of
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.modules.core.state.guards.samples import apply, samples_of, stored
from tests.support.workers import operation

_STATES = "is missing", "exists", "is empty", "has a ttl", "has a lease"
_TTL_S, _ELAPSED_MS = 2, 1600
"""Less than a second is left, so it shows if an effect rounds that down, or begins the time again."""


class Trial:
    """Applies a sample. `value` is a key and another value for it, and `free_bytes` limits the store's growth."""

    def __init__(self, sample, value=None, free_bytes=None):
        self.machine = machine = sample.machine()
        if value:
            old = machine.find(value[0])
            machine.revision += 1
            machine.put(*value, lease_of(old) if old else 0, machine.revision)
        self.before, self.old_revision = records_of(machine), machine.revision
        position, size = len(machine.history), machine.state_bytes
        self.old_lifetimes = {key: lifetime_of(machine, record) for key, record in self.before.items()}
        if free_bytes is not None:
            machine.max_state_bytes = size + free_bytes
        try:
            [self.result] = apply(machine, sample.operation)
        except Exception as error:
            is_deadline = isinstance(error, KeyError) and error.args[0] in [*machine.leases.deadlines]
            advice = "give each key its own deadline by `store.put_with_ttl`" if is_deadline else "handle this case"
            raise AssertionError(f"{sample}: {error!r} would stop every member; {advice}") from error
        self.after, self.growth = records_of(machine), machine.state_bytes - size
        self.changes = [(key, record) for key, record, _ in machine.history.changes(position)]
        self.changed = sorted({key for key, _ in self.before.items() ^ self.after.items()})
        self.written = {key: value_of(self.after[key]) for key in self.changed if key in self.after}


def records_of(machine):
    return dict(machine.copy_records().items())


def lifetime_of(machine, record):
    if machine.has_deadline(record):
        return f"a ttl of {(machine.left_ms(record, machine.time_ms) + 999) // 1000} s"
    return f"the lease {lease_of(record)}" if lease_of(record) else "no end"


def variants_of(code):
    return [variant for sample in samples_of(code) for variant in vary(sample)]


def vary(sample):
    """The keys among the arguments take all combinations of states. Other keys that change vary one at a time."""
    yield sample
    trial, named = Trial(sample), [*dict.fromkeys(sample.named_keys)]
    groups = [(sample, named), *((sample, [key]) for key in trial.changed if key not in named)]
    groups += [(with_same_key(sample), named[:1])] if len(named) > 1 else []
    for start, keys in groups:
        for states in product(_STATES, repeat=len(keys)):
            variant = start._replace(elapsed_ms=start.elapsed_ms or _ELAPSED_MS)
            for number, (key, state) in enumerate(zip(keys, states, strict=True)):
                value = value_of(trial.before[key]) if key in trial.before else b"80%d" % number
                variant = variant.after(f"{key} {state}", *_setup(state, key, value, number))
            yield variant


def with_same_key(sample):
    [name] = sample.row.layout.names("other")
    return sample.with_argument(name, sample.operation.key).after("twice the same key")


def _setup(state, key, value, number):
    """`number` gives each key a lifetime of its own."""
    if state == "is missing":
        return [Operation(Code.DELETE, key)]
    if state == "has a ttl":
        return [operation(Code.SET_WITH_TTL, value, name=key, ttl=_TTL_S + 60 * number)]
    if state == "has a lease":
        grant = request_operation(RequestKind.LEASE_GRANT, rpc.LeaseGrantRequest(ID=100 + number, TTL=60))
        return [grant, put_operation(rpc.PutRequest(key=key, value=value, lease=100 + number))]
    return [stored(key, b"" if state == "is empty" else value)]
