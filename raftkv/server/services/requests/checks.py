"""Checks the operations of a batch, and the keys of a read, one by one: limits, rights, the cluster's version, quotas.

A request may have parts from many threads of a client, so the rest of it is carried out if a part is refused. With
`is_single`, the first refusal is raised instead, and nothing is carried out.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from raftkv.common.protocol.operations import (
    OPERATIONS,
    OUTDATED,
    Code,
    codes_of,
    codes_where,
    has_any,
    without_operations,
)
from raftkv.common.protocol.versions import OLDEST_VERSION, STATE_VERSION
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError
from raftkv.server.services.admission.lease_limit import GRANT_NOTHING, LeaseLimit
from raftkv.server.services.admission.limits import ServiceLimits
from raftkv.server.services.admission.oversized import find_oversized
from raftkv.server.services.auth.batches import authorize_batch, denied_by_guards, denied_keys
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.failures import PERMISSION_DENIED
from raftkv.server.services.host import Host

type Reasons = Mapping[int, str]
type Refusals = Mapping[int, RpcError]
"""Position of an operation or a key -> why it is refused, in order."""
_NEW_OPERATIONS: Final = codes_where(lambda row: row.version > OLDEST_VERSION)
_REQUEST: Final = int(Code.REQUEST)


class Checks:
    def __init__(self, host: Host, limits: ServiceLimits, lease_limit: LeaseLimit) -> None:
        self._host = host
        self._limits = limits
        self._lease_limit = lease_limit

    def check_batch(
        self, batch: bytes, caller: Caller, is_forwarded: bool, is_single: bool, guards: bytes = b""
    ) -> tuple[bytes, bytes, Refusals]:
        """Return the batch without the refused operations, which may be empty, the codes of all operations, and the
        errors of the refused ones. `is_forwarded`: another member has authorized the batch."""
        # The limits come first: checking the rights to millions of keys would block all clients.
        invalid = self._limits.check_batch(batch, is_forwarded)
        decoded = self._limits.check_guards(guards, batch) if guards else None
        denied: Reasons = {}
        if not (is_forwarded or caller.is_unchecked):
            batch, denied = authorize_batch(caller, batch, invalid)
            if decoded:
                denied = denied_by_guards(caller, batch, decoded) | denied
        codes = codes_of(batch)
        state = self._host.state
        may_be_new = state.cluster_version < STATE_VERSION and has_any(codes, _NEW_OPERATIONS)
        outdated = self._find_outdated(codes) if may_be_new else {}
        refused = _refuse(denied, invalid, outdated, is_single) if denied or invalid or outdated else {}
        if _REQUEST in codes and (oversized := find_oversized(state, batch, refused, is_forwarded)):
            refused = _refuse_excess(oversized, refused, is_single)
        may_grant = codes.translate(None, GRANT_NOTHING)
        if may_grant and (
            grants := self._lease_limit.check_batch(batch, len(codes), refused, caller.name, is_forwarded)
        ):
            refused = _refuse_excess(grants, refused, is_single)
        return without_operations(batch, refused) if refused else batch, codes, refused

    def require_current_version(self) -> None:
        """Raise RpcError unless the state machine has the latest version that the log records. A new leader may not
        have applied that entry yet, and would then assume an older cluster version.
        """
        host = self._host
        if not (host.is_leader and host.state.applied_term == host.term):
            raise RpcError(StatusCode.FAILED_PRECONDITION, "this member is not the leader, or has only just become it")

    def _find_outdated(self, codes: bytes) -> Reasons:
        """Find the operations that not every member can apply."""
        supported = {code: self._host.supports(OPERATIONS[code].version) for code in set(codes)}
        if None in supported.values():  # the client sends the batch again
            text = (
                "it is not known yet whether all members support this operation: each has to respond to a leader once"
            )
            raise RpcError(StatusCode.FAILED_PRECONDITION, text)
        return {position: OUTDATED for position, code in enumerate(codes) if not supported[code]}

    def check_keys(self, keys: Sequence[bytes], caller: Caller, is_single: bool) -> tuple[Sequence[bytes], Refusals]:
        """Return the keys to read, and the errors of the refused ones."""
        invalid = self._limits.check_keys(keys)
        denied = {} if caller.is_unchecked else denied_keys(caller, keys)
        if not (denied or invalid):
            return keys, {}
        refused = _refuse(denied, invalid, {}, is_single)
        # Replace refused keys by the empty key, which never exists. If a denied key were read, the size of its value
        # could show in the response.
        return [b"" if position in refused else key for position, key in enumerate(keys)], refused


def _refuse(denied: Reasons, invalid: Reasons, outdated: Reasons, is_single: bool) -> Refusals:
    if is_single and denied:
        raise PERMISSION_DENIED.new(denial=next(iter(denied.values())))
    refused = {at: RpcError(StatusCode.FAILED_PRECONDITION, reason) for at, reason in outdated.items()}
    refused |= {at: RpcError(StatusCode.INVALID_ARGUMENT, reason) for at, reason in invalid.items()}
    refused |= {at: RpcError(StatusCode.PERMISSION_DENIED, reason) for at, reason in denied.items()}
    if is_single:
        raise refused.pop(next(iter(invalid or outdated)))
    return dict(sorted(refused.items()))


def _refuse_excess(excess: Refusals, others: Refusals, is_single: bool) -> Refusals:
    """Add the operations that would exceed a quota or the limit of leases."""
    if is_single:
        raise next(iter(excess.values()))
    return dict(sorted({**excess, **others}.items()))
