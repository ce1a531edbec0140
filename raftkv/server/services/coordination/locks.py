"""Locks and elections. The server does the same as the package `concurrency` of etcd's Go client.

Each caller waits in a queue with a key of its own, `<name>/<lease in hex>`. The caller whose key was created
first holds the lock, or has won the election. Each of the others waits until the key before its own is deleted. Clients
that use the package `concurrency` create the same keys. So such a client and a caller of this service can't hold the
same lock at once.

No thread waits here. A caller's steps are a generator that yields each request (steps.py).
"""

import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from raftkv.common.protocol.checks import MAX_REQUEST_BYTES, check_size
from raftkv.common.protocol.lock_keys import bounds, key_of
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.core.state.etcd.responses import LargeResponse
from raftkv.server.services import failures
from raftkv.server.services.auth.callers import Caller, Callers
from raftkv.server.services.kv.service import KV
from raftkv.server.services.leases.service import LeaseService
from raftkv.server.services.methods import Method, Pending, Respond
from raftkv.server.services.steps import Step, Steps, run_steps, stepwise
from raftkv.server.services.watches.deletion import NextChange
from raftkv.server.services.watches.hub import EventHub
from raftkv.wire.etcd import election_pb2 as elections
from raftkv.wire.etcd import lock_pb2 as locks
from raftkv.wire.etcd import rpc_pb2 as rpc

_TTL_S: Final = 60
"""The TTL of the lease that a call without a lease gets. It is renewed while the call waits."""
_KEEP_ALIVE_S: Final = 20.0

type Send = Callable[[elections.LeaderResponse, Respond], None]
"""Sends a response, and calls its second argument when the client can take the next one."""


class _Cancellable(Pending):
    """A call that waits for changes of keys until it is given up. Its requests are made with this member's rights,
    since they may come long after the check of the caller's permissions."""

    def __init__(self, service: Locks, name: bytes) -> None:
        """Raises RpcError if the name is too long."""
        check_size("the name", name, service.max_name_bytes)
        self._service = service
        self._name = name
        self._is_given_up = False
        self._change: NextChange | None = None
        self._suspended: list[Respond] = []
        """While the steps wait for a change, this holds the function that resumes them. Popping it is atomic, so only
        one thread calls it."""

    def give_up(self) -> None:
        self._is_given_up = True
        if self._change is not None:
            self._change.cancel()
        self._resume()

    def _resume(self) -> None:
        try:
            resume = self._suspended.pop()
        except IndexError:
            return
        resume(None)

    def _request(self, method: Method, request: object) -> Step:
        return partial(method, request, self._service.callers.this_member())

    def _wait_for(self, key: bytes, end: bytes, revision: int, no_puts: bool = False) -> Step:
        """A step that ends with the `NextChange` of these keys, or when the call is given up."""

        def step(resume: Respond) -> None:
            self._suspended.append(resume)
            self._change = NextChange(self._service.hub, key, end, revision, self._resume, no_puts)
            if self._is_given_up:
                self.give_up()  # cancel the `NextChange` that has just been created, too

        return step


class LockWaiter(_Cancellable):
    """A caller in the queue for a lock or an election."""

    def __init__(self, service: Locks, name: bytes, lease: int, value: bytes, respond: Respond) -> None:
        super().__init__(service, name)
        self._lease = lease
        self._value = value
        self._respond = respond
        self._owns_lease = not lease
        """The lease is granted for this call, so no other call uses it."""
        self._keep_alive_at = float("inf") if lease else time.monotonic() + _KEEP_ALIVE_S
        self._written_revision = 0
        """The revision at which this call has written the key; 0 if it has not, as far as it knows."""
        self._has_responded = False

    def steps(self, response: Callable[[rpc.ResponseHeader, elections.LeaderKey], object]) -> Steps[None]:
        """Respond when the caller is the first in the queue. Leave the queue if the call fails or is given up."""
        try:
            self._finish((yield from self._acquire(response)))
            if not self._is_given_up:
                return
        except RpcError as error:
            self._finish(error.new(StatusCode.UNKNOWN))  # as in `_ask`
        yield from self._leave()

    def _acquire(self, response: Callable[[rpc.ResponseHeader, elections.LeaderKey], object]) -> Steps[object]:
        kv = self._service.kv
        if self._owns_lease:
            granted = yield self._request(self._service.leases.grant, rpc.LeaseGrantRequest(TTL=_TTL_S))
            self._lease = self._checked(granted).ID
        key = key_of(self._name, self._lease)
        revision = yield from self._write_key(key)
        while True:
            ahead = self._checked((yield self._request(kv.range, _last_before(self._name, revision))))
            if not ahead.kvs:
                break
            yield self._wait_for(ahead.kvs[0].key, b"", ahead.header.revision, no_puts=True)
            self._checked(None)
        # No key is ahead, so the caller is the first, unless its lease has expired meanwhile. Compare the key's
        # revision too: after an expiry, a client may have granted the lease again, and created the same key at the end
        # of the queue.
        own = self._checked((yield self._request(kv.range, rpc.RangeRequest(key=key))))
        if not own.kvs or own.kvs[0].create_revision != revision:
            return failures.SESSION_EXPIRED
        return response(own.header, elections.LeaderKey(name=self._name, key=key, rev=revision, lease=self._lease))

    def _write_key(self, key: bytes) -> Steps[int]:
        """Write the caller's key, and return the revision at which it was created."""
        created = 0
        while True:
            request = rpc.TxnRequest(
                compare=[rpc.Compare(key=key, target=rpc.Compare.CREATE, create_revision=created)],
                success=[rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=self._value, lease=self._lease))],
                failure=[rpc.RequestOp(request_range=rpc.RangeRequest(key=key))],
            )
            outcome = yield self._request(self._service.kv.txn, request)
            if isinstance(outcome, LargeResponse):
                outcome = rpc.TxnResponse.FromString(outcome.encode())
            if outcome.succeeded:
                self._written_revision = outcome.header.revision
            if self._checked(outcome).succeeded:
                return created or self._written_revision
            # An earlier call with the same lease has created the key, and may be about to delete it, because its client
            # has given up. Write the key again even if the value is the same: then that call's `_leave` keeps it.
            found = outcome.responses[0].response_range.kvs
            created = found[0].create_revision if found else 0

    def _leave(self) -> Steps[None]:
        """Delete the key. A client that has passed a lease may have called again with it, at any member, and may hold
        the lock now. So its key is deleted only if this call was the last to write it. If the outcome of this call's
        write is unknown, the key stays, as in etcd."""
        if not (self._lease if self._owns_lease else self._written_revision):
            return
        key = key_of(self._name, self._lease)
        unchanged = rpc.Compare(key=key, target=rpc.Compare.MOD, mod_revision=self._written_revision)
        deletion = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key))
        request = rpc.TxnRequest(compare=[] if self._owns_lease else [unchanged], success=[deletion])
        while True:
            try:
                yield self._request(self._service.kv.txn, request)
                return
            except RpcError as error:
                # While the key exists, all later callers wait, so a failed deletion is retried. There are two
                # exceptions. A removed member can't delete the key any more. And if the deletion is too large, the
                # write was too large as well, so the key does not exist.
                if error.kind in (failures.SERVER_STOPPED, failures.TOO_LARGE):
                    return
            yield self._service.retries.append  # wait for a tick: an overloaded member refuses a retry at once

    def _checked(self, outcome: Any) -> Any:
        """Return a step's response. Raises RpcError if the call has been given up."""
        if self._is_given_up:
            raise RpcError(StatusCode.CANCELLED, "the call has ended")
        return outcome

    def _finish(self, outcome: object) -> None:
        if not self._is_given_up:
            self._has_responded = True
            self._respond(outcome)

    def give_up(self) -> None:
        if not self._has_responded:
            super().give_up()

    def fail(self, failure: RpcError) -> None:
        if not (self._has_responded or self._is_given_up):
            self.give_up()
            self._respond(failure)

    def tick(self, now: float) -> bool:
        """Renew the lease if it was granted for this call. Returns whether the caller still waits."""
        if self._lease and now >= self._keep_alive_at:
            self._keep_alive_at = now + _KEEP_ALIVE_S
            run_steps(self._service.leases.renew(self._lease))
        return not (self._has_responded or self._is_given_up)


class ElectionObserver(_Cancellable):
    """Reports the leader of an election to a caller, at first and after each change. If there are several changes while
    the caller does not read, it gets only the last one."""

    def steps(self, send: Send) -> Steps[None]:
        request = first_in_queue(self._name)
        reported_revision = 0
        while not self._is_given_up:
            found = yield self._request(self._service.kv.range, request)
            if found.kvs and found.kvs[0].mod_revision != reported_revision:
                reported_revision = found.kvs[0].mod_revision
                yield partial(send, elections.LeaderResponse(header=found.header, kv=found.kvs[0]))
            start, end = bounds(self._name)
            yield self._wait_for(start, end, found.header.revision)
            request.serializable = True  # a local read suffices: this member has applied the change


class Locks:
    """Serves the Lock and Election services. The methods with a `caller` are of the type `Method`. If one returns a
    `Pending`, its `give_up` has to be called when the client cancels the call."""

    def __init__(
        self,
        kv: KV,
        callers: Callers,
        leases: LeaseService,
        hub: EventHub,
        is_corrupt: Callable[[], bool],
        max_name_bytes: int = MAX_REQUEST_BYTES,
    ) -> None:
        """`is_corrupt` returns whether the alarm CORRUPT is raised."""
        self.kv = kv
        self.callers = callers
        self.leases = leases
        self.hub = hub
        self.max_name_bytes = max_name_bytes
        self._is_corrupt = is_corrupt
        self._waiting: dict[LockWaiter, None] = {}
        """The callers that wait, as an ordered set. It needs no lock, since single operations on a dict are atomic."""
        self.retries = deque[Respond]()
        """The steps that the next `tick` resumes."""

    def tick(self) -> None:
        """Renew the leases of waiting callers, and retry failed deletions. Called several times a second."""
        # During the alarm CORRUPT, the deletions would fail, and only fill the Raft log.
        if self.retries and not self._is_corrupt():
            for _ in range(len(self.retries)):  # those that fail again are left for the next time
                self.retries.popleft()(None)
        now = time.monotonic()
        for waiter in list(self._waiting):
            if not waiter.tick(now):
                self._waiting.pop(waiter, None)

    def fail_all(self, failure: RpcError) -> None:
        for waiter in list(self._waiting):
            waiter.fail(failure)

    def lock(self, request: locks.LockRequest, caller: Caller, respond: Respond) -> Pending:
        waiter = LockWaiter(self, request.name, request.lease, b"", respond)
        self._waiting[waiter] = None
        run_steps(waiter.steps(lambda header, own: locks.LockResponse(header=header, key=own.key)))
        return waiter

    @stepwise
    def unlock(self, request: locks.UnlockRequest, caller: Caller) -> Steps[object]:
        deleted = yield from _ask(self.kv.delete_range, rpc.DeleteRangeRequest(key=request.key), caller)
        return locks.UnlockResponse(header=deleted.header)

    def campaign(self, request: elections.CampaignRequest, caller: Caller, respond: Respond) -> Pending:
        waiter = LockWaiter(self, request.name, request.lease, request.value, respond)
        self._waiting[waiter] = None
        run_steps(waiter.steps(lambda header, own: elections.CampaignResponse(header=header, leader=own)))
        return waiter

    @stepwise
    def proclaim(self, request: elections.ProclaimRequest, caller: Caller) -> Steps[object]:
        put = rpc.PutRequest(key=request.leader.key, value=request.value, lease=request.leader.lease)
        written = yield from _ask(self.kv.txn, _if_leading(request, rpc.RequestOp(request_put=put)), caller)
        return elections.ProclaimResponse(header=written.header) if written.succeeded else failures.ELECTION_NOT_LEADER

    @stepwise
    def resign(self, request: elections.ResignRequest, caller: Caller) -> Steps[object]:
        deletion = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=request.leader.key))
        deleted = yield from _ask(self.kv.txn, _if_leading(request, deletion), caller)
        return elections.ResignResponse(header=deleted.header)

    @stepwise
    def leader(self, request: elections.LeaderRequest, caller: Caller) -> Steps[object]:
        found = yield from _ask(self.kv.range, first_in_queue(request.name), caller)
        if not found.kvs:
            return failures.ELECTION_NO_LEADER
        return elections.LeaderResponse(header=found.header, kv=found.kvs[0])

    def observe(self, request: elections.LeaderRequest, send: Send, fail: Respond) -> Pending:
        observer = ElectionObserver(self, request.name)
        run_steps(observer.steps(send), lambda failure: None if failure is None else fail(failure))
        return observer


def _last_before(name: bytes, revision: int) -> rpc.RangeRequest:
    """Build the request for the key of the queue that was created last before this revision."""
    request = first_in_queue(name)
    request.sort_order = rpc.RangeRequest.DESCEND
    request.max_create_revision = revision - 1
    request.serializable = True  # this member has applied the caller's key, and thus all earlier ones
    return request


def first_in_queue(name: bytes) -> rpc.RangeRequest:
    start, end = bounds(name)
    return rpc.RangeRequest(
        key=start,
        range_end=end,
        sort_order=rpc.RangeRequest.ASCEND,
        sort_target=rpc.RangeRequest.CREATE,
        limit=1,
    )


def _if_leading(request: elections.ProclaimRequest | elections.ResignRequest, op: rpc.RequestOp) -> rpc.TxnRequest:
    """Build a transaction that carries out the operation only if the key that the leader has created still exists."""
    if not request.HasField("leader"):
        raise failures.ELECTION_LEADER_MISSING.new()
    compare = rpc.Compare(key=request.leader.key, target=rpc.Compare.CREATE, create_revision=request.leader.rev)
    return rpc.TxnRequest(compare=[compare], success=[op])


def _ask(method: Method, request: object, caller: Caller) -> Steps[Any]:
    """Return the response to a request. Its failure gets the status UNKNOWN, as in etcd's Lock and Election."""
    try:
        return (yield partial(method, request, caller))
    except RpcError as error:
        raise error.new(StatusCode.UNKNOWN) from None
