"""Serves the call "Wait" of one stream: its client waits for jobs and locks (server/waits.py)."""

from __future__ import annotations

from functools import partial

from raftkv.api.native.client_stream import ClientStream
from raftkv.api.native.context import ClientContext
from raftkv.rpc.call import Call, at_end
from raftkv.server.access.callers import Caller
from raftkv.server.methods import Respond
from raftkv.server.waits import Waiter
from raftkv.state.machine import StateMachine
from raftkv.wire import raft_pb2 as wire


class StreamWaits:
    """A wait counts towards the budget for waiting requests, but not towards the pending requests of the stream."""

    def __init__(self, context: ClientContext, call: Call, stream: ClientStream) -> None:
        self._server, self._budget, self._account = context.server, context.requests, call.account
        self._stream = stream
        self._waiters: dict[int, tuple[Waiter, int]] = {}
        """Token -> the waiter and its part of the budget. Guarded by the replica's lock."""
        at_end(call, lambda: self._server.backend.run_locked(lambda _: self._end([*self._waiters])))

    def wait(self, request: wire.WaitRequest, caller: Caller, respond: Respond) -> None:
        def begin(machine: StateMachine) -> wire.WaitResponse:
            self._end([*request.ended, request.token])
            response = wire.WaitResponse(min_lease_ttl=self._server.leases.min_ttl)
            if request.name:
                waiter = Waiter(request.name, request.lease, request.is_shared, partial(self._wake, request.token))
                response.revision = self._server.waits.ask(machine, waiter, takes_turns=bool(request.token))
                if request.token and not response.revision and not self._stream.is_over:
                    self._waiters[request.token] = waiter, self._budget.reserve(len(request.name), self._account)
                    self._server.waits.add(machine, waiter)
            return response

        self._server.backend.read_as_leader(begin, respond)

    def _wake(self, token: int, revision: int) -> None:
        self._budget.release(self._waiters.pop(token)[1], self._account)
        self._stream.notify(wire.ClientReply(wakeups=[wire.Wakeup(token=token, revision=revision)]))

    def _end(self, tokens: list[int]) -> None:
        for token in tokens:
            if found := self._waiters.pop(token, None):
                self._budget.release(found[1], self._account)
                self._server.waits.remove(found[0])
