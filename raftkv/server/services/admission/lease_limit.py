"""Limits the number of leases.

The leader refuses a grant before it proposes it, so the effect of an entry never depends on this limit. It counts the
applied leases, and the pending grants of batches: MAX_WAITING_BYTES alone would admit millions of these. Only single
calls of etcd's API, and the first UNCOUNTED_BYTES of batches, may exceed the limit while they are pending. Leases that
exist only for their keys do not count (`Leases.counted`).

A *reserve* is an allowance of leases beyond the limit. It counts the leases that this member has admitted to it, not
the total excess over the limit. Otherwise a store that is far above the limit, as after an upgrade, would refuse all
locks and jobs. Each user has a reserve too, so a program that leaks leases stops only itself. The log names no users: a
new leader begins with empty reserves.

The four reserves are for the library's locks, elections and jobs; for its transactions with a `ttl`; for Celery's
queues with `expires`, its retries and its chains; and for other short leases, such as those of etcd's locks. Full
reserves take 27 MB of memory, plus 2 MB for each user. The leases that Celery and `run_once` attach to keys do not
count, because the store's size already limits those keys. Each takes about 700 bytes beyond MAX_STATE_BYTES.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable, Container
from contextlib import suppress
from enum import StrEnum
from functools import partial
from typing import Final, NamedTuple

from raftkv.common.protocol.client_limits import CLIENT_LIMITS, LEASES_FIX_WITHOUT_MEMORY
from raftkv.common.protocol.operations import Code, Malformed, Operation, arguments_of, codes_where, decode_batch
from raftkv.common.protocol.requests import (
    ENDS_WITH_KEYS,
    HEARTBEAT_LEASE,
    OF_USERS_RESERVE,
    RequestKind,
    decode_request,
)
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.config.fitted_limits import FittedLimits
from raftkv.server.services.host import Host
from raftkv.wire.etcd.rpc_pb2 import LeaseGrantRequest

STATE_BYTES_PER_LEASE: Final = 16 << 10
"""One lease is allowed for each multiple of this size in MAX_STATE_BYTES. A lease takes about 700 bytes, so all leases
together take 4% of that limit."""
_FREE_BYTES_PER_LEASE: Final = 2 << 10
"""If MAX_STATE_BYTES was lowered to fit the machines' memory, the limit rises to one lease for each multiple of this
size that is free in the store, but not above the default limit. A member's budget counts the memory of its leases.
"""
MIN_LEASES: Final = 1000
RESERVED_LEASES: Final = 10_000
"""The size of each `Reserve`."""
LEASES_PER_USER: Final = 1000
"""The size of a user's reserve, unless a tenth of the limit is less."""
SHORT_TTL_S: Final = 300
"""The longest TTL that may use `Reserve.SHORT`. It covers the sessions of etcd's clients (60 s)."""
UNCOUNTED_BYTES: Final = 64 << 10
"""While at most this many bytes of requests wait, a batch is not decoded to count its grants as pending."""
_RECOUNT_S: Final = 1.0
_APPLIED_WITHIN_S: Final = 10.0
_OF_HOLDERS: Final = codes_where(lambda row: "process" in row.signature._fields)
"""The codes of the operations that grant a lease together with the key of a lock or a job."""
GRANT_NOTHING: Final = bytes(code for code in Code if code not in _OF_HOLDERS and code is not Code.REQUEST)
_LEASE_GRANT: Final = bytes([RequestKind.LEASE_GRANT])


class Reserve(StrEnum):
    """The kinds of leases that may exceed the limit. Each has a reserve of its own, so that a program that grants a
    short lease for each put blocks no lock or job."""

    SHORT = "short leases"
    HOLDERS = "locks and jobs"
    DEADLINES = "transactions with a ttl"
    """The temporary lease of a transaction with a `ttl`. It exists only until the transaction has given its keys
    deadlines."""
    HEARTBEAT_LEASES = "Celery"


_MARKED: Final = {ENDS_WITH_KEYS: Reserve.DEADLINES, HEARTBEAT_LEASE: Reserve.HEARTBEAT_LEASES}


class _Grant(NamedTuple):
    id: int
    reserve: Reserve | None


class LeaseLimit:
    """Counts the leases, and refuses grants beyond the limit and the reserves. Safe from any thread."""

    def __init__(self, host: Host, fitted: Callable[[], FittedLimits] = FittedLimits, default_limit: int = 0) -> None:
        """For `fitted` see `Server`. `default_limit` is `ServiceLimits.default_state_bytes`."""
        self._host = host
        self._fitted = fitted
        self._by_default = default_limit // STATE_BYTES_PER_LEASE
        self._lock = threading.Lock()  # guards the rest
        self._admitted: dict[Reserve | str, dict[int, float]] = {}
        """For each reserve and each user: id of a lease -> when its grant was admitted."""
        self._used: Counter[Reserve | str] = Counter()
        self._pending: Counter[int] = Counter()
        """Id of a lease -> the number of its grants that wait for their outcomes."""
        self._counted_at = 0.0
        self.refused = 0

    @property
    def max_leases(self) -> int:
        """The limit on the number of leases; 0: none."""
        state = self._host.state
        if not state.max_state_bytes:
            return 0
        max_bytes = max(state.max_state_bytes, self._fitted().state_of_memory)
        in_free_space = (max_bytes - state.state_bytes) // _FREE_BYTES_PER_LEASE
        return max(max_bytes // STATE_BYTES_PER_LEASE, min(in_free_space, self._by_default), MIN_LEASES)

    @property
    def fix(self) -> str:
        """The advice that a refusal gives to the user."""
        lacks_memory = "memory" in self._fitted().state_shortage.values()
        return LEASES_FIX_WITHOUT_MEMORY if lacks_memory else CLIENT_LIMITS["leases"].fix

    def check_batch(
        self, batch: bytes, count: int, skipped: Container[int], user: str = "", is_forwarded: bool = False
    ) -> dict[int, RpcError]:
        """Find the grants that must not be proposed among the `count` operations of a valid batch, by position."""
        leases = self._count()
        refused = {}
        if leases + count > MIN_LEASES and 0 < self.max_leases < leases + count:
            for position, operation in enumerate(decode_batch(batch).operations):
                if position not in skipped and (grant := _grant_in(operation)):
                    is_admitted = is_forwarded and operation.expected == OF_USERS_RESERVE
                    if not is_admitted and (error := self._admit(grant, leases, user)):
                        refused[position] = error
                    else:
                        leases += 1
        return refused

    def check_request(self, request: LeaseGrantRequest, user: str = "") -> RpcError | None:
        """Return the error if the grant would exceed the limit. A follower admits every grant: the leader checks the
        batch in which the follower forwards it."""
        return self._admit(_grant_of(request), self._count(), user)

    def mark_for_leader(self, id: int, user: str) -> bytes:
        """On a follower, count a grant against its user's reserve, and return the mark that tells the leader so.
        Returns b"" if the reserve is not used. A follower uses the reserve from half the limit on, since its count of
        leases lags behind the leader's."""
        if not user or self._host.is_leader or not 0 < self.max_leases <= 2 * self._count():
            return b""
        with self._lock:
            return OF_USERS_RESERVE if self._take_from(user, id) else b""

    def count_pending(self, batch: bytes) -> Callable[[], None]:
        """Count the grants of a checked batch. Call the returned function when the batch has an outcome."""
        ids = [grant.id for grant in map(_grant_in, decode_batch(batch).operations) if grant]
        with self._lock:
            self._pending.update(ids)
        return partial(self._end_pending, ids)

    def _end_pending(self, ids: list[int]) -> None:
        with self._lock:
            for id in ids:
                self._pending[id] -= 1
                if not self._pending[id]:
                    del self._pending[id]

    def _count(self) -> int:
        # Read the pending grants first, so that a grant that is applied in between is not missed.
        return len(self._pending) + self._host.state.leases.counted

    def _admit(self, grant: _Grant, leases: int, user: str) -> RpcError | None:
        limit = self.max_leases
        reserve = grant.reserve
        is_repeated = self._has(grant.id)  # a repeated grant gets its first result, or fails
        if not 0 < limit <= leases or is_repeated or not self._host.is_leader:
            return None
        with self._lock:
            if any(each and self._take_from(each, grant.id) for each in (reserve, user)):
                return None
            self.refused += 1
        rest = f"the reserve for {reserve} is used up" if reserve else f"the ttl is above {SHORT_TTL_S} s"
        text = f"too many leases: the cluster has {leases}, MAX_STATE_BYTES allows {limit}, and {rest}"
        return RpcError(StatusCode.RESOURCE_EXHAUSTED, f"{text}: {self.fix}", had_no_effect=True)

    def _has(self, id: int) -> bool:
        return id in self._pending or id in self._host.state.leases

    def _take_from(self, reserve: Reserve | str, id: int) -> bool:
        if (now := time.monotonic()) >= self._counted_at + _RECOUNT_S:
            self._recount(now)
        size = RESERVED_LEASES if isinstance(reserve, Reserve) else min(LEASES_PER_USER, self.max_leases // 10)
        if self._used[reserve] >= size:
            return False
        self._used[reserve] += 1
        self._admitted.setdefault(reserve, {})[id] = now
        return True

    def _recount(self, now: float) -> None:
        """Count how much of each reserve is in use. An admitted lease may be neither in the state nor pending: the
        lease has ended, or its operation has got no job or lock, or its grant is pending without being counted. The id
        of such a lease is kept for _APPLIED_WITHIN_S, in case the lease still appears."""
        recently = now - _APPLIED_WITHIN_S
        self._counted_at = now
        for reserve, admitted in self._admitted.items():
            used = {id for id in admitted if id in self._pending or self._host.state.leases.is_counted(id)}
            self._admitted[reserve] = {id: at for id, at in admitted.items() if at > recently or id in used}
            self._used[reserve] = len(used)


def _grant_of(request: LeaseGrantRequest) -> _Grant:
    return _Grant(request.ID, Reserve.SHORT if request.TTL <= SHORT_TTL_S else None)


def _grant_in(operation: Operation) -> _Grant | None:
    with suppress(Malformed):  # the state machine can't decode it either
        if operation.code in _OF_HOLDERS and (arguments := arguments_of(operation)).ttl:
            return _Grant(arguments.lease, Reserve.HOLDERS)
        if operation.code is Code.REQUEST and operation.key.startswith(_LEASE_GRANT):
            request = decode_request(operation)
            assert isinstance(request, LeaseGrantRequest)
            reserve = _MARKED.get(operation.expected)
            return _Grant(request.ID, reserve) if reserve else _grant_of(request)
    return None
