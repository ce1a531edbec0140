"""Times the operations of a queue in a state machine. This runs as a program, so that it can use the last release too.

Its arguments are the number of waiting jobs, their number of ordering keys, and the number of blocked jobs. For each
line of its input, it prints the CPU time of a put, a take and an acknowledgement, in microseconds.
"""

import gc
import itertools
import sys
import time
from typing import Any, Final

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import Operation, Result, Status, encode_arguments, encode_operations
from raftkv.common.protocol.queue_keys import decode_job
from raftkv.common.protocol.versions import STATE_VERSION
from raftkv.core.raft.types import EntryKind
from tests.support.workers import NAME, Workplace

_JOBS: Final = 500
_VALUE: Final = bytes(100)
_NUMBERS: Final = itertools.count()


def _put(ordering_key: bytes, delay: int = 0) -> tuple[Any, ...]:
    id = b"%032x" % next(_NUMBERS)
    if ordering_key:
        return ops.PutOrderedJob(NAME, _VALUE, delay, 0, 0, len(id), id + ordering_key)
    return ops.PutJob(NAME, _VALUE, delay, id)


def main(waiting: int, keys: int, blocked: int) -> None:
    machine: Any = Workplace(STATE_VERSION)  # type: ignore[no-untyped-call]
    ordering_keys = itertools.cycle([b"%d" % number for number in range(keys)] or [b""])
    spent = [0, 0, 0]

    def apply(column: int, operation: tuple[Any, ...]) -> Result:
        batch = encode_operations([Operation(*encode_arguments(operation))], 0, 0)
        began = time.thread_time_ns()
        [result] = machine.enter(EntryKind.BATCH, batch)
        spent[column] += time.thread_time_ns() - began
        if result.status is not Status.DONE:
            raise RuntimeError(f"{operation} has failed: {result}")
        return Result(result.status, result.value, result.response)

    puts = [_put(b"blocked", delay=0 if number else 3600) for number in range(blocked)]
    puts += [_put(next(ordering_keys)) for _ in range(waiting)]
    for some in itertools.batched(puts, 1000):
        machine.run(*[Operation(*encode_arguments(each)) for each in some])
    machine.grant(1, 3600)
    gc.freeze()
    for _ in sys.stdin:
        spent[:] = 0, 0, 0
        for _ in range(_JOBS):
            taken = apply(1, ops.TakeJob(NAME, 1))
            apply(2, ops.AckJob(NAME, 1, taken.value, decode_job(taken.response).id))
            apply(0, _put(next(ordering_keys)))
        print(*(each / 1000 / _JOBS for each in spent), flush=True)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
