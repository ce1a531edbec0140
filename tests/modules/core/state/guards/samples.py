"""The samples of each row in the table of operations. variants.py derives more from them."""

from typing import NamedTuple

from raftkv.common.protocol.operations import (
    CHANGED,
    OPERATIONS,
    Code,
    Operation,
    Status,
    arguments_of,
    encode_arguments,
    encode_operations,
)
from raftkv.common.protocol.requests import RequestKind, put_operation, request_operation
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.state.entries import UNCHECKED, proposal_of
from raftkv.wire.etcd import rpc_pb2 as rpc
from tests.support.workers import NAME, Workplace, operation

HOLDER, NEWCOMER = 7, 8
_TAKEN, _LOCKED, _SHARED = 5, 6, 7
"""The revisions at which HOLDER gets its job and its locks."""
_NEXT = 8
"""The revision of a sample without a setup."""


def stored(key, value):
    return Operation(Code.SET, key, value)


_SHARED_SETUP = (
    stored(b"n", b"7"),
    operation(Code.PUT_JOB, b"value of first", b"first"),
    operation(Code.PUT_JOB, b"value of second", b"second"),
    operation(Code.TAKE_JOB, lease=HOLDER, ttl=10),
    operation(Code.LOCK, lease=HOLDER),
    operation(Code.LOCK_SHARED, b" 2", name=b"s", lease=HOLDER),
)


class Sample(NamedTuple):
    operation: Operation
    changes: dict[bytes, bytes | None]
    """The expected value of each key that it writes, and None for each that it deletes."""
    status: Status = Status.DONE
    returns: int = 0
    """The expected `Result.value`."""
    upserts: bool = False
    """Whether it also overwrites the keys that it creates here, and creates those that it overwrites."""
    setup: tuple[Operation, ...] = ()
    """Applied first, to a store with the key `n`, two jobs and two locks."""
    elapsed_ms: int = 0
    """Between the setup and the operation."""
    notes: tuple[str, ...] = ()
    """How a variant differs from its sample."""

    @property
    def row(self):
        return OPERATIONS[self.operation.code]

    @property
    def arguments(self):
        return arguments_of(self.operation)

    @property
    def named_keys(self):
        return [getattr(self.arguments, name) for name in self.row.layout.names("key", "other")]

    def machine(self):
        machine = Workplace(STATE_VERSION)
        machine.run(*_SHARED_SETUP, *self.setup)
        machine.time_ms += self.elapsed_ms
        return machine

    def after(self, note, *setup):
        return self._replace(setup=(*self.setup, *setup), notes=(*self.notes, note))

    def with_argument(self, name, value):
        return self._replace(operation=Operation(*encode_arguments(self.arguments._replace(**{name: value}))))

    def __str__(self):
        return ", ".join([str(self.arguments)[:150], *self.notes])


_TRANSACTION = rpc.TxnRequest(success=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"new"))])
_WAITER = operation(Code.LOCK_SHARED, b" 1", name=b"s", lease=NEWCOMER, ttl=5, waits=1)
_PAUSE = operation(Code.PAUSE_QUEUE, pauses=1)
_LIMIT = operation(Code.SET_QUEUE_LIMITS, tail=b"limits 1 0.0")
_HOLDER_GONE = Operation(Code.DELETE, b"s/holders/%x" % HOLDER)
_FIRST_GONE = {b"q/.jobs/first": None, b"q/.taken/first": None}
_SECOND_TAKEN = {b"q/.jobs/second": b"value of second", b"q/.taken/second": b""}
_OF_FIRST = {"tail": b"first", "lease": HOLDER, "revision": _TAKEN}
_START = operation(Code.START_JOB, b"host:7", **_OF_FIRST, time=99)

SAMPLES = [
    Sample(Operation(Code.SET, b"n", b"1"), {b"n": b"1"}, upserts=True),
    Sample(Operation(Code.DELETE, b"n"), {b"n": None}),
    Sample(Operation(Code.SET_IF_ABSENT, b"new", b"1"), {b"new": b"1"}),
    Sample(Operation(Code.COMPARE_AND_SET, b"n", b"1", b"7"), {b"n": b"1"}),
    Sample(Operation(Code.INCREMENT, b"n", b"1"), {b"n": b"8"}, returns=8, upserts=True),
    # These two return the store's revision, which is one below etcd's.
    Sample(put_operation(rpc.PutRequest(key=b"new")), {b"new": b""}, returns=_NEXT - 1, upserts=True),
    Sample(request_operation(RequestKind.TXN, _TRANSACTION), {b"new": b""}, returns=_NEXT - 1 + CHANGED, upserts=True),
    Sample(operation(Code.SET_WITH_TTL, b"1", name=b"new", ttl=5), {b"new": b"1"}, upserts=True),
    Sample(operation(Code.PUT_WITH_TTL, b"1", name=b"new", ttl=5), {b"new": b"1"}, returns=_NEXT, upserts=True),
    Sample(operation(Code.SET_IF_ABSENT_WITH_TTL, b"1", name=b"new", ttl=5), {b"new": b"1"}),
    Sample(operation(Code.INCREMENT_WITH_TTL, b"1", name=b"n", ttl=5), {b"n": b"8"}, returns=8, upserts=True),
    Sample(operation(Code.INCREMENT_WITH_TTL, b"1", name=b"n"), {b"n": b"8"}, returns=8, upserts=True),
    Sample(operation(Code.EXPIRE, name=b"n", ttl=5), {b"n": b"7"}),
    Sample(operation(Code.INCREMENT_EXISTING, b"10", name=b"n"), {b"n": b"17"}, returns=17),
    Sample(
        operation(Code.INCREMENT_EXISTING, b"10", b"[%d]", name=b"n"),
        {b"n": b"[17]"},
        returns=17,
        setup=(stored(b"n", b"[7]"),),
    ),
    Sample(
        operation(Code.COUNT_IN_WINDOW, b"1", name=b"n", ttl=5, now_ms=1000),
        {b"n#count/7.0": b"1"},
        returns=1,
        upserts=True,
        setup=(stored(b"n", b"7.0"),),
    ),
    Sample(operation(Code.SET_QUOTA, name=b"n", max_bytes=1, evicts=1), {b"n": None}),
    Sample(operation(Code.SET_QUOTA, name=b"n", max_bytes=-1), {}, Status.MALFORMED),
    Sample(operation(Code.LOCK, name=b"other", lease=NEWCOMER, ttl=5), {b"other/8": b""}, returns=_NEXT, upserts=True),
    Sample(operation(Code.LOCK, lease=NEWCOMER, ttl=5), {}, Status.NOT_DONE),
    Sample(operation(Code.LOCK, lease=HOLDER), {}, returns=_LOCKED),
    Sample(operation(Code.LOCK, name=b"s", lease=NEWCOMER, ttl=5), {}, Status.FAILED, returns=35),
    Sample(operation(Code.LOCK, name=b"s", lease=HOLDER), {}, Status.FAILED, returns=35, setup=(_WAITER, _HOLDER_GONE)),
    Sample(operation(Code.UNLOCK, lease=HOLDER, revision=_LOCKED), {b"q/7": None}),
    Sample(
        operation(Code.LOCK_SHARED, b" 2", name=b"s", lease=NEWCOMER, ttl=5),
        {b"s/holders/8": b""},
        returns=_NEXT,
        upserts=True,
    ),
    Sample(operation(Code.LOCK_SHARED, b" 1", name=b"s", lease=NEWCOMER, ttl=5), {}, Status.NOT_DONE),
    Sample(operation(Code.LOCK_SHARED, b" 2", name=b"s", lease=HOLDER), {}, returns=_SHARED),
    Sample(operation(Code.LOCK_SHARED, b" 2", lease=NEWCOMER, ttl=5), {}, Status.FAILED, returns=36),
    Sample(operation(Code.LOCK_SHARED, b"read 1", name=b"s", lease=NEWCOMER, ttl=5), {}, Status.FAILED, returns=37),
    Sample(operation(Code.LOCK_SHARED, b"no claim", name=b"s", lease=HOLDER), {}, Status.MALFORMED),
    Sample(_WAITER, {b"s/queue/8": b" 1"}, Status.NOT_DONE, returns=_NEXT, upserts=True),
    Sample(
        operation(Code.LOCK_SHARED, b" 1", name=b"s", lease=NEWCOMER),
        {},
        Status.NOT_DONE,
        returns=_NEXT,
        setup=(_WAITER,),
    ),
    Sample(
        operation(Code.LOCK_SHARED, b" 1", name=b"s", lease=NEWCOMER),
        {b"s/holders/8": b"", b"s/queue/8": None},
        returns=_NEXT + 2,
        upserts=True,
        setup=(_WAITER, _HOLDER_GONE),
    ),
    Sample(operation(Code.UNLOCK_SHARED, name=b"s", lease=HOLDER, revision=_SHARED), {b"s/holders/7": None}),
    Sample(operation(Code.MARK, b"1", b"done", lease=HOLDER, revision=_LOCKED), {b"q/done": b"1"}, upserts=True),
    Sample(operation(Code.MARK, b"1", b"done", lease=NEWCOMER, revision=_LOCKED), {}, Status.NOT_DONE),
    Sample(operation(Code.PUT_JOB, b"1", b"third"), {b"q/.jobs/third": b"1"}),
    Sample(operation(Code.TAKE_JOB, lease=NEWCOMER, ttl=5), _SECOND_TAKEN, returns=_NEXT),
    Sample(
        operation(Code.PUT_JOB_WITH_OPTIONS, b"1", b"third", delay=1, priority=3, expires=5),
        {b"q/.jobs/third": b"1", b"q/.taken/.priority/third": b"3", b"q/.taken/third": b""},
        upserts=True,
    ),
    Sample(operation(Code.PUT_JOB_WITH_OPTIONS, b"1", b"second", priority=3), {}, Status.NOT_DONE),
    Sample(
        operation(Code.TAKE_ANY_JOB, name=b"empty/.jobs/" + NAME, lease=NEWCOMER, ttl=5, turn=1),
        _SECOND_TAKEN,
        returns=_NEXT,
    ),
    Sample(
        operation(Code.PUT_ORDERED_JOB, b"1", b"thirdanna", id_bytes=5),
        {b"q/.jobs/third": b"1", b"q/.taken/.jobs/order/third": b"order 0 anna"},
        upserts=True,
    ),
    Sample(operation(Code.PUT_ORDERED_JOB, b"1", b"third", id_bytes=5), {}, Status.MALFORMED),
    Sample(_PAUSE, {b"q/.taken/.jobs/paused": b"paused 1"}, upserts=True),
    Sample(_PAUSE, {}, Status.NOT_DONE, setup=(_PAUSE,)),
    Sample(operation(Code.PAUSE_QUEUE), {b"q/.taken/.jobs/paused": None}, setup=(_PAUSE,)),
    Sample(operation(Code.PAUSE_QUEUE, name=b"q/.jobs/x", pauses=1), {}, Status.MALFORMED),
    Sample(_LIMIT, {b"q/.taken/.jobs/limits": b"limits 1 0.0"}, upserts=True),
    Sample(_LIMIT, {}, Status.NOT_DONE, setup=(_LIMIT,)),
    Sample(operation(Code.SET_QUEUE_LIMITS), {b"q/.taken/.jobs/limits": None}, setup=(_LIMIT,)),
    Sample(operation(Code.SET_QUEUE_LIMITS, tail=b"limits 0 0.0"), {}, Status.MALFORMED),
    Sample(operation(Code.TAKE_JOB_BY_PREFIX, lease=NEWCOMER, ttl=5), _SECOND_TAKEN, returns=_NEXT),
    Sample(operation(Code.TAKE_JOB_BY_PREFIX, lease=NEWCOMER, ttl=5), {}, Status.NOT_DONE, setup=(_LIMIT,)),
    Sample(
        operation(Code.RETURN_JOB_BY_PREFIX, lease=HOLDER),
        {b"q/.jobs/first": b"value of first", b"q/.taken/first": None},
    ),
    Sample(operation(Code.RETURN_JOB_BY_PREFIX, name=b"other", lease=HOLDER), {}, Status.NOT_DONE),
    Sample(operation(Code.RETURN_JOB_BY_PREFIX, lease=NEWCOMER), {}, Status.NOT_DONE),
    Sample(operation(Code.ACK_JOB, **_OF_FIRST), _FIRST_GONE),
    Sample(_START, {b"q/.taken/first": b"started 99 host:7"}),
    Sample(
        operation(Code.FINISH_JOB, b"value 7", **_OF_FIRST, keep=5),
        {**_FIRST_GONE, b"q/.taken/.jobs/done/first": b"done 1 value 7"},
        upserts=True,
    ),
    Sample(
        operation(Code.FINISH_JOB, b"none", **_OF_FIRST, keep=5),
        {**_FIRST_GONE, b"q/.taken/.jobs/done/first": b"done 1 none"},
        upserts=True,
    ),
    Sample(
        operation(Code.FINISH_JOB, b"value " + bytes(300 << 10), **_OF_FIRST, keep=5),
        {**_FIRST_GONE, b"q/.taken/.jobs/done/first": b"done 1 full"},
        upserts=True,
        setup=(operation(Code.SET_QUOTA, name=b"q/", max_bytes=1000),),
    ),
    Sample(operation(Code.FINISH_JOB, b"7", **_OF_FIRST, keep=5), {}, Status.MALFORMED),
    Sample(operation(Code.FINISH_JOB, b"none", **_OF_FIRST), {}, Status.MALFORMED),
    Sample(operation(Code.RETURN_JOB, **_OF_FIRST, delay=5, counts=1), {b"q/.taken/first": b""}),
    Sample(
        operation(Code.RETURN_JOB, **_OF_FIRST, sets_aside=1), {**_FIRST_GONE, b"q/.failed/first": b"value of first"}
    ),
    Sample(operation(Code.RETURN_JOB, **_OF_FIRST), {}, Status.NOT_DONE, setup=(_START,)),
    Sample(operation(Code.RETURN_JOB, lease=HOLDER), {b"q/.jobs/first": b"value of first", b"q/.taken/first": None}),
]
"""A row's first sample has to succeed and to change a key. Further ones reach the other branches of its effect."""


def samples_of(code):
    found = [sample for sample in SAMPLES if sample.operation.code == code]
    assert found, "add a sample to SAMPLES in tests/modules/core/state/guards/samples.py"
    return found


def prepared(code):
    """A state machine, and an operation with this code that succeeds on it."""
    sample = samples_of(code)[0]
    return sample.machine(), sample.operation


def apply(machine, operation, session=0):
    proposal = proposal_of(encode_operations([operation._replace(sequence=1)], session, 1), UNCHECKED)
    return machine.enter(proposal.kind, proposal.payload)
