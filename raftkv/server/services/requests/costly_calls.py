"""Throttles the expensive writes of etcd's API (admission/turns.py), at the member that receives them.

A follower throttles them before it forwards them. If the leader did so, it would also delay the writes and renewals of
the follower's other clients, which share the same stream.
"""

import logging
import time
from collections.abc import Callable, Hashable
from typing import Final

from google.protobuf.message import Message

from raftkv.common.protocol.checks import check_transaction
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.accounts import Account
from raftkv.server.services.admission.budgets import RequestBudget
from raftkv.server.services.admission.costs import cost_of
from raftkv.server.services.admission.turns import Turn, Turns
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.failures import INTERNAL, TOO_MANY_COSTLY_WRITES
from raftkv.server.services.host import Host
from raftkv.server.services.methods import Method, Pending, Respond, serve
from raftkv.wire.etcd import rpc_pb2 as rpc

log = logging.getLogger("raftkv")

LONGEST_WAIT_S: Final = 60.0


class CostlyCalls:
    """The expensive calls of this member. Safe from any thread. A client's concurrent calls have no order, so its cheap
    calls may overtake its expensive ones.
    """

    def __init__(self, host: Host, turns: Turns, budget: RequestBudget, max_operations: int) -> None:
        """A call counts towards `budget` while it waits. `max_operations` is as for `KV`."""
        self._host = host
        self._max_operations = max_operations
        self.turns = turns
        self.budget = budget
        self.waiting: dict[_CostlyCall, float] = {}
        """The calls that wait, and since when."""

    def serve(
        self,
        method: Method,
        client: Callable[[], Hashable],
        account: Account,
        request: Message,
        caller: Caller,
        respond: Respond,
    ) -> object:
        """Call the method, at once if the request is cheap. `client` returns what identifies the request's client."""
        cost = cost_of(self._host.state, request)
        # Read-only transactions are throttled together with other long reads instead (kv/range_reads.py).
        if not cost or (isinstance(request, rpc.TxnRequest) and check_transaction(request, self._max_operations)):
            return method(request, caller, respond)
        call = _CostlyCall(self, method, request, caller, respond, account)
        self.waiting[call] = time.monotonic()
        call.wait(client(), cost)
        return call

    def tick(self) -> None:
        self.fail_waiting(TOO_MANY_COSTLY_WRITES, LONGEST_WAIT_S)

    def fail_waiting(self, failure: RpcError, after_s: float = 0.0) -> None:
        latest = time.monotonic() - after_s
        for call, since in self.waiting.copy().items():  # this copy is atomic
            if since <= latest:
                call.fail(failure)


class _CostlyCall(Pending):
    def __init__(
        self, calls: CostlyCalls, method: Method, request: Message, caller: Caller, respond: Respond, account: Account
    ) -> None:
        """Raises RpcError if too many requests wait."""
        self._reserved = calls.budget.reserve(request.ByteSize(), account)
        self._calls = calls
        self._method = method
        self._request = request
        self._caller = caller
        self._respond = respond
        self._account = account
        self._turn: Turn | None = None
        """None after the call's end: the turn refers to this call, and the cycle would keep the request in memory."""

    def wait(self, client: Hashable, cost: int) -> None:
        self._turn = Turn(client, cost, self._start)
        self._calls.turns.submit(self._turn)

    def give_up(self) -> None:
        self._withdraw()

    def fail(self, failure: RpcError) -> None:
        """Respond with this failure, unless the write has been started."""
        if self._withdraw():
            self._respond(failure)

    def _withdraw(self) -> bool:
        turn = self._turn
        if turn is None or not self._calls.turns.withdraw(turn):
            return False
        self._turn = None
        self._end_wait()
        return True

    def _end_wait(self) -> None:
        del self._calls.waiting[self]
        self._calls.budget.release(self._reserved, self._account)

    def _start(self) -> None:
        self._end_wait()
        try:
            # If rights have changed meanwhile, the state machine refuses the write (auth/authorize.py).
            serve(self._method, self._request, self._caller, self._finish)
        except Exception:  # always finish, or all other expensive writes would wait for ever
            log.exception("a call has failed for a reason that is a bug")
            self._finish(INTERNAL)

    def _finish(self, outcome: object) -> None:
        turn, self._turn = self._turn, None
        if turn is not None:
            self._calls.turns.end(turn)
            self._respond(outcome)
