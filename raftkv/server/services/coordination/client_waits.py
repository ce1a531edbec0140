"""Lets the client of one stream wait for jobs and locks (waits.py).

The call "Wait" begins a wait. So does a lock operation whose ticket has to queue behind others, which saves the client
a call. The operation's argument `waits` is then the token that identifies the wait.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from raftkv.common.protocol.operations import OPERATIONS, Code, Result, Status, codes_where, decode_fields
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.accounts import Account
from raftkv.core.state.machine import StateMachine
from raftkv.server.services.admission.budgets import RequestBudget
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.coordination.waits import Waiter, Waits
from raftkv.server.services.methods import Respond
from raftkv.server.services.requests.proposer import Proposer
from raftkv.wire import raft_pb2 as wire

LOCKS: Final = codes_where(lambda row: "waits" in row.layout.numbers)
_BYTES_PER_QUEUE: Final = 256
"""The bytes that a wait counts in the budget for each of its queues, since it has a place among the waiters of each."""


class ClientWaits:
    """The waits of one stream. A wait counts towards the budget for waiting requests, but not towards the pending
    requests of the stream."""

    def __init__(
        self,
        proposer: Proposer,
        waits: Waits,
        budget: RequestBudget,
        account: Account,
        min_lease_ttl: int,
        notify: Callable[[int, int], None],
    ) -> None:
        """`notify` sends the client the token and the revision of a `Wakeup`."""
        self._proposer = proposer
        self._waits = waits
        self._budget = budget
        self._account = account
        self._min_lease_ttl = min_lease_ttl
        self._notify = notify
        self._is_closed = False
        self.waiters: dict[int, tuple[Waiter, int]] = {}
        """Token -> the waiter and its part of the budget. Guarded by the replica's lock."""

    def close(self) -> None:
        """End all waits, since the stream has ended."""
        self._is_closed = True
        self._proposer.run_locked(lambda _: self._end([*self.waiters]))

    def wait(self, request: wire.WaitRequest, caller: Caller, respond: Respond) -> None:
        def begin(_: StateMachine) -> wire.WaitResponse:
            self._end([*request.ended])
            revision = 0
            if request.name:
                revision = self._begin(request.token, request.name, request.lease, request.is_shared, request.is_prefix)
            return wire.WaitResponse(revision=revision, min_lease_ttl=self._min_lease_ttl)

        self._proposer.read_as_leader(begin, respond)

    def applied(self, batch: bytes, results: Sequence[Result]) -> None:
        """Begin the waits of a batch. Call this with the replica's lock."""
        behind = [at for at, result in enumerate(results) if result.status is Status.NOT_DONE and result.value]
        operations = decode_fields(batch)[-1] if behind else []
        for code, name, value, expected, _ in (operations[at] for at in behind if operations[at][0] in LOCKS):
            lock = OPERATIONS[code].layout.decode(name, value, expected)
            if (token := lock.waits) > 0:
                try:
                    if revision := self._begin(token, name, lock.lease, code == Code.LOCK_SHARED):
                        self._notify(token, revision)
                except RpcError:
                    # The budget is exhausted. Wake the client, whose next call then gets the error.
                    self._notify(token, 0)

    def _begin(self, token: int, name: bytes, lease: int, is_shared: bool, is_prefix: bool = False) -> int:
        """Begin a wait, and return 0. If there is no need to wait, return the revision of a `Wakeup` instead."""
        self._end([token])
        machine = self._proposer.host.state
        waiter = Waiter(name, lease, is_shared, partial(self._wake, token), is_prefix)
        revision = self._waits.ask(machine, waiter, takes_turns=bool(token))
        if token and not revision and not self._is_closed:
            size = len(name) + _BYTES_PER_QUEUE * len(waiter.queues)
            self.waiters[token] = waiter, self._budget.reserve(size, self._account)
            self._waits.add(machine, waiter)
        return revision

    def _wake(self, token: int, revision: int) -> None:
        self._budget.release(self.waiters.pop(token)[1], self._account)
        self._notify(token, revision)

    def _end(self, tokens: list[int]) -> None:
        for token in tokens:
            if found := self.waiters.pop(token, None):
                self._budget.release(found[1], self._account)
                self._waits.remove(found[0])
