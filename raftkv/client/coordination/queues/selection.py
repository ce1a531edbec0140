"""Selects the queues from which a worker takes its jobs, either by a list of names or by a prefix."""

import itertools
from collections.abc import Iterator
from typing import Any, Protocol

from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.queue_keys import JOBS, TakenJob, join_names
from raftkv.wire.raft_pb2 import WaitRequest


class QueueSelector(Protocol):
    """Creates the requests with which a worker takes, returns or waits for any job. All workers of a `Queue` or a
    `QueueGroup` share one.
    """

    name: bytes
    """The queue's name, the joined names, or the prefix."""

    def take(self, lease: int, ttl: int, max_attempts: int, process: bytes) -> tuple[Any, ...]:
        """Return the operation that takes the next job."""

    def locate(self, job: TakenJob) -> tuple[bytes, TakenJob]:
        """Split the result of `take` into the name of the job's queue, and the job with its plain id."""

    def note_started(self, queue: bytes) -> None:
        """Note that a job of this queue has begun. In a group by prefix, only this advances the round-robin order."""

    def repeat_turn(self, take: tuple[Any, ...]) -> None:
        """Continue the round-robin order at this result of `take`, whose job was returned before it began."""

    def returns(self, lease: int) -> list[tuple[Any, ...]]:
        """Return the operations that give back whichever job the lease has taken, without counting the attempt."""

    def wait_request(self) -> WaitRequest: ...


class NamedQueues:
    """The `QueueSelector` of one queue, or of a group with a list of names."""

    def __init__(self, names: list[bytes], ordered: bool = False) -> None:
        self.name = join_names(names)
        self._names = names
        self._turns: Iterator[int] = itertools.repeat(0) if ordered else itertools.count(1)

    def __repr__(self) -> str:
        return repr(self._names)

    def take(self, lease: int, ttl: int, max_attempts: int, process: bytes) -> tuple[Any, ...]:
        if len(self._names) > 1:
            return ops.TakeAnyJob(self.name, lease, ttl, max_attempts, next(self._turns), process)
        return ops.TakeJob(self.name, lease, ttl, max_attempts, process)

    def locate(self, job: TakenJob) -> tuple[bytes, TakenJob]:
        return _split_label(job) if len(self._names) > 1 else (self.name, job)

    def note_started(self, queue: bytes) -> None:
        pass

    def repeat_turn(self, take: tuple[Any, ...]) -> None:
        if isinstance(take, ops.TakeAnyJob) and take.turn:
            self._turns = itertools.count(take.turn)

    def returns(self, lease: int) -> list[tuple[Any, ...]]:
        return [ops.ReturnJob(name, lease) for name in self._names]

    def wait_request(self) -> WaitRequest:
        return WaitRequest(name=self.name)


class QueuesByPrefix:
    """The `QueueSelector` of all queues under a prefix."""

    def __init__(self, prefix: bytes) -> None:
        self.name = prefix
        self._last_served = b""

    def __repr__(self) -> str:
        return f"prefix={self.name!r}"

    def take(self, lease: int, ttl: int, max_attempts: int, process: bytes) -> tuple[Any, ...]:
        return ops.TakeJobByPrefix(self.name, self._last_served, lease, ttl, max_attempts, process)

    def locate(self, job: TakenJob) -> tuple[bytes, TakenJob]:
        return _split_label(job)

    def note_started(self, queue: bytes) -> None:
        self._last_served = queue

    def repeat_turn(self, take: tuple[Any, ...]) -> None:
        pass

    def returns(self, lease: int) -> list[tuple[Any, ...]]:
        return [ops.ReturnJobByPrefix(self.name, lease)]

    def wait_request(self) -> WaitRequest:
        return WaitRequest(name=self.name, is_prefix=True)


def _split_label(job: TakenJob) -> tuple[bytes, TakenJob]:
    name, _, id = job.id.partition(JOBS)
    return name, job._replace(id=id)
