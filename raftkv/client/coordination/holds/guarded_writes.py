"""Sends the transactions that have a lock, an election or a job as a condition.

A backlog may fill the store or a quota, and drains only if its workers can store their results. So the writes that a
job guards use the reserve (state/quotas/admission.py). If that is used up too, they wait for space: failing the job
would repeat its handler, and finally set a healthy job aside.
"""

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol, cast

from raftkv.client.arguments import Seconds
from raftkv.client.errors import NotApplied, NotHeld, not_done, reason_of
from raftkv.client.failures import exceeded_quota, is_out_of_space
from raftkv.client.keys.transactions import puts_in
from raftkv.client.store import RemoteStore
from raftkv.wire.etcd import rpc_pb2 as rpc

_LOG: Final = logging.getLogger("raftkv.client.coordination.queues")
_FIRST_PAUSE_S: Final = 0.1
_LONGEST_PAUSE_S: Final = 3.0
"""The pause between two attempts doubles up to this time, since each attempt is an entry of the log."""


class Guard(Protocol):
    """A `Ticket` (tickets.py)."""

    @property
    def waits_for_space(self) -> bool: ...

    def is_invalid(self) -> bool: ...


class _JobGuard(Guard, Protocol):
    """A ticket that `waits_for_space`."""

    def held_bytes(self, prefix: bytes) -> int: ...

    async def pause_for_space(self, seconds: float) -> bool: ...


async def transact_guarded(
    store: RemoteStore,
    tickets: Sequence[Guard],
    request: rpc.TxnRequest,
    timed: Sequence[tuple[rpc.PutRequest, Seconds]] = (),
) -> rpc.TxnResponse:
    """Like `RemoteStore.transact_with_ttls`, but raises NotHeld if a ticket is lost before the request is sent."""
    is_invalid: Callable[[], bool] | None = partial(_is_any_invalid, tickets) if tickets else None
    if not (jobs := [cast(_JobGuard, ticket) for ticket in tickets if ticket.waits_for_space]):
        return await store.transact_with_ttls(request, timed, None, is_invalid)
    request.reserve = request.reserve or 1
    pause = _FIRST_PAUSE_S
    while True:
        try:
            return await store.transact_with_ttls(request, timed, None, is_invalid)
        except NotApplied as refusal:
            if not is_out_of_space(refusal) or _can_never_fit(store, jobs, request, refusal):
                raise
            if pause == _FIRST_PAUSE_S:
                _LOG.warning("raftkv: a worker keeps its job, and waits for space: %s", reason_of(refusal))
            if not await jobs[0].pause_for_space(pause):
                raise
        if _is_any_invalid(tickets):
            raise not_done(NotHeld, "lost while the write waited for space", "FAILED_PRECONDITION")
        pause = min(2 * pause, _LONGEST_PAUSE_S)
        for put, _ in timed:
            put.lease = 0  # the refused attempt has revoked it


def _is_any_invalid(tickets: Sequence[Guard]) -> bool:
    return any(ticket.is_invalid() for ticket in tickets)


def _can_never_fit(store: RemoteStore, jobs: Sequence[_JobGuard], request: rpc.TxnRequest, refusal: NotApplied) -> bool:
    """Whether the transaction is larger than the quota or the store that has refused it. Its jobs count too, since they
    stay stored for as long as it waits."""
    status = leader.status if (leader := store.cluster.search.leader) else None
    prefix, limit = exceeded_quota(str(refusal)) or (b"", status.quota_bytes if status else 0)
    sizes = [
        sum(len(put.key) + len(put.value) for put in puts_in(branch) if put.key.startswith(prefix))
        for branch in (request.success, request.failure)
    ]
    return 0 < limit < max(sizes) + sum(job.held_bytes(prefix) for job in jobs)
