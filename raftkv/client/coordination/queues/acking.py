"""Carries out the transactions that acknowledge a job (`Job.acking`).

The job's hold guards both branches. It is added to the conditions, and `otherwise` is nested under a second test of the
hold. So the transaction's status, which is all that the session keeps for a retry, still shows whether `then` was
carried out.
"""

from collections.abc import Coroutine, Iterable, Sequence
from typing import Any

from raftkv.client.coordination.holds.guarded_writes import transact_guarded
from raftkv.client.coordination.queues.jobs import AckJob, AsyncJob
from raftkv.client.errors import NOT_DONE, NotApplied, NotHeld, WrongType, WrongValue
from raftkv.client.keys.transactions import (
    Condition,
    Guarded,
    Operation,
    Outcome,
    PutJob,
    as_operations,
    puts_in,
    transaction_request,
    with_holds,
)
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.operations import FOR_PINGS
from raftkv.common.protocol.queue_keys import JOBS, RESULT
from raftkv.wire.etcd import rpc_pb2 as rpc


def transact(
    store: RemoteStore,
    when: Condition | Iterable[Condition],
    then: Operation | Iterable[Operation],
    otherwise: Operation | Iterable[Operation],
    reserve: int,
) -> Coroutine[Any, Any, Outcome]:
    """Return a coroutine that carries out a transaction, as `Client.transaction` describes. The arguments are read at
    once, since they may be generators that call the client."""
    conditions, tickets = with_holds(when)
    success = as_operations("then", then)
    failure = as_operations("otherwise", otherwise)
    if reserve not in (0, 1, 2):
        raise WrongValue(f"reserve must be 0, 1 or 2, not {reserve!r}")
    if jobs := _jobs_in(success + failure):
        _check_new_ids(success)
        _check_new_ids(failure)
        return _transact_acking(store, jobs, conditions, success, failure, int(reserve))
    request, timed = transaction_request(conditions, success, failure)
    request.reserve = int(reserve)

    async def send() -> Outcome:
        return Outcome(request, await transact_guarded(store, tickets, request, timed))

    return send()


def _jobs_in(operations: Sequence[Operation]) -> list[AsyncJob[Any]]:
    return [*{each.job: None for each in operations if isinstance(each, AckJob)}]


def _check_new_ids(branch: Sequence[Operation]) -> None:
    """Refuse a new job with the id of one that the branch acknowledges. The put would do nothing, since the id is still
    in use, and the acknowledgement would then delete the only job with that id.
    """
    acked = {(job.queue, job.id) for job in _jobs_in(branch)}
    for each in branch:
        if isinstance(each, PutJob) and (each.name, each.id) in acked:
            raise WrongValue(f"the job {each.id!r} is being acknowledged: give the new job another id; {NOT_DONE}")


async def _transact_acking(
    store: RemoteStore,
    jobs: list[AsyncJob[Any]],
    conditions: list[Condition],
    success: list[Operation],
    failure: list[Operation],
    reserve: int,
) -> Outcome:
    if any(job.ticket.store is not store for job in jobs):
        raise WrongType(f"a job must be acknowledged by the client that has taken it; {NOT_DONE}")
    for job in jobs:
        if job.holder().is_invalid():
            job.ticket.raise_lost()
    acked: list[AsyncJob[Any]] | None = None
    try:
        for job in jobs:
            job.ticket.begin_transaction()
        outcome = await _send(store, jobs, conditions, success, failure, reserve)
        acked = [] if outcome is None else _jobs_in(success if outcome else failure)
        for job in acked:
            job.is_settled = True
            job.is_acked_in_transaction = True
    except NotApplied:
        acked = []
        raise
    finally:
        for job in jobs:
            job.ticket.end_transaction(None if acked is None else job in acked)
    if outcome is not None:
        return outcome
    if len(jobs) == 1:  # with several jobs, the response does not say which one is lost
        jobs[0].ticket.raise_lost()
    raise NotHeld(f"lost: a job's lease has ended, or the job was deleted; {NOT_DONE}", "FAILED_PRECONDITION")


def _is_as_taken(job: AsyncJob[Any]) -> rpc.Compare:
    """Return the comparison that the job has been neither deleted nor replaced. Checking the hold is not enough: it
    survives a plain deletion of the job, after which the next job of the ordering key may have run.
    """
    return rpc.Compare(key=job.key_under(JOBS), target=rpc.Compare.MOD, mod_revision=job.ticket.revision)


async def _send(
    store: RemoteStore,
    jobs: list[AsyncJob[Any]],
    conditions: list[Condition],
    success: list[Operation],
    failure: list[Operation],
    reserve: int,
) -> Outcome | None:
    """Send the transaction. Returns None if nothing was applied, because one of the jobs is no longer held."""
    guards, tickets = with_holds([*conditions, *jobs])
    unchanged = [*map(_is_as_taken, jobs)]
    holds = [compare for job in jobs for compare in job.ticket.conditions()] + unchanged
    while True:
        request, timed = transaction_request(guards, success, [Guarded(holds, failure)] if conditions else ())
        request.compare.extend(unchanged)
        # A kept result needs no more space than its job frees. So if results are the only puts, use the reserve.
        has_only_results = timed and all(RESULT in put.key for put in puts_in([*request.success, *request.failure]))
        request.reserve = FOR_PINGS if has_only_results else reserve
        response = await transact_guarded(store, tickets, request, timed)
        if response.succeeded:
            return Outcome(request, response)
        if not conditions:
            return None
        # The nested response is missing only if this is the session's stored result of a transaction that changed
        # nothing. Then send the transaction again.
        if response.responses[0].HasField("response_txn"):
            nested = response.responses[0].response_txn
            otherwise = rpc.TxnResponse(header=response.header, responses=nested.responses)
            carried_out = rpc.TxnRequest(failure=request.failure[0].request_txn.success)
            return Outcome(carried_out, otherwise) if nested.succeeded else None
