"""Leader election for applications (not Raft's own): one of several programs leads, and all can see which one.

They are compatible with the elections of etcd's Go package `concurrency` and of `etcdctl elect`. The candidates wait in
a queue, as for a lock: each creates a key that holds its value, and the candidate with the oldest key leads.
"""

from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from functools import partial
from typing import Self

from raftkv.client.arguments import Seconds, as_bytes, checked_wait
from raftkv.client.coordination.holds.holding import AsyncHolding, Holding
from raftkv.client.coordination.holds.leases import LeaseRenewer, OnLost
from raftkv.client.coordination.holds.locks import LockTicket
from raftkv.client.coordination.holds.tickets import Ticket
from raftkv.client.coordination.holds.waiting import Waiter
from raftkv.client.errors import NotApplied, NotHeld
from raftkv.client.guards import Block, Blocks, unguarded
from raftkv.client.store import RemoteStore
from raftkv.client.watches.change import next_change
from raftkv.common.protocol.lock_keys import bounds, key_of
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue


async def read_first_ticket(store: RemoteStore, name: bytes) -> tuple[list[KeyValue], rpc.ResponseHeader]:
    """Return a list with the oldest ticket of a name, if there is one, and the header of the response."""
    start, end = bounds(name)
    request = rpc.RangeRequest(key=start, range_end=end, sort_target="CREATE", sort_order="ASCEND", limit=1)
    while True:
        found = await store.range(request)
        tickets = [item for item in found.kvs if item.lease and item.key == key_of(name, item.lease)]
        if tickets or not found.more:
            return tickets[:1], found.header
        request.limit *= 16  # there are keys other than tickets under this name, so read more


class _Candidacy(LockTicket):
    async def _take(self, waiter: Waiter, waits: bool) -> bool:
        self.lease.is_for_election = True
        return await super()._take(waiter, waits)


class AsyncElection(AsyncHolding):
    """An election, for the tasks of an event loop.

        async with client.election("scheduler") as election:
            await election.campaign("host-7")
            ...  # this program leads

    From a successful `campaign` until `resign`, the client's writes inside the block apply only while the program
    leads, and otherwise raise NotHeld. At the end of the block, the program resigns. If it has lost its latest
    leadership, the end of the block raises NotHeld, unless another exception ends the block.
    """

    _latest: Ticket | None = None
    """The ticket of the latest successful campaign, until the end of a block."""

    def __init__(
        self, renewer: LeaseRenewer, name: bytes, ttl: int, on_lost: OnLost | None, guard: bool = True
    ) -> None:
        super().__init__(renewer, name, on_lost)
        self._blocks = None if guard is False else Blocks(renewer.store)
        self._store = renewer.store
        self._ttl = ttl

    def _new_ticket(self, value: bytes) -> Ticket:
        return _Candidacy(self._renewer, self._wait_queue, self._name, self._ttl, value)

    async def __aenter__(self) -> Self:
        if block := self.new_block():
            block.begin()
        return self

    def new_block(self) -> Block | None:
        """Return a block in which the leadership guards the caller's writes, or None if it guards none."""
        if self._wait_queue.held() is None:  # ignore a leadership that ended before the block
            self._latest = None
            self._stop_guarding()
        return None if self._blocks is None else Block(self._blocks)

    async def end_block(self, has_failed: bool, block: Block | None = None) -> None:
        """Resign if this program leads. Raises NotHeld if the latest leadership was lost."""
        latest = self._latest
        self._latest = None
        with suppress(NotApplied):  # the program does not lead, or the client is closed
            await self.release()
        if latest is not None and not self._renewer.is_inherited(self.epoch) and latest.lease.is_expired():
            raise NotHeld("lost: the lease had ended before the resignation, or the key was deleted")

    async def campaign(self, value: str | bytes = b"", timeout: Seconds | None = -1) -> bool:
        """Stand for election with this value, and wait until this program leads: at most `timeout` seconds, or for ever
        if that is None or -1. Returns whether it leads. If it leads already, this only changes its value.

        Raises NotHeld if another thread or task used this object to lead, and has lost its lease, but has not resigned.
        That thread may still be in the middle of a step, and would not notice the gap if `is_leader` became true again.
        This rule matters in two situations:

        * `on_lost` may run in another thread or task. To campaign there, create a new election object.
        * A scheduler may run each job in a new thread. If no two jobs run at once, let a job that finds `lost` set
          begin by calling `resign`. That call raises NotHeld to report the loss, which you can ignore.
        """
        if self.is_leader and checked_wait(timeout) != -1:
            await self.proclaim(value)
            return True
        if self.is_leader:
            with suppress(NotHeld):
                await self._store.outage.retry(lambda: self.proclaim(value))
            if self.is_leader:
                return True
        self.check_resigned(self._caller())
        if not await self.take(self._caller(), True, timeout, as_bytes("value", value)):
            return False
        self._latest = self._wait_queue.held()
        return True

    async def proclaim(self, value: str | bytes) -> None:
        """Change the leader's value. Raises NotHeld if this program does not lead."""
        data = as_bytes("value", value)
        ticket = self.holder()
        put = rpc.PutRequest(key=ticket.key, value=data, lease=ticket.lease.id)
        with unguarded():  # fenced by this ticket alone, not by the caller's other locks
            await ticket.transact(rpc.RequestOp(request_put=put))

    async def resign(self) -> None:
        """Let the next candidate lead. Raises NotHeld if this program no longer leads."""
        await self.release()

    async def leader(self) -> bytes | None:
        """Return the leader's value, or None if no program leads."""
        tickets, _ = await read_first_ticket(self._store, self._name)
        return tickets[0].value if tickets else None

    async def observe(self) -> AsyncIterator[bytes | None]:
        """Yield the leader's value, and again whenever it changes or another candidate leads; None while there is no
        leader. Changes between two steps of the iteration are combined into one."""
        last_yielded: tuple[int, int] | None = None
        while True:
            tickets, header = await self._store.outage.retry(lambda: read_first_ticket(self._store, self._name))
            proclaimed = (header.cluster_id, tickets[0].mod_revision) if tickets else (0, 0)
            if proclaimed != last_yielded:
                last_yielded = proclaimed
                yield tickets[0].value if tickets else None
            start, end = (tickets[0].key, b"") if tickets else bounds(self._name)
            change = partial(next_change, self._store, start, header.revision, end, cluster_id=header.cluster_id)
            await self._store.outage.retry(change)  # retry, since the member may be at its limit of watches

    @property
    def is_leader(self) -> bool:
        """Whether this program leads."""
        return self.is_held()


class Election(Holding[AsyncElection]):
    """An election, for threads.

        with client.election("scheduler") as election:
            election.campaign("host-7")
            ...  # this program leads

    From a successful `campaign` until `resign`, the client's writes inside the block apply only while the program
    leads, and otherwise raise NotHeld. At the end of the block, the program resigns. If it has lost its latest
    leadership, the end of the block raises NotHeld, unless another exception ends the block.
    """

    def __enter__(self) -> Self:
        block = self._twin.new_block()
        try:
            if block:
                block.begin()
            return self
        except BaseException:
            if block:
                block.end()
            raise

    # Generated from AsyncElection by scripts/generate_blocking.py, up to the end of the class:
    # campaign(_acquiring), proclaim, resign, leader, observe, is_leader

    def campaign(self, value: str | bytes = b"", timeout: Seconds | None = -1) -> bool:
        """Stand for election with this value, and wait until this program leads: at most `timeout` seconds, or for ever
        if that is None or -1. Returns whether it leads. If it leads already, this only changes its value.

        Raises NotHeld if another thread or task used this object to lead, and has lost its lease, but has not resigned.
        That thread may still be in the middle of a step, and would not notice the gap if `is_leader` became true again.
        This rule matters in two situations:

        * `on_lost` may run in another thread or task. To campaign there, create a new election object.
        * A scheduler may run each job in a new thread. If no two jobs run at once, let a job that finds `lost` set
          begin by calling `resign`. That call raises NotHeld to report the loss, which you can ignore.
        """
        return self._acquiring(self._twin.campaign(value, timeout))

    def proclaim(self, value: str | bytes) -> None:
        """Change the leader's value. Raises NotHeld if this program does not lead."""
        self._portal.call(self._twin.proclaim(value))

    def resign(self) -> None:
        """Let the next candidate lead. Raises NotHeld if this program no longer leads."""
        self._portal.call(self._twin.resign())

    def leader(self) -> bytes | None:
        """Return the leader's value, or None if no program leads."""
        return self._portal.call(self._twin.leader())

    def observe(self) -> Iterator[bytes | None]:
        """Yield the leader's value, and again whenever it changes or another candidate leads; None while there is no
        leader. Changes between two steps of the iteration are combined into one."""
        return self._portal.iterate(self._twin.observe())

    @property
    def is_leader(self) -> bool:
        """Whether this program leads."""
        return self._twin.is_leader
