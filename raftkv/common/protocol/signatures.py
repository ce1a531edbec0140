"""The arguments of each operation, with the types of layout.py. The client and the state machine share them.

An operation requires the rights in `Row.needs` for its key. If it touches other keys, its method `ranges` lists them. A
`revision` uses etcd's numbering. If an operation has both a `lease` and a `ttl`, it also grants that lease to the
calling `process`.
"""

from typing import NamedTuple

from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.layout import Expected, Key, LeaseId, Number, Seconds, Tail, Value
from raftkv.common.protocol.lock_keys import HOLDERS, QUEUE, bounds
from raftkv.common.protocol.queue_keys import FAILED, JOBS, LIMITS, PAUSE, TAKEN, split_names

Ranges = list[tuple[bytes, bytes]]
"""The first key and the end of each range. The end is empty for a single key."""


def below(name: bytes, *parts: bytes) -> Ranges:
    """Return the key range `<name><part>/` for each part, such as the jobs of a queue or the holders of a lock."""
    return [bounds(name + part.removesuffix(b"/")) for part in parts]


class Set(NamedTuple):
    key: Key
    value: Value


class Delete(NamedTuple):
    key: Key


class SetIfAbsent(NamedTuple):
    key: Key
    value: Value


class CompareAndSet(NamedTuple):
    key: Key
    new: Value
    expected: Expected


class OpenSession(NamedTuple):
    pass


class CloseSession(NamedTuple):
    pass


class Put(NamedTuple):
    key: Key
    value: Value
    encoded_lease: Tail = b""
    """The id of the key's lease, encoded (requests.py); empty for a key without a lease."""


class Request(NamedTuple):
    """A request of etcd's API (requests.py). The message decides which rights it needs."""

    kind: Key
    message: Value
    secret: Tail = b""


class Increment(NamedTuple):
    key: Key
    amount: Value
    """In decimal digits, like the key's value."""


class SetWithTtl(NamedTuple):
    key: Key
    value: Value
    ttl: Seconds


class PutWithTtl(NamedTuple):
    key: Key
    value: Value
    ttl: Seconds


class SetIfAbsentWithTtl(NamedTuple):
    key: Key
    value: Value
    ttl: Seconds


class IncrementWithTtl(NamedTuple):
    key: Key
    amount: Value
    ttl: Seconds


class Expire(NamedTuple):
    key: Key
    ttl: Seconds


class SetQuota(NamedTuple):
    prefix: Key
    max_bytes: Number
    """0 removes the quota."""
    evicts: Number = 0
    by_user: Number = 0
    """Whether the caller lacks the role root. The leader sets this argument."""

    def ranges(self) -> Ranges:
        return [prefix_range(self.prefix)]


class Lock(NamedTuple):
    name: Key
    value: Value
    lease: LeaseId
    ttl: Seconds = 0
    waits: Number = 0
    process: Tail = b""

    def ranges(self) -> Ranges:
        return [bounds(self.name)]


class Unlock(NamedTuple):
    name: Key
    lease: LeaseId
    revision: Number

    def ranges(self) -> Ranges:
        return [bounds(self.name)]


class LockShared(NamedTuple):
    name: Key
    claim: Value
    lease: LeaseId
    ttl: Seconds = 0
    waits: Number = 0
    process: Tail = b""

    def ranges(self) -> Ranges:
        return below(self.name, QUEUE, HOLDERS)


class UnlockShared(NamedTuple):
    name: Key
    lease: LeaseId
    revision: Number

    def ranges(self) -> Ranges:
        return below(self.name, QUEUE, HOLDERS)


class Mark(NamedTuple):
    name: Key
    value: Value
    lease: LeaseId
    revision: Number
    ttl: Seconds
    """The time to live of the marker."""
    suffix: Tail

    def ranges(self) -> Ranges:
        return [bounds(self.name)]


class PutJob(NamedTuple):
    name: Key
    value: Value
    delay: Seconds
    id: Tail

    def ranges(self) -> Ranges:
        return below(self.name, JOBS, TAKEN) if self.delay else below(self.name, JOBS)


class TakeJob(NamedTuple):
    name: Key
    lease: LeaseId
    ttl: Seconds = 0
    max_attempts: Number = 0
    process: Tail = b""

    def ranges(self) -> Ranges:
        return below(self.name, JOBS, TAKEN, FAILED) if self.max_attempts else below(self.name, JOBS, TAKEN)


class PutJobWithOptions(NamedTuple):
    name: Key
    value: Value
    delay: Seconds
    priority: Number
    expires: Seconds
    id: Tail

    def ranges(self) -> Ranges:
        return below(self.name, JOBS, TAKEN) if self.delay or self.priority else below(self.name, JOBS)


class PutOrderedJob(NamedTuple):
    name: Key
    value: Value
    delay: Seconds
    priority: Number
    expires: Seconds
    id_bytes: Number
    id_and_key: Tail
    """The job's id, which has `id_bytes` bytes, followed by its ordering key."""

    def ranges(self) -> Ranges:
        return below(self.name, JOBS, TAKEN)


class PauseQueue(NamedTuple):
    name: Key
    pauses: Number
    """0 resumes the queue."""

    def ranges(self) -> Ranges:
        return [(self.name + PAUSE, b"")]


class SetQueueLimits(NamedTuple):
    name: Key
    limits: Tail = b""
    """From `Limits.encode`."""

    def ranges(self) -> Ranges:
        return [(self.name + LIMITS, b"")]


class TakeAnyJob(NamedTuple):
    name: Key
    """The names of several queues (`join_names`)."""
    lease: LeaseId
    ttl: Seconds = 0
    max_attempts: Number = 0
    turn: Number = 0
    """0 takes from the first queue that has a free job. Any other value is the worker's take counter, which rotates
    among the queues whose next job has the highest priority.
    """
    process: Tail = b""

    def ranges(self) -> Ranges:
        takes = [TakeJob(name, self.lease, max_attempts=self.max_attempts) for name in split_names(self.name)]
        return [keys for take in takes for keys in take.ranges()]


class TakeJobByPrefix(NamedTuple):
    prefix: Key
    after: Value
    """The name of the queue that was served last. The job comes from the next queue, in sorted order, that has a free
    job.
    """
    lease: LeaseId
    ttl: Seconds = 0
    max_attempts: Number = 0
    process: Tail = b""

    def ranges(self) -> Ranges:
        return [prefix_range(self.prefix)]


class ReturnJobByPrefix(NamedTuple):
    """Undoes a `TakeJobByPrefix` whose result the worker does not know."""

    prefix: Key
    lease: LeaseId

    def ranges(self) -> Ranges:
        return [prefix_range(self.prefix)]


class AckJob(NamedTuple):
    name: Key
    lease: LeaseId
    revision: Number
    id: Tail

    def ranges(self) -> Ranges:
        return below(self.name, JOBS, TAKEN)


class FinishJob(NamedTuple):
    """Like `AckJob`, but the job's outcome (job_results.py) stays for `keep` seconds."""

    name: Key
    outcome: Value
    lease: LeaseId
    revision: Number
    keep: Seconds
    id: Tail

    def ranges(self) -> Ranges:
        return below(self.name, JOBS, TAKEN)


class ReturnJob(NamedTuple):
    name: Key
    lease: LeaseId
    revision: Number = 0
    delay: Seconds = 0
    counts: Number = 0
    sets_aside: Number = 0
    id: Tail = b""

    def ranges(self) -> Ranges:
        return below(self.name, JOBS, TAKEN, FAILED) if self.sets_aside else below(self.name, JOBS, TAKEN)


class StartJob(NamedTuple):
    name: Key
    process: Value
    lease: LeaseId
    revision: Number
    time: Number
    """The worker's wall clock, in seconds since 1970."""
    id: Tail

    def ranges(self) -> Ranges:
        return below(self.name, JOBS, TAKEN)


class IncrementExisting(NamedTuple):
    key: Key
    amount: Value
    template: Tail = b""
    """The form of the value, with `%d` in place of the number. Empty if the value is only the number."""


class CountInWindow(NamedTuple):
    """Counts a call towards a rate limit. The key holds the end of the current window, and `<key>#count/<end>` holds
    its counter.
    """

    key: Key
    amount: Value
    ttl: Seconds
    now_ms: Number
    """The caller's wall clock."""

    def ranges(self) -> Ranges:
        return [(self.key, b""), bounds(self.key + b"#count")]
