"""Lists the ids of all leases. Each key with a time to live has a lease id too, so there may be millions.

The replica's lock is held only while the ids are copied, and another thread encodes the copy. One long list is made at
a time, and all waiting callers share the next list. So many callers need no more copies or threads than a single
caller.
"""

import threading
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import batched, chain
from math import inf
from typing import Final

from raftkv.core.state.machine import StateMachine
from raftkv.core.state.pauses import join_slowly
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.host import RunInBackground
from raftkv.server.services.methods import Respond
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.services.steps import Steps, in_background, run_steps
from raftkv.wire.etcd import rpc_pb2 as rpc

_IDS_AT_ONCE: Final = 1024
"""The most ids that are encoded in one step, which takes about a millisecond."""


class LeaseListing:
    """Serves LeaseLeases. Safe from any thread."""

    def __init__(self, proposer: Proposer, run_in_background: RunInBackground, max_deadlines: float = inf) -> None:
        """If more keys than `max_deadlines` have a time to live, a list omits the lease ids of these keys, and reports
        only how many it has omitted."""
        self._max_deadlines = max_deadlines
        self._proposer = proposer
        self._in_background = in_background(run_in_background)
        self._lock = threading.Lock()  # guards the rest
        self._waiting: list[Respond] = []
        self._is_listing = False

    def read(self, caller: Caller) -> Steps[object]:
        """Return a `LeaseLeasesResponse`, which is already encoded if the list is long."""
        response = yield partial(self._proposer.read, self._read_if_short, caller)
        if response is None:
            response = yield self._await_next_list
            caller.renewed()  # raises RpcError if authentication has been enabled meanwhile
        return response

    def _read_if_short(self, machine: StateMachine) -> rpc.LeaseLeasesResponse | None:
        leases = machine.leases
        omitted = self._omitted(machine)
        if len(leases) + leases.deadlines.count - omitted > _IDS_AT_ONCE:
            return None
        head, chunks = self._copy(machine)
        head.MergeFrom(_response_with(chain.from_iterable(chunks)))
        return head

    def _omitted(self, machine: StateMachine) -> int:
        count = machine.leases.deadlines.count
        return count if count > self._max_deadlines else 0

    def _copy(self, machine: StateMachine) -> tuple[rpc.LeaseLeasesResponse, list[Sequence[int]]]:
        """Return the response without its ids, and the ids in chunks."""
        head = rpc.LeaseLeasesResponse(header=self._proposer.header(machine.revision), omitted=self._omitted(machine))
        deadlines = [] if head.omitted else machine.leases.deadlines.copy_ids()
        return head, [list(machine.leases), *deadlines]

    def _await_next_list(self, respond: Respond) -> None:
        """Let `respond` get the next list. The list that is being made would not do, since it may lack writes that
        preceded this call."""
        with self._lock:
            self._waiting.append(respond)
        self._begin_next()

    def _begin_next(self) -> None:
        with self._lock:
            if self._is_listing or not self._waiting:
                return
            self._is_listing = True
            waiting, self._waiting = self._waiting, []
        run_steps(self._make_list(), partial(self._finish, waiting))

    def _make_list(self) -> Steps[bytes]:
        # A local read suffices: each caller's linearizable read has brought this member up to date.
        head, chunks = yield partial(self._proposer.read_after, 0, self._copy)
        yield self._in_background
        return join_slowly(_encode(head, chunks))

    def _finish(self, waiting: list[Respond], outcome: object) -> None:
        try:
            for respond in waiting:
                respond(outcome)
        finally:
            self._is_listing = False
            self._begin_next()


def _encode(head: rpc.LeaseLeasesResponse, chunks: list[Sequence[int]]) -> Iterator[bytes]:
    """Yield the pieces of the response. Concatenating encoded messages concatenates their repeated fields."""
    yield head.SerializeToString()
    for ids in chunks:
        for some in batched(ids, _IDS_AT_ONCE):
            yield _response_with(some).SerializeToString()


def _response_with(ids: Iterable[int]) -> rpc.LeaseLeasesResponse:
    response = rpc.LeaseLeasesResponse()
    add = response.leases.add
    for id in ids:
        add(ID=id)
    return response
