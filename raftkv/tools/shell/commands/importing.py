"""Writes the keys of an export to a cluster whose programs may be running.

A worker may take a job as soon as it exists. So the pauses, the limits and the ordinary keys come first, since the job
may need them. Then each job is put with its delay, its priority and its ordering key in one operation, in the order in
which workers would have taken the jobs. The records of schedules, and the records and orders of failed jobs, come last,
because they are valid only if written after what they describe.
"""

import json
import math
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, Final, NamedTuple

from raftkv.client.arguments import as_bytes, checked_ttl
from raftkv.client.client import Client
from raftkv.client.coordination.queues.queue import job_put
from raftkv.client.errors import NOT_DONE, Error, NotApplied, OutcomeUnknown
from raftkv.client.failures import FailureKind, kind_of
from raftkv.client.internal import call_leader, read_from_leader, run_on_store
from raftkv.client.keys.many_writes import raise_worst, set_write
from raftkv.client.keys.transactions import Absent, Delete, Put
from raftkv.client.store import RemoteStore
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.celery_jobs import chord_counter_of
from raftkv.common.protocol.lock_keys import SCHEDULE_RECORD
from raftkv.common.protocol.operations import MAX_TTL_S, encode_arguments
from raftkv.common.protocol.queue_keys import (
    FAILED,
    FAILED_ORDER,
    FAILURE_RECORD_TTL_S,
    FAILURE_RECORDS,
    JOBS,
    LIMITS,
    MAX_PRIORITY,
    ORDER,
    PAUSE,
    PAUSED,
    PRIORITY,
    TAKEN,
    Order,
    decode_limits,
    decode_order,
    split_key,
    with_revision,
)
from raftkv.common.protocol.started_marks import decode_mark, is_started_hold
from raftkv.common.system.units import show_bytes, show_keys
from raftkv.tools.console.words import shown, to_text
from raftkv.tools.shell.commands.export_lines import ExportedKey
from raftkv.tools.shell.commands.keys import read_pages
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.raft_pb2 import StatusReply, StatusRequest

BATCH_BYTES: Final = 512 << 10
_BATCH_KEYS: Final = 10_000
_ORDERED_BATCH_KEYS: Final = 500
_AMPLE_BYTES: Final = 8 * BATCH_BYTES
"""Enough free space for a batch, and for what other programs write at the same time."""
_SPECIAL: Final = re.compile(rb"/\.|chord-unlock-")
"""Matches every key of a queue, a schedule or a chord. Other keys skip the slower checks."""
_PRIORITIES: Final = {b"%d" % number: number for number in range(-MAX_PRIORITY, MAX_PRIORITY + 1) if number}


class _Job(NamedTuple):
    line: ExportedKey
    delay: ExportedKey | None
    """The job's key in `.taken`. The hold of a worker becomes a delay, which ends when that hold would have expired."""
    priority: int
    order: Order | None

    @property
    def key(self) -> bytes:
        return self.line.key

    @property
    def value(self) -> bytes:
        return self.line.value

    @property
    def sequence(self) -> tuple[bytes, bytes] | None:
        """The queue's name and the ordering key, if the job has one."""
        return None if self.order is None else (split_key(self.key)[0], self.order.key)


class _JobPut(NamedTuple):
    """A job as it is written, both as one operation and as the keys that the operation creates."""

    operation: tuple[Any, ...]
    puts: list[Put]
    """The job's own key comes first."""


class Import:
    """One run of IMPORT."""

    def __init__(self, client: Client, only_missing: bool, total: int, progress: Callable[[int], None]) -> None:
        self._client = client
        self._only_missing = only_missing
        self._total = total
        self._progress = progress
        self._written = 0
        self._existed = 0
        self._expired = 0

    def run(self, keys: dict[bytes, ExportedKey]) -> str:
        """Write the keys, and return a summary. This changes `keys`. Raises Error, which says how far it got."""
        plain = {key: keys.pop(key) for key in [*keys] if not _SPECIAL.search(key)}
        self._set_aside_started(keys)
        jobs = _extract_jobs(keys)
        pauses = [keys.pop(key) for key in [*keys] if key == split_key(key)[0] + PAUSE and keys[key].value == PAUSED]
        limits = [keys.pop(key) for key in [*keys] if _holds_limits(keys[key])]
        failed_orders = [keys.pop(key) for key in [*keys] if _is_under(FAILED_ORDER, key)]
        for key in [key for key in keys if _is_under(ORDER, key) and decode_order(keys[key].value)]:
            del keys[key]  # the export has left out its job, which had expired
            self._expired += 1
        records = [keys.pop(key) for key in [*keys] if key.endswith(SCHEDULE_RECORD) or _failed_job_of(key)]
        failed = {key: keys.pop(key) for key in [*keys] if split_key(key)[1] == FAILED}
        parts = Counter(filter(None, map(chord_counter_of, keys)))
        counters = [(keys.pop(key), count) for key, count in parts.items() if key in keys]
        for pause in pauses:
            self._write_pause(pause)
        for each in limits:
            self._write_limits(each)
        self._write_keys(chain(plain.values(), keys.values()))
        for counter, count in counters:
            self._write_chord_counter(counter, count)
        self._write_keys(sorted(failed.values(), key=lambda job: job.created), keeps_order=True)
        for batch in self._batches_in_order(jobs):
            for independent in _without_successors(batch):
                self._write_jobs(independent)
        self._write_keys(failed_orders)
        self._write_keys(self._with_new_revisions(records, failed))
        summary = f"OK: {show_keys(self._written)}"
        if self._only_missing:
            summary += f"; {self._existed} existed already"
        return f"{summary}; {self._expired} had expired" if self._expired else summary

    def _set_aside_started(self, keys: dict[bytes, ExportedKey]) -> None:
        """Turn each job that had started into a failed job, and its hold into the record of the failure. No worker
        holds the imported job, and it must not be redelivered automatically.
        """
        for hold in [each for each in keys.values() if is_started_hold(each.key, each.value)]:
            name, _, id = split_key(hold.key)
            mark = decode_mark(keys.pop(hold.key).value)
            self._expired += keys.pop(name + PRIORITY + id, None) is not None
            if mark is None or (job := keys.pop(name + JOBS + id, None)) is None:
                self._expired += 1
                continue
            failed_id = id
            while name + FAILED + failed_id in keys:
                failed_id = with_revision(failed_id, job.created)
            record = mark.failure_record(job.created, attempts=1)
            moved = [
                job._replace(key=name + FAILED + failed_id),
                ExportedKey(name + FAILURE_RECORDS + failed_id, record, ttl=FAILURE_RECORD_TTL_S),
            ]
            if order := keys.pop(name + ORDER + id, None):
                moved.append(order._replace(key=name + FAILED_ORDER + failed_id))
            keys.update((each.key, each) for each in moved)

    def _write_keys(self, keys: Iterable[ExportedKey], keeps_order: bool = False) -> None:
        for batch in self._batches_in_order(keys) if keeps_order else _batches(keys, _BATCH_KEYS):
            self._write_batch(batch)
            self._show_progress()

    def _batches_in_order[Item: (ExportedKey, _Job)](self, items: Iterable[Item]) -> Iterator[list[Item]]:
        """Like `_batches`, but yield single items where space is short. A store that refuses one write of a batch may
        still accept a later, smaller one, which would then come first."""
        for batch in _batches(items, _ORDERED_BATCH_KEYS):
            if len(batch) == 1 or _free_bytes(self._client, [item.key for item in batch]) >= _AMPLE_BYTES:
                yield batch
            else:
                yield from ([item] for item in batch)

    def _write_batch(self, batch: list[ExportedKey]) -> None:
        """Write the keys that have not expired, each at a revision of its own."""
        keys = [(each, ttl) for each in batch if (ttl := _seconds_left(each)) != 0]
        self._expired += len(batch) - len(keys)
        writes = [set_write(each.key, each.value, ttl, self._only_missing) for each, ttl in keys]
        failures = []
        for (each, ttl), outcome in zip(keys, run_on_store(self._client, RemoteStore.write_all, writes), strict=True):
            if not isinstance(outcome, Error):
                self._count(1, outcome is not False)
                continue
            put = Put(each.key, each.value, ttl=ttl)
            try:
                if not _is_too_large(outcome):
                    raise outcome
                self._count(1, _write_large(self._client, [put], self._only_missing))
            except Error as error:
                failures.append((error, put))
        if failures:
            raise self._failure(failures)

    def _write_pause(self, pause: ExportedKey) -> None:
        operation = encode_arguments(ops.PauseQueue(pause.key.removesuffix(PAUSE), 1))
        try:
            is_new = run_on_store(self._client, RemoteStore.apply, *operation)
        except Error as error:
            raise self._failure([(error, Put(pause.key, pause.value))]) from None
        self._count(1, is_new or not self._only_missing)

    def _write_limits(self, limits: ExportedKey) -> None:
        """Write a queue's limits with SetQueueLimits. An older cluster refuses that operation, whereas it would
        silently ignore the key.
        """
        operation = encode_arguments(ops.SetQueueLimits(limits.key.removesuffix(LIMITS), limits.value))
        try:
            is_missing = not (self._only_missing and self._client.get(limits.key) is not None)
            if is_missing:
                run_on_store(self._client, RemoteStore.apply, *operation)
        except Error as error:
            raise self._failure([(error, Put(limits.key, limits.value))]) from None
        self._count(1, is_missing)

    def _write_chord_counter(self, counter: ExportedKey, parts: int) -> None:
        """Write the counter repeatedly, until its version is the number of finished parts. Otherwise the chord would
        never end.
        """
        if (ttl := _seconds_left(counter)) == 0:
            self._expired += 1
            return
        try:
            existing = self._client.entry(counter.key)
            writes = [set_write(counter.key, counter.value, ttl)] * (parts - (existing.version if existing else 0))
            raise_worst(run_on_store(self._client, RemoteStore.write_all, writes))
        except Error as error:
            raise self._failure([(error, Put(counter.key, counter.value))]) from None
        self._count(1, bool(writes) or not self._only_missing)

    def _write_jobs(self, batch: list[_Job]) -> None:
        """Put the jobs, each at a revision of its own: the jobs of one revision would be ordered by their ids."""
        jobs = [found for job in batch if (found := _put_of(job))]
        self._expired += sum(1 + bool(job.delay) + bool(job.priority) + bool(job.order) for job in batch)
        self._expired -= sum(len(job.puts) for job in jobs)
        failures = []
        outcomes = run_on_store(self._client, RemoteStore.write_all, [encode_arguments(job.operation) for job in jobs])
        for job, outcome in zip(jobs, outcomes, strict=True):
            try:
                self._count(len(job.puts), self._finish_job(job.puts, outcome))
            except Error as error:
                failures.append((error, job.puts[0]))
        if failures:
            raise self._failure(failures)
        self._show_progress()

    def _finish_job(self, puts: list[Put], outcome: bool | Error) -> bool:
        """If the operation could not put a job, write the job's keys directly where necessary. Returns whether the job
        counts as imported.
        """
        if _is_too_large(outcome):
            outcome = _write_large(self._client, puts, if_absent=True)
        if isinstance(outcome, Error):
            raise outcome
        if outcome or self._only_missing:
            return outcome
        # Overwriting a job's key would count as an attempt. So keep an identical job, and delete a different one first.
        if self._client.get(puts[0].key) not in (None, puts[0].value):
            name, _, id = split_key(as_bytes("key", puts[0].key))
            self._client.transaction(then=[Delete(name + part + id) for part in (JOBS, TAKEN, PRIORITY)])
            _write_together(self._client, puts)
        return True

    def _with_new_revisions(
        self, records: list[ExportedKey], failed: Mapping[bytes, ExportedKey]
    ) -> Iterator[ExportedKey]:
        """Yield the records. A failure record names its job's revision, so it is updated to the revision after the
        import.
        """
        revisions = {}
        try:
            for name in {split_key(record.key)[0] for record in records if _failed_job_of(record.key)}:
                for page in read_pages(self._client, name + FAILED):
                    for entry in page:
                        if entry.key in failed and entry.value == failed[entry.key].value:
                            revisions[entry.key] = entry.created_revision
        except Error as error:
            raise self._failure([(error, Put(records[0].key, b""))]) from None
        for record in records:
            job = _failed_job_of(record.key)
            yield _with_revision(record, failed[job].created, revisions[job]) if job in revisions else record

    def _count(self, keys: int, is_written: bool) -> None:
        if is_written:
            self._written += keys
        else:
            self._existed += keys

    def _show_progress(self) -> None:
        self._progress(self._written + self._existed + self._expired)

    def _failure(self, failures: Sequence[tuple[Error, Put]]) -> Error:
        """Return the command's error for the writes of one batch that have failed."""
        error, put = max(failures, key=lambda each: isinstance(each[0], OutcomeUnknown))
        kind = NotApplied if isinstance(error, NotApplied) and not self._written else OutcomeUnknown
        progress = f"{self._written} of {show_keys(self._total)} are imported"
        cause = str(error).replace(f"; {NOT_DONE}", "")  # true of the write, but not of the import
        if error.code == "INVALID_ARGUMENT" or kind_of(cause) is FailureKind.MESSAGE_TOO_LARGE:
            key = shown(to_text(as_bytes("key", put.key)))
            advice = f"{key} with its value of {show_bytes(len(put.value))} is too large (see MAX_REQUEST_BYTES)"
            # The transport's error would name its own limit, which is a higher one.
            return kind(f"{progress}, and {advice}" + (f": {cause}" if _is_too_large(error) else ""), error.code)
        return kind(f"{progress}, and the import may be repeated; the cause: {cause}", error.code)


def _seconds_left(exported: ExportedKey, margin_s: int = 0) -> int | None:
    """Return the time to live with which to write the key now: None if it has none, and 0 if it has expired."""
    if exported.ttl is None and exported.deadline is None:
        return None
    limits = [] if exported.ttl is None else [exported.ttl]
    if exported.deadline is not None:
        limits.append(math.ceil(exported.deadline - time.time()))
    return min(max(min(limits) + margin_s, 0), MAX_TTL_S)


def _free_bytes(client: Client, keys: list[bytes]) -> float:
    """Return how much space the store and the quotas of these keys have left; 0 if that cannot be found out."""
    try:
        status = StatusReply.FromString(read_from_leader(client, "/RaftNode/Status", StatusRequest()))
        quotas = [quota for quota in client.quotas() if any(key.startswith(quota.prefix) for key in keys)]
    except Error:
        return 0
    in_store = status.quota_bytes - status.state_bytes if status.quota_bytes else math.inf
    return min([in_store, *(quota.max_bytes - quota.size for quota in quotas)])


def _batches[Item: (ExportedKey, _Job)](items: Iterable[Item], max_count: int) -> Iterator[list[Item]]:
    batch: list[Item] = []
    size = 0
    for item in items:
        size += len(item.key) + len(item.value)
        if batch and (len(batch) == max_count or size > BATCH_BYTES):
            yield batch
            batch = []
            size = len(item.key) + len(item.value)
        batch.append(item)
    if batch:
        yield batch


# ---- jobs ------------------------------------------------------------------------------------------------------------


def _extract_jobs(keys: dict[bytes, ExportedKey]) -> list[_Job]:
    """Remove the jobs from `keys`, with their delays, priorities and orders, and return them in the order of their
    delivery. Jobs without the field `created` keep the order of their lines."""
    jobs = []
    for key in [*keys]:
        name, kind, id = split_key(key)
        if not (name and kind == JOBS and id):
            continue
        delay = keys.get(name + TAKEN + id)
        if delay is not None and _seconds_left(delay) is not None:
            del keys[delay.key]
        else:
            delay = None
        priority = keys.get(name + PRIORITY + id)
        if number := _PRIORITIES.get(priority.value, 0) if priority else 0:
            del keys[name + PRIORITY + id]
        order = keys.get(name + ORDER + id)
        if decoded := decode_order(order.value) if order else None:
            del keys[name + ORDER + id]
        jobs.append(_Job(keys.pop(key), delay, number, decoded))
    jobs.sort(key=lambda job: (job.line.created, job.order.position if job.order else 0))
    # A job can't overtake earlier jobs with the same ordering key, so sort it by the lowest priority among them and
    # itself.
    lowest: dict[tuple[bytes, bytes], int] = {}
    priorities: dict[bytes, int] = {}
    for job in jobs:
        if sequence := job.sequence:
            priorities[job.key] = lowest[sequence] = min(job.priority, lowest.get(sequence, MAX_PRIORITY))
    return sorted(jobs, key=lambda job: -priorities.get(job.key, job.priority))


def _without_successors(jobs: list[_Job]) -> Iterator[list[_Job]]:
    """Divide the jobs, so that those of one ordering key are not sent together. If one of them were refused, the next
    could still be put, and a repeated import would reverse the two."""
    part: list[_Job] = []
    sequences: set[tuple[bytes, bytes]] = set()
    for job in jobs:
        if (sequence := job.sequence) in sequences:
            yield part
            part = []
            sequences.clear()
        part.append(job)
        if sequence:
            sequences.add(sequence)
    yield part


def _holds_limits(exported: ExportedKey) -> bool:
    return exported.key == split_key(exported.key)[0] + LIMITS and decode_limits(exported.value) is not None


def _is_under(part: bytes, key: bytes) -> bool:
    """Whether the key begins with the name of a queue and this part."""
    return key.startswith(split_key(key)[0] + part)


def _put_of(job: _Job) -> _JobPut | None:
    """Return how to write the job now, or None if it has expired."""
    if (expires := _seconds_left(job.line)) == 0:
        return None
    # An exported time may be up to a second too short, and a delay must not end early.
    delay = (job.delay and _seconds_left(job.delay, margin_s=1)) or 0
    if expires and expires <= delay:
        expires = min(delay + 1, MAX_TTL_S)
    name, _, id = split_key(job.key)
    puts = [Put(job.key, job.value, ttl=expires)]
    if delay:
        puts.append(Put(name + TAKEN + id, b"", ttl=delay))
    if job.priority:
        puts.append(Put(name + PRIORITY + id, b"%d" % job.priority, ttl=expires))
    if ordering_key := job.order.key if job.order else b"":
        puts.append(Put(name + ORDER + id, Order(ordering_key).encode()))
    return _JobPut(job_put(name, id, job.value, delay, job.priority, expires or 0, ordering_key), puts)


def _failed_job_of(key: bytes) -> bytes:
    """Return the key of the failed job that the record with this key describes. It is empty for any other key."""
    name = split_key(key)[0]
    is_record = key.startswith(name + FAILURE_RECORDS)
    return name + FAILED + key.removeprefix(name + FAILURE_RECORDS) if is_record else b""


def _with_revision(record: ExportedKey, old: int, new: int) -> ExportedKey:
    """Change the revision in a failure record from `old` to `new`. A record with another revision describes an earlier
    job, and stays unchanged. `old` is 0 if the export lacks the job's revision, and then matches any record.
    """
    with suppress(ValueError, LookupError, TypeError, RecursionError):
        fields = json.loads(record.value)
        if old in (fields["revision"], 0):
            return record._replace(value=json.dumps(fields | {"revision": new}, ensure_ascii=False).encode())
    return record


# ---- large values ----------------------------------------------------------------------------------------------------


def _is_too_large(outcome: object) -> bool:
    return isinstance(outcome, NotApplied) and outcome.code == "INVALID_ARGUMENT"


def _write_together(client: Client, puts: list[Put]) -> None:
    """Write one key, or the keys of one job, whatever the size of the value."""
    try:
        client.transaction(then=puts)
    except NotApplied as error:
        if not _is_too_large(error):
            raise
        _write_large(client, puts, if_absent=False)


def _write_large(client: Client, puts: list[Put], if_absent: bool) -> bool:
    """Write the keys in a transaction of etcd's API. That API accepts values above MAX_VALUE_BYTES, so an export may
    contain them. With `if_absent`, this returns False and writes nothing if the first key exists."""
    request = rpc.TxnRequest(compare=[Absent(puts[0].key).compare()] if if_absent else [])
    for put in puts:
        lease = run_on_store(client, RemoteStore.grant, checked_ttl(put.ttl)).ID if put.ttl else None
        request.success.append(Put(put.key, put.value, lease).operation())
    is_written = rpc.TxnResponse.FromString(call_leader(client, "/etcdserverpb.KV/Txn", request)).succeeded
    for write in () if is_written else request.success:
        if write.request_put.lease:
            run_on_store(client, RemoteStore.revoke, write.request_put.lease)
    return is_written
