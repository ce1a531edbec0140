"""Writes, reads and deletes the records that say why `work` has set a job aside.

A record is only informational. So it is written separately after the job has moved, and a failure to write or delete it
never fails the caller. A record may outlive its job, and the id may be used again, so it names the revision at which
the failed job's key was created. docs/maintaining/formats.md describes the format.
"""

import json
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from raftkv.client.errors import Error
from raftkv.client.guards import unguarded
from raftkv.client.keys.transactions import Absent, Delete
from raftkv.client.store import RemoteStore, this_process
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.json_fields import MAX_EXCEPTION_MESSAGE_BYTES, bounded
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.operations import encode_arguments
from raftkv.common.protocol.queue_keys import FAILED, FAILURE_RECORD_TTL_S, FAILURE_RECORDS, TakenJob, is_failed_job
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue

_MAX_NAME_BYTES: Final = 200
_SUFFIXES: Final = re.compile(rb"(~[0-9]{1,19})+")
"""What `with_revision` may have added to an id."""


@dataclass(frozen=True)
class JobFailure:
    """Why a worker has set a job aside."""

    time: datetime
    """In UTC, by the worker's clock."""
    process: str
    """The worker's host and process id."""
    attempts: int
    """How often workers have taken the job."""
    exception: str
    """The type of the last attempt's exception, such as `json.decoder.JSONDecodeError`. It is empty if the handler has
    released the job without raising one, or has called `Job.fail`."""
    message: str
    """The first 1,000 bytes of the exception's message, or of the reason for `Job.fail`."""


async def write_record(
    store: RemoteStore, name: bytes, job: TakenJob, taken_at: int, failure: BaseException | str | None
) -> None:
    """Record the failure of a job that this process has taken at the revision `taken_at`, and has just set aside. A
    str is the reason that `Job.fail` was given."""
    exception, message = (
        ("", bounded(failure, MAX_EXCEPTION_MESSAGE_BYTES)) if isinstance(failure, str) else describe_failure(failure)
    )
    fields = {
        "time": time.time(),
        "process": bounded(this_process().decode(errors="replace"), _MAX_NAME_BYTES),
        "attempts": job.attempts,
        "exception": exception,
        "message": message,
    }
    deadline = monotonic() + store.timeout
    with suppress(Error), unguarded():
        if failed := await _find_failed(store, name + FAILED + job.id, taken_at, deadline):
            key = name + FAILURE_RECORDS + failed.key.removeprefix(name + FAILED)
            value = json.dumps({"revision": failed.create_revision, **fields}, ensure_ascii=False).encode()
            await store.apply(*encode_arguments(ops.SetWithTtl(key, value, FAILURE_RECORD_TTL_S)), deadline)


async def _find_failed(store: RemoteStore, key: bytes, taken_at: int, deadline: float) -> KeyValue | None:
    """Find the key to which the cluster has moved a failed job, since the cluster does not report it. It is `key`, or
    `key` with a suffix if the id was in use."""
    request = rpc.RangeRequest(key=key, keys_only=True, min_create_revision=taken_at)
    found = [*(await store.range(request, deadline)).kvs] or await _with_suffixes(store, key, taken_at, deadline)
    return min(found, key=lambda each: each.create_revision, default=None)


async def find_last_failed(store: RemoteStore, key: bytes, deadline: float | None) -> KeyValue | None:
    """Find the job that failed last among those at `key` or at `key` with a suffix. Later failures have suffixes."""
    for first in (await store.range(rpc.RangeRequest(key=key, keys_only=True), deadline)).kvs:
        later = [
            each
            for each in await _with_suffixes(store, key, first.create_revision, deadline)
            # A suffix is the revision of the job's put. Any other number is part of an id that a program has chosen.
            if first.create_revision <= int(each.key.rpartition(b"~")[2]) < each.create_revision
        ]
        return max([first, *later], key=lambda each: each.create_revision)
    return None


async def _with_suffixes(store: RemoteStore, key: bytes, since: int, deadline: float | None) -> list[KeyValue]:
    """Return the failed jobs whose keys are `key` with a suffix, and were created at this revision or later."""
    start, end = prefix_range(key + b"~")
    request = rpc.RangeRequest(key=start, range_end=end, keys_only=True, min_create_revision=since)
    return [each for each in (await store.range(request, deadline)).kvs if _SUFFIXES.fullmatch(each.key, len(key))]


async def read_record(store: RemoteStore, name: bytes, id: bytes, deadline: float | None = None) -> JobFailure | None:
    """Return the record of the failed job with this id; None if there is no such job, or it has no record."""
    if not is_failed_job(name, name + FAILED + id):
        return None
    deadline = deadline or monotonic() + store.timeout
    jobs = (await store.range(rpc.RangeRequest(key=name + FAILED + id, keys_only=True), deadline)).kvs
    records = (await store.range(rpc.RangeRequest(key=name + FAILURE_RECORDS + id), deadline)).kvs if jobs else ()
    return decode_record(records[0].value, jobs[0].create_revision) if records else None


def decode_record(value: bytes | None, create_revision: int) -> JobFailure | None:
    """Decode a record. Returns None unless it is that of the failed job whose key was created at this revision."""
    with suppress(ValueError, LookupError, TypeError, OverflowError, OSError, RecursionError):
        fields = json.loads(value or b"")
        if fields["revision"] == create_revision:
            return JobFailure(
                time=datetime.fromtimestamp(fields["time"], UTC),
                process=bounded(str(fields["process"]), _MAX_NAME_BYTES),
                attempts=int(fields["attempts"]),
                exception=bounded(str(fields["exception"]), _MAX_NAME_BYTES),
                message=bounded(str(fields["message"]), MAX_EXCEPTION_MESSAGE_BYTES),
            )
    return None


async def delete_records(store: RemoteStore, name: bytes, ids: Sequence[bytes]) -> None:
    """Delete the failure records of a few jobs that are no longer among the failed jobs. If one of these jobs has
    already failed again, no record is deleted, and the records without a job expire later."""
    request = rpc.TxnRequest(
        compare=[Absent(name + FAILED + id).compare() for id in ids],
        success=[Delete(name + FAILURE_RECORDS + id).operation() for id in ids],
    )
    with suppress(Error), unguarded():
        await store.transact(request)


def describe_failure(failure: BaseException | None) -> tuple[str, str]:
    """Return the beginnings of an exception's type and of its message, as records keep them."""
    if failure is None:
        return "", ""
    return bounded(_name_of(type(failure)), _MAX_NAME_BYTES), bounded(_message_of(failure), MAX_EXCEPTION_MESSAGE_BYTES)


def _name_of(kind: type[BaseException]) -> str:
    """Return the name of an exception's type as a traceback shows it."""
    return (
        kind.__qualname__ if kind.__module__ in ("builtins", "__main__") else f"{kind.__module__}.{kind.__qualname__}"
    )


def _message_of(failure: BaseException) -> str:
    try:
        return str(failure)
    except Exception:
        return "<exception str() failed>"
