"""Checks clients' requests against the configured limits before the node processes them."""

from collections.abc import Container, Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.common.protocol.checks import check_request
from raftkv.common.protocol.field_count import MAX_FIELDS, SMALL_REQUEST_BYTES
from raftkv.common.protocol.guards import Guard, decode_guards
from raftkv.common.protocol.operations import (
    OPERATIONS,
    Code,
    Malformed,
    Operation,
    SizeLimits,
    count_operations,
    decode_batch,
    find_refused,
)
from raftkv.common.protocol.requests import decode_request, is_too_complex
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.errors import RpcError, no_effect
from raftkv.core.state.store import MAX_READ_BYTES
from raftkv.server.peers.membership import NOT_A_MEMBER
from raftkv.server.services.admission.member_rules import MemberRules

ONLY_MEMBERS: Final = no_effect(StatusCode.PERMISSION_DENIED, NOT_A_MEMBER)
_REQUEST: Final = int(Code.REQUEST)
_FIELDS_PER_TXN_OP: Final = 32
"""Enough for a comparison, and for an operation in each of the two branches."""


@dataclass(frozen=True, slots=True)
class ServiceLimits(SizeLimits):
    """The limits for clients' requests, from `NodeConfig`. Sizes are in bytes, times in seconds."""

    max_batch_bytes: int
    max_batch_operations: int
    max_waiting_bytes: int
    """The most bytes of requests that may wait for the replica."""
    max_unsent_bytes: int
    """The most bytes of responses that may wait to be sent."""
    call_timeout: float
    """The timeout of a client's call that has no deadline."""
    share_per_address: float
    """The part of `max_waiting_bytes` and `max_unsent_bytes` that one address may use."""
    bcrypt_cost: int
    token_ttl: float
    cert_login: bool
    history_retention: float
    """How long an old revision stays readable; 0: until a limit of the history is reached."""
    min_history_bytes: int
    """This many bytes of the newest history are kept even beyond `history_retention`."""
    compaction_revisions: int
    watch_progress_interval: float
    max_request_bytes: int
    """The largest write of etcd's API."""
    max_txn_ops: int
    members: MemberRules
    etcd_version: str
    nospace_alarm: bool
    max_watches: int
    needs_init: bool = False
    """Whether the setting FOUNDING is `init`."""
    slow_request: float = 0.0
    """A request that takes at least this long is logged; 0: none is."""
    max_read_bytes: int = MAX_READ_BYTES
    """The most bytes of values in one response to a read of several keys, if memory is short. The client asks again for
    the rest."""
    default_state_bytes: int = 0
    default_history_bytes: int = 0
    """The default values of MAX_STATE_BYTES and MAX_HISTORY_BYTES; 0 if the setting was given explicitly. If the
    current limit is below its default, the limit has been lowered to fit the members' machines."""

    @property
    def max_fields(self) -> int:
        """The most fields in a request. A request within the other limits has fewer, unless it nests transactions."""
        return max(MAX_FIELDS, _FIELDS_PER_TXN_OP * self.max_txn_ops, 2 * self.max_batch_operations)

    @property
    def too_many_fields(self) -> str:
        return f"the request has more than {self.max_fields} fields: split it"

    def check_batch(self, data: bytes, is_forwarded: bool = False) -> dict[int, str]:
        """Find the operations of a batch that must not be proposed. Returns position -> reason, in order. Raises
        RpcError if the whole batch must not be proposed. `is_forwarded`: another member has forwarded the batch, and
        has already checked the requests of etcd's API in it by the limits of that API. So they are not checked here."""
        if is_forwarded and len(data) > self.max_batch_bytes and count_operations(data) == 1:
            # The forwarding member allows larger requests. Refuse only the operation: after an error for the whole
            # batch, that member would send this write again, ahead of all others.
            return {0: "the request is too large"}
        if len(data) > self.max_batch_bytes:
            raise invalid(self._why_too_large(data))
        count = count_operations(data)
        if count > self.max_batch_operations:
            raise invalid(f"the batch has {count} operations; at most {self.max_batch_operations} are allowed")
        try:
            codes, refused = find_refused(data, self, is_forwarded)
        except Malformed as error:
            raise invalid(str(error)) from None
        if not codes:
            raise invalid("the batch has no operations")
        if _REQUEST in codes and not is_forwarded:
            refused = dict(sorted({**_find_invalid(data, self, refused), **refused}.items()))
        return refused

    def check_guards(self, data: bytes, batch: bytes) -> list[Guard]:
        """Decode the guards of a valid batch. Raises RpcError if the batch must not be proposed with them."""
        if (size := len(batch) + len(data)) > self.max_batch_bytes:
            raise invalid(f"with its guards, the batch has {size} bytes; at most {self.max_batch_bytes} are allowed")
        try:
            guards = decode_guards(data)
        except Malformed as error:
            raise invalid(str(error)) from None
        if len(guards) > self.max_batch_operations:
            raise invalid(f"the batch has {len(guards)} guards; at most {self.max_batch_operations} are allowed")
        return guards

    def _why_too_large(self, data: bytes) -> str:
        """Explain why a batch is too large. For a single operation, name the limit of that operation: a client that
        kept only to the batch's limit would fail again."""
        reason = f"the batch has {len(data)} bytes; at most {self.max_batch_bytes} are allowed"
        try:
            return find_refused(data, self)[1].get(0, reason) if count_operations(data) == 1 else reason
        except Malformed:
            return reason

    def check_keys(self, keys: Sequence[bytes]) -> dict[int, str]:
        """Find the keys that can't be read. Returns position -> reason, in order. Raises RpcError if there are so many
        keys that reading them would hold the replica's lock for too long."""
        if len(keys) > self.max_batch_operations:
            raise invalid(f"the request has {len(keys)} keys; at most {self.max_batch_operations} are allowed")
        longest = self.max_batch_bytes
        return {at: _wrong_size(key, longest) for at, key in enumerate(keys) if not 0 < len(key) <= longest}

    def check_operation(self, operation: Operation) -> None:
        """Check the write of a text request."""
        longest = self.max_key_bytes if OPERATIONS[operation.code].limits_key else self.max_batch_bytes
        if not 0 < len(operation.key) <= longest:
            raise invalid(_wrong_size(operation.key, longest))
        for value in (operation.value, operation.expected):
            if len(value) > self.max_value_bytes:
                raise invalid(f"the value has {len(value)} bytes; at most {self.max_value_bytes} are allowed")


def _wrong_size(key: bytes, longest: int) -> str:
    return f"the key has {len(key)} bytes; at most {longest} are allowed" if key else "a key must not be empty"


def _find_invalid(data: bytes, limits: ServiceLimits, skipped: Container[int]) -> dict[int, str]:
    """Find the requests of etcd's API in a batch that break a rule, except at the `skipped` positions. Returns
    position -> reason.

    The state machine relies on this check: if a transaction failed at its second operation, the first one would not be
    undone."""
    refused: dict[int, str] = {}
    for position, operation in enumerate(decode_batch(data).operations):
        if operation.code is not Code.REQUEST or position in skipped:
            continue
        if len(operation.value) > SMALL_REQUEST_BYTES and is_too_complex(operation, limits.max_fields):
            refused[position] = limits.too_many_fields
            continue
        try:
            check_request(decode_request(operation), limits.max_txn_ops)
        except RpcError as failed:
            refused[position] = failed.details.removeprefix("etcdserver: ")
        except Malformed:
            pass  # the state machine can't decode it either, and changes nothing
    return refused


def invalid(details: str) -> RpcError:
    return RpcError(StatusCode.INVALID_ARGUMENT, details)
