"""Lists the ids of the leases that a user may read. Each key with a time to live has a lease id too, so there may be
millions.

A user may read a lease if it may read all its keys. Anyone who knows the id of a lease without keys can revoke it, so
such a lease is listed only for a user who may read and write all keys.

The replica's lock is held only while the ids are copied, and another thread filters and encodes the copy. One long list
is made at a time, and all waiting callers with the same rights share the next list. So many callers need no more copies
or threads than a single caller.
"""

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import batched, chain
from math import inf
from typing import Final

from raftkv.core.state.auth.lease_rights import allows_all
from raftkv.core.state.auth.rights import ALL_KEYS, Rights
from raftkv.core.state.etcd.leases import Leases
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.pauses import join_slowly, let_others_run
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.host import RunInBackground
from raftkv.server.services.methods import Respond
from raftkv.server.services.requests.proposer import Proposer
from raftkv.server.services.steps import Steps, in_background, run_steps
from raftkv.wire.etcd import rpc_pb2 as rpc

_IDS_AT_ONCE: Final = 1024
"""The most ids that are encoded in one step, which takes about a millisecond."""
_KEYS_AT_ONCE: Final = 512
"""The most keys that are checked against a user's rights in one step."""

type _Filter = Rights | None
"""The rights by which a list is filtered; None for the complete list."""


class LeaseListing:
    """Serves LeaseLeases. Safe from any thread."""

    def __init__(self, proposer: Proposer, run_in_background: RunInBackground, max_deadlines: float = inf) -> None:
        """If more keys than `max_deadlines` have a time to live, a list omits the lease ids of these keys, and reports
        only how many it has omitted."""
        self._max_deadlines = max_deadlines
        self._proposer = proposer
        self._in_background = in_background(run_in_background)
        self._lock = threading.Lock()  # guards the rest
        self._waiting: dict[_Filter, list[Respond]] = {}
        """The callers that wait for each list, with the longest-waiting list first."""
        self._is_listing = False

    def read(self, caller: Caller) -> Steps[object]:
        """Return a `LeaseLeasesResponse`, which is already encoded if the list is long."""
        while (response := (yield partial(self._proposer.read, partial(self._read_if_short, caller), caller))) is None:
            caller = caller.renewed()
            response = yield partial(self._await_next_list, _filter_for(caller))
            # This raises RpcError if authentication has been enabled meanwhile. If a right has been revoked, the list
            # may show leases that were granted after that, so it is made again.
            if caller.renewed().auth.restricted_at == caller.auth.restricted_at:
                break
        return response

    def _read_if_short(self, caller: Caller, machine: StateMachine) -> rpc.LeaseLeasesResponse | None:
        leases = machine.leases
        deadlines = leases.deadlines.count - self._omitted(machine)
        if len(leases) + deadlines > _IDS_AT_ONCE:
            return None
        rights = _filter_for(caller.renewed())
        if rights is not None and deadlines + sum(len(each.keys) for each in leases.values()) > _KEYS_AT_ONCE:
            return None
        head, chunks = self._copy(machine)
        head.MergeFrom(_response_with(_readable(chunks, leases, rights, pause=lambda: None)))
        return head

    def _omitted(self, machine: StateMachine) -> int:
        count = machine.leases.deadlines.count
        return count if count > self._max_deadlines else 0

    def _copy(self, machine: StateMachine) -> tuple[rpc.LeaseLeasesResponse, list[Sequence[int]]]:
        """Return the response without its ids, and the ids in chunks."""
        head = rpc.LeaseLeasesResponse(header=self._proposer.header(machine.revision), omitted=self._omitted(machine))
        deadlines = [] if head.omitted else machine.leases.deadlines.copy_ids()
        return head, [list(machine.leases), *deadlines]

    def _await_next_list(self, rights: _Filter, respond: Respond) -> None:
        """Pass the next list to `respond`. The list in progress can't be used, since it may lack writes that preceded
        this call.
        """
        with self._lock:
            self._waiting.setdefault(rights, []).append(respond)
        self._begin_next()

    def _begin_next(self) -> None:
        with self._lock:
            if self._is_listing or not self._waiting:
                return
            self._is_listing = True
            rights = next(iter(self._waiting))
            waiting = self._waiting.pop(rights)
        run_steps(self._make_list(rights), partial(self._finish, waiting))

    def _make_list(self, rights: _Filter) -> Steps[bytes]:
        # A local read suffices: each caller's linearizable read has brought this member up to date.
        head, chunks, leases = yield partial(
            self._proposer.read_after, 0, lambda machine: (*self._copy(machine), machine.leases)
        )
        yield self._in_background
        return join_slowly(_encode(head, _readable(chunks, leases, rights, let_others_run)))

    def _finish(self, waiting: list[Respond], outcome: object) -> None:
        try:
            for respond in waiting:
                respond(outcome)
        finally:
            self._is_listing = False
            self._begin_next()


def _filter_for(caller: Caller) -> _Filter:
    rights = caller.rights
    return None if rights.may_read(*ALL_KEYS) and rights.may_write(*ALL_KEYS) else rights


def _readable(chunks: list[Sequence[int]], leases: Leases, rights: _Filter, pause: Callable[[], None]) -> Iterator[int]:
    """Yield the ids that pass the filter. Each lease is checked against its current keys, not those at the time of the
    copy.
    """
    if rights is None:
        yield from chain.from_iterable(chunks)
        return
    checked = 0
    for id in chain.from_iterable(chunks):
        keys = leases.keys_of(id)
        for begin in range(0, len(keys) or 1, _KEYS_AT_ONCE):
            some = keys[begin : begin + _KEYS_AT_ONCE]
            checked += len(some) or 1
            if checked >= _KEYS_AT_ONCE:
                checked = 0
                pause()
            if not (some and allows_all(rights.may_read, some)):
                break
        else:
            yield id


def _encode(head: rpc.LeaseLeasesResponse, ids: Iterable[int]) -> Iterator[bytes]:
    """Yield the pieces of the response. Concatenating encoded messages concatenates their repeated fields."""
    yield head.SerializeToString()
    for some in batched(ids, _IDS_AT_ONCE):
        yield _response_with(some).SerializeToString()


def _response_with(ids: Iterable[int]) -> rpc.LeaseLeasesResponse:
    response = rpc.LeaseLeasesResponse()
    add = response.leases.add
    for id in ids:
        add(ID=id)
    return response
