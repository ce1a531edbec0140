"""Serves the operations of times to live, locks and queues in a cluster whose state machine lacks them.

A cluster records a version only when all members have reported it. So a cluster that 1.1.0 or 1.2.0 has founded refuses
these operations as long as a founding member has never run. Each function here emulates one operation with requests of
etcd's API, with the same keys and the same result. The emulations are slower, and the workers of a queue race for its
jobs.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable, Callable, Sequence
from copy import copy
from functools import cache, partial
from typing import Any, Final

from raftkv.client.coordination.holds.elections import read_first_ticket
from raftkv.client.errors import Error, NotApplied, OutcomeUnknown
from raftkv.client.failures import FailureKind
from raftkv.client.keys.entries import entry_of
from raftkv.client.keys.transactions import Absent, Delete, Exists, Get, Put, PutJob, Unchanged, transaction_request
from raftkv.client.keys.updates import Update
from raftkv.client.pipeline.calls import GET_MANY, TTL, Applied, PendingCall
from raftkv.client.store import RemoteStore, StoreCall, this_process
from raftkv.protocol import errors
from raftkv.protocol import signatures as ops
from raftkv.protocol.lock_keys import HOLDERS, QUEUE, bounds, decode_claim, key_of
from raftkv.protocol.operations import Code, arguments_of, encode_arguments
from raftkv.protocol.queue_keys import FAILED, JOBS, PRIORITY, TAKEN, TakenJob, decode_job, split_names, with_revision
from raftkv.protocol.signatures import IncrementWithTtl
from raftkv.protocol.versions import DEADLINES_VERSION
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue
from raftkv.wire.raft_pb2 import WaitRequest

_SMALL_NUMBER: Final = re.compile(rb"0|-?[1-9][0-9]{0,17}")
"""Matches a number so small that the sum of two fits into 64 bits. Any other increment is left to the cluster."""
_CANDIDATES: Final = 8
"""How many free jobs a worker reads at once. Other workers may take the first ones before it."""


class StoreOfAnyRelease(RemoteStore):
    _await_step: Callable[[StoreCall], Awaitable[None]] | None = None

    async def finish(self, call: StoreCall) -> Any:
        if self._await_step is not None:
            await self._await_step(call)
        try:
            return await super().finish(call)
        except NotApplied as error:
            if not replaces(call, error):
                raise
        store = self
        if call.await_step is not None:
            store = copy(self)  # other callers have other timeouts
            store._await_step = call.await_step
        return await carry_out(store, call)

    async def transact(self, request: rpc.TxnRequest, *arguments: Any, **options: Any) -> rpc.TxnResponse:
        """Like `RemoteStore.transact`, but leaves out the keys of jobs' priorities if the cluster's version is below 9.
        There such a key would have no effect, and nothing would delete it."""
        for op in [*request.success, *request.failure] if self.state_version < DEADLINES_VERSION else ():
            puts = op.request_txn.success
            if len(puts) > 1 and PRIORITY in puts[-1].request_put.key and puts[-1].request_put.value:
                if not self.state_version:
                    await self.ask(WaitRequest())  # connect, to learn the version
                if self.state_version < DEADLINES_VERSION:
                    del puts[-1]
                    _warn_of_priorities()
        return await super().transact(request, *arguments, **options)


@cache
def _warn_of_priorities() -> None:
    logging.getLogger(__name__).warning("raftkv: jobs get no priority until all members of the cluster are upgraded")


def replaces(call: PendingCall, error: NotApplied) -> bool:
    """Whether `carry_out` serves an operation that has failed."""
    return call.code in _OPERATIONS and error._kind is FailureKind.OUTDATED_MEMBER


async def carry_out(store: RemoteStore, call: PendingCall) -> Any:
    old = _OldCall(store, call)
    fields = arguments_of(call)._asdict() if call.code > 0 else {}
    numbers = {name: field for name, field in fields.items() if isinstance(field, int)}
    old.tail = fields.get("id") or fields.get("template") or fields.get("suffix", b"")
    if wake := store.forget(numbers.get("waits", 0)):
        wake(0)  # an emulated operation begins no wait at the leader
    return await _OPERATIONS[call.code](old, **numbers)


def _none_created(prefix: bytes, revision: int) -> rpc.Compare:
    """Return the condition that no key under this name has been created after this revision."""
    key, end = bounds(prefix)
    compare = rpc.Compare
    return compare(key=key, range_end=end, target=compare.CREATE, result=compare.LESS, create_revision=revision + 1)


def _held(key: bytes, lease: int, revision: int) -> list[rpc.Compare]:
    """Return the conditions that the key has this lease and this create revision."""
    created = rpc.Compare(key=key, target=rpc.Compare.CREATE, create_revision=revision)
    return [created, rpc.Compare(key=key, target=rpc.Compare.LEASE, lease=lease)]


class _OldCall:
    """One call. The method for an operation takes that operation's numbers (signatures.py) as arguments."""

    def __init__(self, store: RemoteStore, call: PendingCall) -> None:
        self.store = store
        self.key = call.key
        self.value = call.value
        self.deadline = call.deadline
        self.tail = b""
        self.is_void = call.is_void

    async def get(self, key: bytes) -> KeyValue | None:
        return next(iter((await self.store.range(rpc.RangeRequest(key=key), self.deadline)).kvs), None)

    async def _under(self, prefix: bytes, **options: Any) -> rpc.RangeResponse:
        start, end = bounds(prefix.removesuffix(b"/"))
        return await self.store.range(rpc.RangeRequest(key=start, range_end=end, **options), self.deadline)

    async def _write(self, when: Sequence[Any], *then: Any, keeps_value: bytes = b"") -> rpc.TxnResponse:
        """Carry out a transaction. `when` may mix the client's conditions with comparisons of etcd's API. A put of the
        key `keeps_value` leaves that key's value unchanged."""
        request, timed = transaction_request([each for each in when if not isinstance(each, rpc.Compare)], then, ())
        request.compare.extend(each for each in when if isinstance(each, rpc.Compare))
        for op in request.success:
            if keeps_value and op.request_put.key == keeps_value:
                op.request_put.ignore_value = True
        return await self.store.transact_with_ttls(request, timed, self.deadline, self.is_void)

    async def _use(self, lease: int, ttl: int) -> None:
        if ttl:
            await self.store.grant_as(lease, ttl)

    # ---- times to live -----------------------------------------------------------------------------------------------

    async def put(self, ttl: int) -> int:
        return (await self._write([], Put(self.key, self.value, ttl=ttl))).header.revision

    async def set_if_absent(self, ttl: int) -> bool:
        return (await self._write([Absent(self.key)], Put(self.key, self.value, ttl=ttl))).succeeded

    async def expire(self, ttl: int, when: Sequence[rpc.Compare] = ()) -> bool:
        put = Put(self.key, b"", ttl=ttl or None)
        return (await self._write([Exists(self.key), *when], put, keeps_value=self.key)).succeeded

    async def increment(self, ttl: int) -> int:
        """Increment a counter with a time to live. A new counter is created together with its lease, and an existing
        one is changed only if it still has its lease.

        If calls conflict, they fall back on a plain increment, which never conflicts. But if the counter has just
        expired, the plain increment creates it again without a lease. This call then attaches a lease. If it fails
        before it can, the next call attaches one.
        """
        key = self.key
        amount = self.value
        found = await self.get(self.key)
        if found and found.lease and _SMALL_NUMBER.fullmatch(found.value) and _SMALL_NUMBER.fullmatch(amount):
            result = int(found.value) + int(amount)
            if (await self._write([Unchanged(entry_of(found))], Put(key, b"%d" % result, found.lease))).succeeded:
                return result
            found = await self.get(key)
        if found is None and await self.set_if_absent(ttl):
            return int(amount)
        result = await self.store.apply(Code.INCREMENT, key, amount, b"", self.deadline)
        if result == int(amount) or not (found and found.lease):
            try:
                await self.expire(ttl, [rpc.Compare(key=key, target=rpc.Compare.LEASE, lease=0)])
            except Error as error:
                consequence = "the increment was applied, but the key may lack its ttl"
                raise OutcomeUnknown._because(error._reason, consequence, error.code) from None
        return int(result)

    async def increment_existing(self) -> int | None:
        before, _, after = self.tail.partition(b"%d")
        pattern = re.escape(before) + b"(0|-?[1-9][0-9]{0,18})" + re.escape(after)
        update = Update(self.store, self.key, id)
        try:
            while (value := await update.read()) is not None:
                number = int(found[1]) + int(self.value) if (found := re.fullmatch(pattern, value)) else None
                if number is None or not -(1 << 63) <= number < 1 << 63:
                    error = errors.NOT_A_NUMBER if number is None else errors.OVERFLOW
                    raise NotApplied._because(error.details, "the write was not applied", error.code.name)
                if await update.write(b"%s%d%s" % (before, number, after)):
                    return number
            return None
        finally:
            update.end()

    async def count_in_window(self, ttl: int, now_ms: int) -> int:
        while (found := await self.get(self.key)) is None or _end_of_window(end := found.value) <= now_ms / 1000:
            end = b"%.3f" % (now_ms / 1000 + ttl)
            when = Unchanged(entry_of(found)) if found else Absent(self.key)
            if (await self._write([when], Put(self.key, end, ttl=ttl))).succeeded:
                break
        increment = IncrementWithTtl(self.key + b"#count/" + end, self.value, ttl)
        return int(await self.store.apply(*encode_arguments(increment), self.deadline))

    async def ttl(self) -> int | None:
        found = await self.get(self.key)
        return await self.store.time_to_live(found.lease, self.deadline) if found and found.lease else None

    async def get_many(self) -> None:
        """Return None, which makes the client read the keys one by one."""

    # ---- locks -------------------------------------------------------------------------------------------------------

    async def lock(self, lease: int, ttl: int, waits: int) -> Applied:
        key = key_of(self.key, lease)
        while not waits:
            tickets, header = await read_first_ticket(self.store, self.key)
            if tickets:
                return Applied(False, 0)
            await self._use(lease, ttl)
            is_free = _none_created(self.key, header.revision)
            ttl = 0
            written = await self._write([is_free], Put(key, self.value, lease))
            if written.succeeded:
                return Applied(True, written.header.revision)
        await self._use(lease, ttl)
        return Applied(False, (await self._write([], Put(key, self.value, lease))).header.revision)

    async def unlock(self, lease: int, revision: int, part: bytes = b"") -> bool:
        key = key_of(self.key + part, lease)
        return (await self._write(_held(key, lease, revision), Delete(key))).succeeded

    async def mark(self, lease: int, revision: int, ttl: int) -> bool:
        put = Put(self.key + b"/" + self.tail, self.value, ttl=ttl or None)
        return (await self._write(_held(key_of(self.key, lease), lease, revision), put)).succeeded

    async def tickets_before(self, lease: int) -> tuple[list[KeyValue], list[KeyValue], int]:
        """Return the holders of a shared lock, the clients that wait before this one, and the revision."""
        queue = await self._under(self.key + QUEUE, sort_target=rpc.RangeRequest.CREATE)
        # Read the holders after the queue, so as not to miss a client that moves from the queue to the holders
        # meanwhile.
        holders = await self._under(self.key + HOLDERS)
        waiting = [each for each in queue.kvs if each.key == key_of(self.key + QUEUE, each.lease)]
        position = next((at for at, each in enumerate(waiting) if each.lease == lease), len(waiting))
        return [*holders.kvs], waiting[:position], queue.header.revision

    async def lock_shared(self, lease: int, ttl: int, waits: int) -> Applied:
        claim = decode_claim(self.value)
        waiting, holding = key_of(self.key + QUEUE, lease), key_of(self.key + HOLDERS, lease)
        while True:
            holders, ahead, revision = await self.tickets_before(lease)
            for own in (each for each in holders if each.key == holding):
                return Applied(True, own.create_revision)
            others = holders + ahead
            is_free = claim is not None and claim.has_capacity(len(others), (each.value for each in others))
            if not (is_free or waits):
                return Applied(False, 0)
            await self._use(lease, ttl)
            if claim is None or not is_free:
                return Applied(False, (await self._write([], Put(waiting, self.value, lease))).header.revision)
            parts = (HOLDERS,) if await self.get(waiting) else (HOLDERS, QUEUE)
            when = [_none_created(self.key + part, revision) for part in parts]
            ttl = 0
            written = await self._write(when, Put(holding, claim.kind, lease), Delete(waiting))
            if written.succeeded:
                return Applied(True, written.header.revision)

    # ---- queues ------------------------------------------------------------------------------------------------------

    async def free_jobs(self) -> list[KeyValue]:
        """Return the oldest jobs that no worker holds, without values."""
        taken = await self._under(self.key + TAKEN, keys_only=True)
        held = {self.key + JOBS + each.key.removeprefix(self.key + TAKEN) for each in taken.kvs}
        order = {"sort_target": rpc.RangeRequest.CREATE, "sort_order": rpc.RangeRequest.ASCEND}
        jobs = await self._under(self.key + JOBS, keys_only=True, limit=len(held) + _CANDIDATES, **order)
        return [job for job in jobs.kvs if job.key not in held]

    async def put_job_with_options(self, delay: int, priority: int, expires: int) -> None:
        if priority:
            _warn_of_priorities()
        if expires:
            await self.put_job(delay, expires)
        else:
            await self.store.apply(*encode_arguments(ops.PutJob(self.key, self.value, delay, self.tail)), self.deadline)

    async def put_job(self, delay: int, expires: int | None = None) -> None:
        job = PutJob(self.key, self.tail.decode(), self.value, delay or None, expires=expires)
        try:
            await self._write([], job)
        except NotApplied as error:
            if error.code != "PERMISSION_DENIED" or not re.fullmatch(rb"[0-9a-f]{32}", self.tail):
                raise
            # Write without the check of the id. A producer need not have the right to read, and a generated id is
            # unique.
            await self._write([], *job.puts())

    async def take_any_job(self, lease: int, ttl: int, max_attempts: int, turn: int) -> Applied:
        names = [name for name in split_names(self.key) if (await self.store.ask(WaitRequest(name=name))).revision]
        while names:
            name = names.pop((turn - 1) % len(names) if turn else 0)
            take = ops.TakeJob(name, lease, ttl, max_attempts, this_process())
            call = self.store.new_call(*encode_arguments(take), self.deadline)
            call.is_void = self.is_void
            applied: Applied = await self.store.finish(call)
            if applied.value:
                job = decode_job(applied.value)
                job = job._replace(id=name + JOBS + job.id, has_more=job.has_more or bool(names))
                return Applied(applied.is_done, applied.revision, job.encode())
            if applied.revision:
                return applied
        return Applied(False, 0)

    async def take_job(self, lease: int, ttl: int, max_attempts: int) -> Applied:
        while jobs := await self.free_jobs():
            for job in jobs:
                id = job.key.removeprefix(self.key + JOBS)
                when = [Unchanged(entry_of(job)), Absent(self.key + TAKEN + id)]
                if 0 < max_attempts < job.version:
                    written = await self._write(when, *await self._setting_aside(id))
                    if written.succeeded:
                        set_aside = TakenJob(id, b"", job.version - 1, True)
                        return Applied(False, written.header.revision, set_aside.encode())
                    continue
                await self._use(lease, ttl)
                then = Put(self.key + TAKEN + id, b"", lease), Put(job.key, b""), Get(job.key)
                ttl = 0
                written = await self._write(when, *then, keeps_value=job.key)
                if written.succeeded:
                    value = written.responses[2].response_range.kvs[0].value
                    return Applied(True, written.header.revision, TakenJob(id, value, job.version, True).encode())
        return Applied(False, 0)

    async def ack_job(self, lease: int, revision: int) -> bool:
        job, taken = self.key + JOBS + self.tail, self.key + TAKEN + self.tail
        return (await self._write(_held(taken, lease, revision), Delete(job), Delete(taken))).succeeded

    async def return_job(self, lease: int, revision: int, delay: int, counts: int, sets_aside: int) -> bool:
        """Return a job. The attempt always counts, since no request of etcd's API can lower the version of a key."""
        taken = self.key + TAKEN + self.tail
        then = await self._setting_aside(self.tail) if sets_aside else []
        then.append(Put(taken, b"", ttl=delay) if delay and not sets_aside else Delete(taken))
        return (await self._write(_held(taken, lease, revision), *then)).succeeded

    async def _setting_aside(self, id: bytes) -> list[Any]:
        job = await self.get(self.key + JOBS + id)
        failed = self.key + FAILED + id
        while job is not None and await self.get(failed) is not None:
            failed = with_revision(failed, job.create_revision)
        return [] if job is None else [Put(failed, job.value), Delete(job.key)]


_OPERATIONS: Final[dict[int, Callable[..., Awaitable[Any]]]] = {
    TTL: _OldCall.ttl,
    GET_MANY: _OldCall.get_many,
    Code.SET_WITH_TTL: _OldCall.put,
    Code.PUT_WITH_TTL: _OldCall.put,
    Code.SET_IF_ABSENT_WITH_TTL: _OldCall.set_if_absent,
    Code.INCREMENT_WITH_TTL: _OldCall.increment,
    Code.INCREMENT_EXISTING: _OldCall.increment_existing,
    Code.COUNT_IN_WINDOW: _OldCall.count_in_window,
    Code.EXPIRE: _OldCall.expire,
    Code.LOCK: _OldCall.lock,
    Code.UNLOCK: _OldCall.unlock,
    Code.LOCK_SHARED: _OldCall.lock_shared,
    Code.UNLOCK_SHARED: partial(_OldCall.unlock, part=HOLDERS),
    Code.MARK: _OldCall.mark,
    Code.PUT_JOB: _OldCall.put_job,
    Code.TAKE_JOB: _OldCall.take_job,
    Code.PUT_JOB_WITH_OPTIONS: _OldCall.put_job_with_options,
    Code.TAKE_ANY_JOB: _OldCall.take_any_job,
    Code.ACK_JOB: _OldCall.ack_job,
    Code.RETURN_JOB: _OldCall.return_job,
}


def _end_of_window(value: bytes) -> float:
    if not re.fullmatch(rb"[0-9]+\.[0-9]+", value):
        raise NotApplied._because(errors.NOT_A_WINDOW, "the write was not applied", errors.NOT_A_NUMBER.code.name)
    return float(value)
