"""Counts how often in a row a job's worker has died, so that the engine can quarantine the job (quarantine.py).

The cluster counts a job's attempts, but does not say how they have ended. So a retried job has a marker key, which
holds the number of the first attempt that no worker is known to have survived. The worker deletes the marker when the
handler has returned, has failed or was interrupted. A first attempt gets no marker, which would double the cost of
every job. It is instead presumed to have ended in a crash.

A marker is only advisory, so an error while reading or writing one never fails a job.
"""

from contextlib import suppress
from typing import Final

from raftkv.client.coordination.holds.leases import LeaseRenewer
from raftkv.client.coordination.queues.job_ticket import JobTicket
from raftkv.client.errors import Error
from raftkv.client.guards import unguarded
from raftkv.client.keys.transactions import Put, transaction_request
from raftkv.common.protocol import signatures as ops
from raftkv.common.protocol.operations import Code, encode_arguments
from raftkv.common.protocol.queue_keys import CRASH_MARKERS
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc

_TTL_S: Final = 7 * 24 * 3600
"""Markers expire, since one is left behind if its job is cancelled, or is set aside after a crash."""


class CrashMarker:
    """The marker of a job during one attempt. It must not refer to the ticket: the ticket's lease refers to the marker,
    which would make a reference cycle.
    """

    _has_noted_survival = False

    def __init__(self, renewer: LeaseRenewer, ticket: JobTicket, max_attempts: int) -> None:
        self._renewer = renewer
        self._key = ticket.queue + CRASH_MARKERS + ticket.job.id
        self._attempt = ticket.job.attempts
        self._max_attempts = max_attempts
        self._lease_ttl = ticket.lease.ttl

    async def count_crashes(self) -> int:
        """Return the number of consecutive crashes before this attempt, and write the marker, so that a crash of this
        attempt counts too. Do not call this for a first attempt.
        """
        store = self._renewer.store
        deadline = self._deadline()
        first = 1 if self._attempt == 2 else self._attempt
        with suppress(Error), unguarded():
            for marker in (await store.range(rpc.RangeRequest(key=self._key), deadline)).kvs:
                with suppress(ValueError):
                    if 0 < (marked := int(marker.value)) <= self._attempt:  # else an earlier job had this id
                        return self._attempt - marked
            request, timed = transaction_request((), Put(self._key, b"%d" % first, ttl=_TTL_S), ())
            request.reserve = 1  # the backlog behind a crashing worker may have filled the store
            await store.transact_with_ttls(request, timed, deadline)
        return self._attempt - first

    async def note_survival(self, next_attempt: int | None = None) -> None:
        """Record once that the handler has ended. `next_attempt` is None if the job is not being returned."""
        if not self._has_noted_survival:
            self._has_noted_survival = True
            # A first attempt is presumed to have crashed, and one crash suffices to quarantine a last attempt. So
            # record that it has not crashed.
            await self._write(refutes_presumption=next_attempt == self._max_attempts == 2)

    async def note_interrupt(self) -> None:
        """Record that the job returns because of an interrupt, a cancellation or the client's `close`, and not
        a crash."""
        await self._write(refutes_presumption=self._attempt == 1 and self._max_attempts != 1)

    async def _write(self, refutes_presumption: bool) -> None:
        store = self._renewer.store
        with suppress(Error), unguarded():
            if refutes_presumption:
                await store.apply(*encode_arguments(ops.SetWithTtl(self._key, b"2", _TTL_S)), self._deadline())
            elif self._attempt > 1:
                await store.apply(Code.DELETE, self._key, b"", b"", self._deadline())

    def _deadline(self) -> float:
        """Return a deadline for the marker's requests. It leaves the job's lease enough time for the next write, even
        if the client has no timeout.
        """
        renewer = self._renewer
        return monotonic() + renewer.release_timeout(min(renewer.store.timeout, self._lease_ttl / 2))
