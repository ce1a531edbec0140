"""Names the keys of work queues, and encodes the job that a worker has taken.

Each job is a key `<name>/.jobs/<id>`. Its version is one more than the number of its attempts. A worker holds it by a
key `<name>/.taken/<id>` with its lease. The acknowledgement deletes both keys. If the worker dies, only the second key
is deleted, and the job is free again. The dots keep these keys apart from those of a queue or lock named like
`<name>/jobs`.

A delayed job has a key in `.taken` whose lease nobody renews, so the cluster times the delay, and no clocks are
compared. A job that is set aside moves to `<name>/.failed/<id>`.

A priority other than 0 is a decimal number at `<name>/.taken/.priority/<id>`, where a worker's rights cover it. It
counts only if it is not older than the job. A job that expires has a time to live on its keys until it is first taken.

A worker may record why a job was set aside at `<name>/.taken/.failed/<id>`. The state machine ignores that key: it
looks like the hold of a job `.failed/<id>`, and no job has such an id. The same applies to the marker
`<name>/.taken/.taken/<id>`, by which workers count how often they have died during a job.

From version 11 of the state machine on, keys under `<name>/.taken/.jobs/` decide who gets a job. They are not holds
either, and are ignored unless their value has the right form:

* `paused` stops all takes.
* `order/<id>` holds a job's `Order`. Like a priority, it counts only if it is not older than the job.
* `failed/<id>` holds that of a failed job. The state machine moves an order with its job, and deletes it with its job,
  whichever write has moved or deleted the job. So clients need not know these keys.

From version 12 on, a hold may have a `StartedMark` as its value (started_marks.py).

That version also obeys two more keys under `<name>/.taken/.jobs/`:

* `limits` holds the queue's `Limits`.
* `rate` holds a `RateCount`. Each take from a queue with a rate writes it, with a time to live that ends once the count
  no longer matters.
"""

import re
import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

JOBS, TAKEN, FAILED = b"/.jobs/", b"/.taken/", b"/.failed/"
PRIORITY: Final = TAKEN + b".priority/"
FAILURE_RECORDS: Final = TAKEN + b".failed/"
FAILURE_RECORD_TTL_S: Final = 30 * 24 * 3600
CRASH_MARKERS: Final = TAKEN + b".taken/"
CONTROL: Final = TAKEN + b".jobs/"
PAUSE: Final = CONTROL + b"paused"
ORDER: Final = CONTROL + b"order/"
FAILED_ORDER: Final = CONTROL + b"failed/"
RESULT: Final = CONTROL + b"done/"
"""The prefix of the keys that hold the results of finished jobs (job_results.py), by id. A later job with the same id
hides the result, and the state machine deletes the result when that job is deleted.
"""
LIMITS: Final = CONTROL + b"limits"
RATE_COUNT: Final = CONTROL + b"rate"
PAUSED: Final = b"paused 1"
"""The value of the key PAUSE."""
MAX_ORDERING_KEY_BYTES: Final = 1024
MAX_PRIORITY: Final = 255
"""The highest priority of a job. The lowest is the negative of this."""
MAX_RUNNING: Final = 1_000_000
MIN_PER_SECOND: Final = 1e-6
MAX_PER_SECOND: Final = 1e6
"""The bounds of a queue's `Limits`."""
MAX_GROUP: Final = 1000
"""The largest number of queues that one request for a job may name."""
MAX_LISTED_JOBS: Final = 1000
"""The most jobs in a response to the call "Jobs"."""
IN_QUEUES: Final = b"/."
"""All keys of queues contain this."""
_HEAD: Final = struct.Struct("<Q?I")
_ORDER_VALUE: Final = re.compile(rb"order ([0-9]{1,9}) (.+)", re.DOTALL)
_LIMITS_VALUE: Final = re.compile(rb"limits ([0-9]{1,7}) ([0-9]{1,7}(?:\.[0-9]{1,24})?(?:e-0[0-9])?)")
_RATE_COUNT_VALUE: Final = re.compile(rb"rate ([0-9]{1,20}) ([0-9]{1,20})")


def split_key(key: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the queue's name, one of JOBS, TAKEN and FAILED, and the job's id. For other keys the second is empty."""
    of_job, of_holder = key.partition(JOBS), key.partition(TAKEN)
    if of_job[1] or of_holder[1]:  # no name contains JOBS or TAKEN, but an id may
        return of_job if len(of_job[0]) < len(of_holder[0]) else of_holder
    return key.rpartition(FAILED)


def is_failed_job(name: bytes, key: bytes) -> bool:
    """Whether the key is a failed job of the queue `name`. Its prefix alone does not tell: the keys of a queue named
    `<name>/.failed` have it too."""
    return split_key(key)[:2] == (name, FAILED)


def with_revision(failed: bytes, revision: int) -> bytes:
    """Return an alternative to the key `failed`, for when an earlier failed job with the same id occupies it.
    `revision` is the revision at which the new job was put.
    """
    return b"%s~%d" % (failed, revision)


def is_delayed(job_version: int, taken_version: int) -> bool:
    """Whether a job's key in `.taken` stands for a delay, and not for a worker's hold. Taking a job raises its version,
    so no worker holds a job of version 1. And a worker overwrites its own key in `.taken` only to return the job with a
    delay."""
    return job_version == 1 or taken_version > 1


def join_names(names: Iterable[bytes]) -> bytes:
    """Encode the names of queues. No name contains JOBS, or ends with `/.jobs`."""
    return JOBS.join(names)


def split_names(joined: bytes) -> list[bytes]:
    return joined.split(JOBS, MAX_GROUP)[:MAX_GROUP]


class Order(NamedTuple):
    """Jobs with the same `key` are ordered by their create revisions, then by `position`, and then by their ids."""

    key: bytes
    position: int = 0
    """The position of the job's put within its transaction."""

    def encode(self) -> bytes:
        return b"order %d %s" % (self.position, self.key)


def decode_order(value: bytes) -> Order | None:
    found = _ORDER_VALUE.fullmatch(value)
    return Order(found[2], int(found[1])) if found else None


class Limits(NamedTuple):
    """The limits of a queue, which apply across all its workers. None means no limit."""

    running: int | None = None
    """The most jobs that workers may hold at once."""
    per_second: float | None = None
    """The most jobs that workers may take in a second, on average."""

    def encode(self) -> bytes:
        """Return the value of the key LIMITS. Without any limit it is empty, which means that the key is deleted."""
        if self.running is None and self.per_second is None:
            return b""
        return b"limits %d %r" % (self.running or 0, float(self.per_second or 0))


def decode_limits(value: bytes) -> Limits | None:
    """Return None unless the value has at least one limit, and all are within their bounds."""
    found = _LIMITS_VALUE.fullmatch(value)
    if found is None:
        return None
    running = int(found[1])
    per_second = float(found[2])
    if running > MAX_RUNNING or per_second > MAX_PER_SECOND or 0 < per_second < MIN_PER_SECOND:
        return None
    return Limits(running or None, per_second or None) if running or per_second else None


class RateCount(NamedTuple):
    """How much of a queue's rate was used up just after its last take."""

    time_ms: int
    """The log time of that take."""
    used: int
    """In trillionths of a job."""

    def encode(self) -> bytes:
        return b"rate %d %d" % (self.time_ms, self.used)


def decode_rate_count(value: bytes) -> RateCount | None:
    found = _RATE_COUNT_VALUE.fullmatch(value)
    return RateCount(int(found[1]), int(found[2])) if found else None


class TakenJob(NamedTuple):
    id: bytes
    """The job's id. After a take from several queues, it is the job's whole key."""
    value: bytes
    attempts: int
    has_more: bool
    """Whether other jobs were free, or were waiting behind this one."""

    def encode(self) -> bytes:
        return _HEAD.pack(self.attempts, self.has_more, len(self.id)) + self.id + self.value


def decode_job(data: bytes) -> TakenJob:
    attempts, has_more, length = _HEAD.unpack_from(data)
    end = _HEAD.size + length
    return TakenJob(data[_HEAD.size : end], data[end:], attempts, has_more)
