"""The policy *leader only*: a client sends its requests to the leader itself, and repeats them there after a failure.

A request is never forwarded, and has no timeout here. It counts towards the budget for waiting requests instead.

No thread waits for an outcome: the replica passes it to a `_LeaderOnlyWaiter`, which responds. A waiting thread for
each call would cut the throughput to less than a third.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Literal, Protocol

from raftkv.common.protocol import errors
from raftkv.common.protocol.guards import with_guards
from raftkv.common.protocol.key_ranges import prefix_range
from raftkv.common.protocol.operations import Code, Operation, Result, codes_where, encode_operations, has_any
from raftkv.common.protocol.versions import GUARDS_VERSION
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.common.rpc.sockets.accounts import Account
from raftkv.core.replica.inputs import Applied, NotLeader, Outcome, Refused, ReplicaCaller, Served, Unknown
from raftkv.core.state.entries import proposal_of
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.record import lease_of, pack_head
from raftkv.core.state.sorting import Sorter
from raftkv.core.state.store import Found
from raftkv.server.services.admission.budgets import RequestBudget, ResponseBudget
from raftkv.server.services.admission.costs import parts_of_batch
from raftkv.server.services.admission.lease_limit import GRANT_NOTHING, UNCOUNTED_BYTES, LeaseLimit
from raftkv.server.services.admission.limits import ServiceLimits
from raftkv.server.services.admission.turns import Turns
from raftkv.server.services.auth.authorize import Authorization
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import ReadKeys, permissions_of_operation
from raftkv.server.services.failures import NOT_STORABLE
from raftkv.server.services.host import RunInBackground
from raftkv.server.services.requests.checks import Checks, Refusals
from raftkv.server.services.requests.costly_batches import submit_in_parts
from raftkv.server.services.requests.key_lists import KeyList, find_keys
from raftkv.server.services.requests.large_takes import LargeTakes, bytes_to_take
from raftkv.server.services.requests.proposer import Done, Proposer
from raftkv.server.services.requests.write_order import SingleWrite, WriteOrder

type Wanted = Literal["values", "values together", "existence", "times to live"]
"""What a read finds out about its keys. With "values together", all values are from one state."""
type Failure = RpcError | NotLeader | Unknown
NOT_READ: Final = Found([], 0)
"""The result of a read that has read nothing, so that the client has to ask for all keys again."""
_WITH_TTL: Final = codes_where(lambda row: "delay" in row.layout.kinds or {"key", "ttl"} <= row.layout.kinds.keys())
_EMPTY: Final = pack_head(0, 0, 1)
"""A record with an empty value."""
_REQUEST: Final = int(Code.REQUEST)
_WITHOUT_COST: Final = [(slice(None), 0)]
"""The parts of a cheap batch that waits only because it must not overtake earlier ones of its stream."""


class Requester(Protocol):
    """The call in which requests arrive. Each request has an id in it."""

    caller: Caller
    """The caller, whose rights are refreshed before each request unless it is unchecked."""
    account: Account

    @property
    def order(self) -> WriteOrder | SingleWrite: ...

    @property
    def is_single(self) -> bool:
        """Whether the call has only one request. It then fails as a whole if a part is refused, and with
        OLD_AUTH_REVISION if it has to be checked again."""

    def is_waiting(self) -> bool:
        """Whether the call's queued requests should still be proposed."""

    def fail(self, id: int, cause: Failure, is_write: bool) -> None:
        """Respond to a request that has no result."""


class Leases(Protocol):
    """What requests need of `LeaseService`, which describes the methods."""

    limit: LeaseLimit

    def prepare_for(self, batch: bytes) -> None: ...
    def time_left(self, machine: StateMachine) -> Callable[[int], int]: ...


class LeaderOnly:
    """Carries out batches, and reads and lists of keys. Safe from any thread.

    A method raises RpcError if it refuses a whole request. Otherwise `Requester.fail` is called, or `respond` gets the
    result, in any thread. `respond` sends the response, or raises RpcError."""

    def __init__(
        self,
        proposer: Proposer,
        limits: ServiceLimits,
        response_budget: ResponseBudget,
        sorter: Sorter,
        leases: Leases,
        log_deletions: Callable[[Caller, bytes, Sequence[Result]], None],
        turns: Turns,
    ) -> None:
        self.turns = turns
        self._proposer = proposer
        self._host = proposer.host
        self._limits = limits
        self._checks = Checks(proposer.host, limits, leases.limit)
        self._sorter = sorter
        self._leases = leases
        self._log_deletions = log_deletions
        share = max(int(limits.max_waiting_bytes * limits.share_per_address), limits.max_batch_bytes)
        self.budget = RequestBudget(limits.max_waiting_bytes, share)
        self.response_budget = response_budget
        self.large_takes = LargeTakes()

    # ---- writes ------------------------------------------------------------------------------------------------------

    def takes_large_jobs(self, batch: bytes, is_forwarded: bool) -> bool:
        """Whether a batch has to wait while `large_takes` is full."""
        self._limits.check_batch(batch, is_forwarded)  # raises if it can't be decoded
        return bytes_to_take(self._host.state.jobs, batch) > 0

    def write(
        self,
        requester: Requester,
        id: int,
        batch: bytes,
        respond: Callable[[bytes, Refusals, Sequence[Result]], None],
        forwarded_at: int | None = None,
        guards: bytes = b"",
    ) -> None:
        """Carry out a batch. `respond` gets the batch without its refused operations, the errors of those, and the
        results of the others. If another member has authorized and forwarded the batch, `forwarded_at` is the auth
        revision of its check. `guards` are as in protocol/guards.py."""
        caller = requester.caller
        order = requester.order
        is_forwarded = forwarded_at is not None
        revision = caller.revision if forwarded_at is None else forwarded_at
        batch, opens_session = order.admit(batch, caller)
        if guards and self._host.state.cluster_version < GUARDS_VERSION:
            self._checks.require_current_version()
            guards = b""  # not all members could apply them
        batch, codes, refused = self._checks.check_batch(batch, caller, is_forwarded, requester.is_single, guards)
        if has_any(codes, _WITH_TTL):
            self._host.state.expects_deadline = True
        if _REQUEST in codes:
            self._leases.prepare_for(batch)

        def finish(results: Sequence[Result]) -> None:
            if _REQUEST in codes and not is_forwarded:
                self._log_deletions(caller, batch, results)
            respond(batch, refused, order.end(results, revision, opens_session))

        order.begin()
        if not batch:
            finish([])
            return
        taken = bytes_to_take(self._host.state.jobs, batch)
        logged = with_guards(batch, guards) if guards else batch
        waiter = _LeaderOnlyWaiter(self, requester, id, len(logged), finish, is_write=True, taken=taken)
        if self.budget.used > UNCOUNTED_BYTES and codes.translate(None, GRANT_NOTHING):
            waiter.end_grants = self._leases.limit.count_pending(batch)
        # The follower has already throttled a forwarded write (costly_calls.py).
        may_cost = _REQUEST in codes and not is_forwarded and self._host.is_leader
        parts = parts_of_batch(self._host.state, batch) if may_cost else None
        if parts or order.stream in self.turns.waiting:
            propose = partial(self._propose_part, guards, revision, taken > 0, order.stream)
            client = order.stream or requester.account.host
            submit_in_parts(self.turns, client, batch, parts or _WITHOUT_COST, propose, waiter)
        else:
            self._proposer.propose(proposal_of(logged, revision), waiter, taken > 0, order.stream)

    def _propose_part(
        self, guards: bytes, revision: int, takes_large_jobs: bool, stream: int, batch: bytes, waiter: ReplicaCaller
    ) -> None:
        logged = with_guards(batch, guards) if guards else batch
        self._proposer.propose(proposal_of(logged, revision), waiter, takes_large_jobs, stream)

    def write_text(
        self, requester: Requester, operation: Operation, text: str, respond: Callable[[bytes, Sequence[Result]], None]
    ) -> bool:
        """Carry out the operation of a text command, which is the only request of its call. `respond` gets it as a
        batch, and its result. Returns False, and does nothing, if the store lacks the space."""
        caller = requester.caller
        caller.require(permissions_of_operation(operation))
        self._limits.check_operation(operation)
        # A text write that would fail for lack of space need not be proposed. A batch must be: it may belong to a
        # session, and all members store the results of a session's writes, even refusals.
        if self._host.lacks_space_for(operation):
            return False
        batch = encode_operations([operation], 0, 0)

        def finish(results: Sequence[Result]) -> None:
            respond(batch, requester.order.end(results, caller.revision, False))

        waiter = _LeaderOnlyWaiter(self, requester, 0, len(text.encode()), finish, is_write=True)
        self._proposer.propose(proposal_of(batch, caller.revision, text), waiter)
        return True

    # ---- reads -------------------------------------------------------------------------------------------------------

    def read_keys(
        self,
        requester: Requester,
        id: int,
        keys: Sequence[bytes],
        size: int,
        respond: Callable[[Refusals, Found], None],
        wanted: Wanted = "values",
    ) -> None:
        """Read the keys that the caller may read. `size` is the request's size. `respond` gets the errors of the
        refused keys, and the records; or NOT_READ if the caller has lost a right meanwhile."""
        caller = requester.caller
        refused: Refusals = {}
        # Most reads have one key that passes the checks, and finding that out here is faster.
        is_valid = len(keys) == 1 and 0 < len(key := keys[0]) <= self._limits.max_batch_bytes
        if is_valid and (caller.is_unchecked or caller.rights.may_read(key)):
            keys = [key]
        else:
            keys, refused = self._checks.check_keys(keys, caller, requester.is_single)
        finish: Done = partial(respond, refused)
        if wanted == "existence":
            finish = partial(_without_values, finish)
        if requester.is_single or not caller.is_unchecked:
            finish = partial(_if_still_allowed, caller, keys, requester.is_single, finish)
        found: Found | None = NOT_READ
        if len(refused) < len(keys):
            find = partial(self._find, keys, wanted)
            wait = partial(_LeaderOnlyWaiter, self, requester, id, size, finish)
            shortcut = self._host.read_without_lock if wanted in ("values", "existence") else None
            found = self._proposer.linearize(find, wait, keys, (), shortcut)
        if found is not None:
            finish(found)

    def _find(self, keys: Sequence[bytes], wanted: Wanted, machine: StateMachine) -> Found:
        found = machine.find_each(keys)
        if wanted != "times to live":
            return found
        time_left = self._leases.time_left(machine)
        leases = [lease_of(record) if record else 0 for record in found.records]
        return Found([_EMPTY + b"%d" % time_left(lease) if lease else None for lease in leases], 0)

    def list_keys(
        self,
        requester: Requester,
        id: int,
        prefix: bytes,
        respond: Callable[[Sequence[bytes]], None],
        run_long: RunInBackground,
    ) -> None:
        """List the keys with this prefix, and pass them to `respond` in sorted order. A long list is sorted in
        `run_long`, since that would otherwise hold the replica's lock for too long.
        """
        caller = requester.caller
        authorization = Authorization(caller, [ReadKeys(*prefix_range(prefix))])
        caller.require(authorization.permissions)

        def finish(found: KeyList) -> None:
            if not caller.is_unchecked:
                authorization.check()
            keys = found.read()
            if requester.is_single:
                _require_no_login(caller)
            respond(keys)

        wait = partial(_LeaderOnlyWaiter, self, requester, id, len(prefix), finish, run_long=run_long)
        self._proposer.linearize(partial(find_keys, self._sorter, prefix), wait)


def _if_still_allowed(caller: Caller, keys: Sequence[bytes], is_single: bool, respond: Done, found: Found) -> None:
    """Respond to a read of keys if the caller may still read them. The response must show nothing that was written
    after the caller lost that right.
    """
    if caller.is_outdated:
        try:
            Authorization(caller, [ReadKeys(key) for key in keys if key]).check()
        except RpcError:
            found = NOT_READ
    if is_single and found is NOT_READ:
        raise errors.OLD_AUTH_REVISION.new(StatusCode.UNAUTHENTICATED)
    if is_single:
        _require_no_login(caller)
    respond(found)


def _require_no_login(caller: Caller) -> None:
    """Refuse a single read that began before authentication was enabled. A stream is ended as a whole instead."""
    if caller.needs_login:
        raise errors.USER_EMPTY.new(StatusCode.UNAUTHENTICATED)


def _without_values(respond: Done, found: Found) -> None:
    respond(Found([record and _EMPTY for record in found.records], 0))


class _LeaderOnlyWaiter:
    """Holds the memory of a request until it has an outcome, even if its call ends earlier, and then responds (a
    `ReplicaCaller`)."""

    def __init__(
        self,
        service: LeaderOnly,
        requester: Requester,
        id: int,
        size: int,
        finish: Done,
        is_write: bool = False,
        taken: int = 0,
        run_long: RunInBackground | None = None,
    ) -> None:
        """Reserve `size` bytes for the request, or raise RpcError. `taken` is the size of the large jobs that a write
        takes. It is reserved for the response in advance, since a write can't be refused afterwards. `run_long` is
        given if the result is a `KeyList`."""
        if taken:
            service.response_budget.reserve(taken, requester.account)
        try:
            self._reserved = service.budget.reserve(size, requester.account)
        except RpcError:
            if taken:
                service.response_budget.release(taken, requester.account)
            raise
        if taken:
            service.large_takes.add(taken)
        self._service = service
        self._requester = requester
        self._id = id
        self._finish = finish
        self._run_long = run_long
        self._is_write = is_write
        self._taken = taken
        self.end_grants: Callable[[], None] | None = None
        """Set if the write's grants of leases count as pending."""

    def is_waiting(self) -> bool:
        return self._requester.is_waiting()

    def respond(self, outcome: Outcome) -> None:
        if self._run_long is not None and isinstance(outcome, Served) and outcome.value.takes_long:
            run_long, self._run_long = self._run_long, None
            run_long(partial(self.respond, outcome))
            return
        service = self._service
        requester = self._requester
        if self.end_grants is not None:
            self.end_grants()
        service.budget.release(self._reserved, requester.account)
        if isinstance(outcome, (Applied, Served)):
            try:
                self._finish(outcome.results if isinstance(outcome, Applied) else outcome.value)
            except RpcError as error:
                requester.fail(self._id, error, self._is_write)
        else:
            requester.fail(self._id, NOT_STORABLE if isinstance(outcome, Refused) else outcome, self._is_write)
        if self._taken:
            service.response_budget.release(self._taken, requester.account)
            service.large_takes.add(-self._taken)
