"""Tells callers what takes the space of the store and why it is full, and logs when the store or a quota is full."""

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from itertools import islice
from operator import attrgetter
from threading import BoundedSemaphore
from typing import Final, NamedTuple

from raftkv.common.protocol.errors import NO_SPACE
from raftkv.common.protocol.key_ranges import prefix_bounds, prefix_range, quoted
from raftkv.common.protocol.operations import NO_SPACE_TEXT, Result, Status
from raftkv.common.protocol.shortages import RESTART_FIX, describe_shortage, former_limit_fix, is_overfull, shortage_fix
from raftkv.common.rpc.errors import RpcError
from raftkv.common.system.threads import new_pool
from raftkv.common.system.units import show_bytes
from raftkv.core.state.auth.rights import Rights
from raftkv.core.state.key_index import SortedKeys
from raftkv.core.state.machine import StateMachine
from raftkv.core.state.pauses import let_others_run
from raftkv.core.state.quotas.usage import measure
from raftkv.core.state.sorting import ReadLocally, Sorter, is_unsorted
from raftkv.server.config.fitted_limits import FittedLimits
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.failures import INTERNAL, SERVER_STOPPED, TOO_MANY_READS
from raftkv.server.services.methods import Respond
from raftkv.server.services.requests.proposer import Proposer
from raftkv.wire import raft_pb2 as wire

log = logging.getLogger("raftkv")

_MAX_SCANS: Final = 32
"""The most scans that may be pending. They take turns, since several busy threads would delay the heartbeats."""
_TOO_MANY_SCANS: Final = TOO_MANY_READS.new(details=f"{_MAX_SCANS} calls of USAGE wait already: try again later")
_FEW_KEYS: Final = 200
"""Up to this many keys are added up under the replica's lock, so that the call does not wait behind long scans."""
_KEYS_PER_COPY: Final = 20_000
"""A scan takes a new copy of the index after this many keys. An old copy lacks the new keys and has deleted ones, so a
busy queue or cache would look too small. But each copy has to wait for the replica's lock."""
_SCANNED_PER_LOOKUP: Final = 4
"""Finding a key's record through the index takes as long as passing over this many records."""
_RELIEVED: Final = 0.8
"""A full store or quota is logged again only after its size has fallen below this fraction of the logged size."""
_NO_SPACE: Final = Result(Status.NO_SPACE)
_FAILED_FOR_SPACE: Final = Result(Status.FAILED, NO_SPACE.number)
_status_of: Final = attrgetter("status")

type _Items = Iterator[tuple[bytes, bytes]]
"""Keys and their records."""


class _Scan(NamedTuple):
    """Marks a response that has only the quotas so far, and needs a scan of the keys for the rest."""

    response: wire.UsageResponse


def _copy_index(machine: StateMachine, start: bytes, end: bytes | None) -> SortedKeys | None:
    """Copy the index of a range. Returns None if a pass over all records finds the range's keys sooner than the
    index."""
    if is_unsorted(machine, start, end):
        return None
    if machine.index.count(start, end) > max(_KEYS_PER_COPY, len(machine) // _SCANNED_PER_LOOKUP):
        return None
    return machine.index.frozen(start, end)


class Space:
    def __init__(
        self,
        proposer: Proposer,
        sorter: Sorter,
        read_locally: ReadLocally,
        fitted: Callable[[], FittedLimits],
        default_limit: int,
    ) -> None:
        """For `fitted` see `Server`. `default_limit` is `ServiceLimits.default_state_bytes`."""
        self._fitted = fitted
        self._default_limit = default_limit
        self._sorter = sorter
        self._read_locally = read_locally
        self._proposer = proposer
        self._machine = proposer.host.state
        self._scanner = new_pool("usage", 1)
        self._free_scans = BoundedSemaphore(_MAX_SCANS)
        self._refusals = {prefix: refused for prefix, _, _, refused in self._limits()}
        self._logged: dict[bytes, tuple[int, int]] = {}
        """Prefix -> its size and its limit when it was logged as full."""

    def stop(self) -> None:
        self._scanner.shutdown(wait=False, cancel_futures=True)

    def usage(self, request: wire.UsageRequest, caller: Caller, respond: Respond, serializable: bool = False) -> None:
        """Respond with the space that the keys of a prefix take (a `Method`). Unless `serializable`, the response
        includes all writes that were acknowledged before."""

        def go_on(outcome: wire.UsageResponse | _Scan | RpcError) -> None:
            if not isinstance(outcome, _Scan):
                respond(outcome)
            elif self._free_scans.acquire(blocking=False):
                scan = partial(self._add_parts, outcome.response, request.prefix, caller, self._items_without_lock)
                self._scanner.submit(scan).add_done_callback(finish)
            else:
                respond(_TOO_MANY_SCANS)

        def finish(done: Future[wire.UsageResponse]) -> None:
            self._free_scans.release()
            error = SERVER_STOPPED if done.cancelled() else done.exception()
            if error and not isinstance(error, RpcError):
                log.error("a read has failed for a reason that is a bug", exc_info=error)
                error = INTERNAL
            respond(error or done.result())

        self._proposer.read(partial(self._read, request, caller), caller, go_on, serializable)

    def _read(self, request: wire.UsageRequest, caller: Caller, machine: StateMachine) -> wire.UsageResponse | _Scan:
        response = self._with_quotas(request.prefix, caller)
        if request.only_quotas:
            return response
        bounds = prefix_bounds(request.prefix)
        if self._sorter.should_scan(machine, *bounds) or machine.index.count(*bounds) > _FEW_KEYS:
            return _Scan(response)
        return self._add_parts(response, request.prefix, caller, self._items_under_lock)

    def _items_under_lock(self, prefix: bytes, rights: Rights) -> _Items:
        for start, end in rights.readable_within(*prefix_bounds(prefix)):
            yield from self._with_records(self._machine.index.keys(start, end))

    def _items_without_lock(self, prefix: bytes, rights: Rights) -> _Items:
        for first, end in rights.readable_within(*prefix_bounds(prefix)):
            start = first
            while True:
                index = self._read_locally(partial(_copy_index, start=start, end=end))
                if index is None:  # also if the replica does not respond: a scan does not need its lock
                    yield from self._scan_from(start, prefix, rights)
                    return
                keys = list(islice(index.keys(start, end), _KEYS_PER_COPY))
                yield from self._with_records(keys)
                if len(keys) < _KEYS_PER_COPY:
                    break
                start = keys[-1] + b"\0"

    def _with_records(self, keys: Iterable[bytes]) -> _Items:
        find = self._machine.find
        return ((key, record) for key in keys if (record := find(key)))

    def _scan_from(self, start: bytes, prefix: bytes, rights: Rights) -> _Items:
        """Find all readable keys with the prefix from `start` on, without the index."""
        may_read_all = rights.may_read(*prefix_range(prefix))
        for records in self._machine.copy_parts():
            for key, record in records.items():
                if key.startswith(prefix) and key >= start and (may_read_all or rights.may_read(key)):
                    yield key, record
            let_others_run()

    def _with_quotas(self, prefix: bytes, caller: Caller) -> wire.UsageResponse:
        response = wire.UsageResponse(state_bytes=self._machine.state_bytes, quota_bytes=self._machine.max_state_bytes)
        rights = caller.renewed().rights
        for each in self._machine.quotas.overlapping(prefix):
            if rights.may_read(*prefix_range(each.prefix)):
                quota = response.quotas.add(
                    prefix=each.prefix, keys=each.keys, size=each.size, max_bytes=each.max_bytes, evict=each.evicts
                )
                quota.is_counting = each.uncounted_parts > 0
        return response

    def _add_parts(
        self,
        response: wire.UsageResponse,
        prefix: bytes,
        caller: Caller,
        items_of: Callable[[bytes, Rights], _Items],
    ) -> wire.UsageResponse:
        user = caller.renewed()
        total, parts = measure(items_of(prefix, user.rights), prefix)
        if caller.renewed().auth.restricted_at != user.auth.restricted_at:
            # Scan again: a right may have been revoked meanwhile, and the scan may have seen keys written after that.
            return self._add_parts(response, prefix, caller, items_of)
        response.keys = total.keys
        response.size = total.size
        for part in parts:
            response.parts.add(name=part.name, keys=part.keys, size=part.size)
        return response

    def why_full(self) -> str:
        """The error for a write that does not fit into the store. It advises a higher limit only if that would fit."""
        shortage = self._shortage()
        limit = show_bytes(self._machine.max_state_bytes)
        fitted = self._fitted()
        is_above_budget = is_overfull(self._machine.max_state_bytes, fitted.state_budget)
        if shortage and self._default_limit and is_above_budget and not fitted.has_overhead:
            fits = show_bytes(fitted.state_budget)
            return (
                f"the store is full ({show_bytes(self._machine.state_bytes)}, but only {fits} fit "
                f"{describe_shortage(shortage)}): delete keys until it holds less than {fits}, or {self._store_fix()}; "
                f"{former_limit_fix(self._default_limit)}"
            )
        if shortage:
            limit += f", all that fits {describe_shortage(shortage)}"
        elif not self._is_lowered:
            return NO_SPACE_TEXT
        return f"the store is full ({limit}): delete some keys, or {self._store_fix()}"

    @property
    def _is_lowered(self) -> bool:
        return 0 < self._machine.max_state_bytes < self._default_limit

    def explain(self, results: Sequence[Result]) -> Sequence[Result]:
        """Add the text of `why_full` to the results of writes that did not fit. This is done only if the members'
        machines restrict the limit: otherwise the clients' own text is enough."""
        has_reason = self._fitted().state_shortage or self._is_lowered
        if not has_reason or max(map(_status_of, results), default=0) < Status.NO_SPACE:
            return results
        if self._machine.alarms:  # an alarm causes the same result, but for another reason
            return results
        text = self.why_full().encode()
        unexplained = _NO_SPACE, _FAILED_FOR_SPACE
        return [Result(each.status, NO_SPACE.number, text) if each in unexplained else each for each in results]

    def _shortage(self) -> Mapping[int, str]:
        """Which members lack which resource for a higher limit. Empty unless this member leads, since only the leader
        knows the budgets of the other members."""
        shortage = self._fitted().state_shortage
        return shortage if shortage and self._proposer.host.is_leader else {}

    def _store_fix(self) -> str:
        if shortage := self._shortage():
            if self._is_lowered and self._fitted().has_overhead:
                return RESTART_FIX
            return shortage_fix(shortage, "MAX_STATE_BYTES", self._is_lowered)
        return "ask DOCTOR what limits the store" if self._is_lowered else "raise MAX_STATE_BYTES"

    def tick(self) -> None:
        """Log each limit that has begun to refuse writes."""
        limits = self._limits()
        logged = {}
        for prefix, size, limit, refused in limits:
            if (then := self._logged.get(prefix)) and size >= _RELIEVED * then[0] and limit == then[1]:
                logged[prefix] = then
            # Below half of its limit, the prefix is not full: the refused write was just too large.
            elif refused > self._refusals.get(prefix, 0) and 0 < limit < 2 * size:
                logged[prefix] = size, limit
                log.warning(
                    "%s is full, at %s of %s, and refuses writes that need more space: %s",
                    f"the prefix {quoted(prefix)}" if prefix else "the store",
                    show_bytes(size),
                    show_bytes(limit),
                    f"find the largest keys with USAGE, or {'raise its QUOTA' if prefix else self._store_fix()}",
                )
        self._logged = logged
        self._refusals = {prefix: refused for prefix, _, _, refused in limits}

    def _limits(self) -> list[tuple[bytes, int, int, int]]:
        """The prefix, unevictable size, limit and count of refused writes of the store and of each quota."""
        machine = self._machine
        of_store = b"", machine.state_bytes, machine.max_state_bytes, machine.activity.refused_for_space
        of_quotas = [(each.prefix, each.kept_bytes, each.max_bytes, each.refused) for each in machine.quotas.all]
        return [of_store, *of_quotas]
