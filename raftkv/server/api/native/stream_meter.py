"""Reports the requests of a client's stream to the server's `Traffic`, with the outcomes that their replies show.

The usual batch is counted by its codes. It is decoded only if it is sampled, slow or refused, or has transactions. The
keys of a timed request are always sampled, with the weight 1: at a low rate, random sampling would draw too few.
"""

import time
from collections import Counter
from collections.abc import Sequence
from functools import partial
from random import random, sample
from typing import Any, Final

from raftkv.common.protocol.errors import ERRORS
from raftkv.common.protocol.operations import (
    ASK_AGAIN,
    REFUSED,
    Code,
    Fields,
    Malformed,
    Operation,
    Status,
    codes_of,
    count_operations,
    decode_fields,
)
from raftkv.common.protocol.requests import MAX_RENEWALS
from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.call import Call, at_end
from raftkv.server.api.call_meter import origin_of
from raftkv.server.services.auth.callers import Caller
from raftkv.server.services.auth.permissions import permissions_of_operation
from raftkv.server.services.observation import classify
from raftkv.server.services.observation.classify import DENIED, FAILED, KINDS, OK, OUTCOMES, READS, UNKNOWN
from raftkv.server.services.observation.hold_reports import note_renewals, note_reports
from raftkv.server.services.observation.traffic import SAMPLED
from raftkv.server.services.server import Server
from raftkv.wire import raft_pb2 as wire
from raftkv.wire.etcd import rpc_pb2 as rpc

BATCH: Final = ""
GET: Final = "get"
_SUCCESSES: Final = bytes([Status.DONE, Status.NOT_DONE])
"""The statuses of writes that count as successes. Those of reads, MISSING and FOUND, have the same numbers."""
_PLAIN_CODES: Final = bytes(code for code in KINDS if code not in classify.MAY_ADMINISTER)
_OF_REPLIES: Final = OUTCOMES | {StatusCode.FAILED_PRECONDITION.value[0]: classify.UNAVAILABLE}
_SAMPLED_KEYS: Final = 8


class StreamMeter:
    def __init__(self, server: Server, call: Call, caller: Caller) -> None:
        self._traffic = traffic = server.traffic
        self._max_operations = server.limits.max_batch_operations
        self.client = traffic.clients.find(origin := origin_of(call, caller.name), 1)
        self.pending: dict[int, tuple[float, str, Any]] = {}
        """Id of a request -> when it began, and its kind with its keys, or BATCH with the batch."""
        at_end(call, partial(traffic.clients.disconnect, origin))

    def note_call(self, id: int, message: object, caller: Caller) -> None:
        """Record the key and any lease renewals of a pending call, once its message has been decoded."""
        if pending := self.pending.get(id):  # a faulty client may use an id twice
            self.pending[id] = pending[0], pending[1], [classify.key_of_request(message)]
        if isinstance(message, wire.RenewLeasesRequest):
            note_renewals(caller, self.client, message.ids[:MAX_RENEWALS], {*message.elections[:MAX_RENEWALS]})
            note_reports(caller, message.reports[:MAX_RENEWALS])
        elif isinstance(message, rpc.LeaseKeepAliveRequest):
            note_renewals(caller, self.client, [message.ID])

    def end_get(self, id: int) -> None:
        """A shortcut for `end`, after a successful read of one key."""
        if (pending := self.pending.pop(id, None)) is None:
            return
        traffic = self._traffic
        seconds = time.monotonic() - pending[0]
        traffic.operations[GET, OK] += 1
        self.client.reads += 1
        if GET not in traffic.timed:
            traffic.note_duration(GET, seconds)
            traffic.clients.sample(self.client, pending[2], 1)
        elif random() < SAMPLED:
            traffic.clients.sample(self.client, pending[2], 1 / SAMPLED)
        if seconds >= traffic.slow_s:
            traffic.note_slow(self.client, GET, pending[2][0], seconds)

    def end(self, reply: wire.ClientReply, caller: Caller) -> None:
        if (pending := self.pending.pop(reply.id, None)) is None:
            return
        began, kind, payload = pending
        seconds = time.monotonic() - began
        traffic = self._traffic
        statuses = reply.statuses or reply.found
        is_usual = statuses and not statuses.strip(_SUCCESSES) and seconds < traffic.slow_s
        codes = codes_of(payload) if kind == BATCH else b""
        if not is_usual or codes.strip(_PLAIN_CODES):
            self._end_each(reply, caller, kind, payload, seconds)
            return
        self.client.writes += len(codes)
        self.client.reads += len(statuses) - len(codes)
        share = SAMPLED
        for name, count in [(KINDS[code], codes.count(code)) for code in set(codes)] or [(kind, len(statuses))]:
            traffic.operations[name, OK] += count
            if name not in traffic.timed:
                traffic.note_duration(name, seconds)
                share = 1
        if random() < share:
            self._sample(self._decode(kind, payload)[1], share)

    def _end_each(self, reply: wire.ClientReply, caller: Caller, kind: str, payload: Any, seconds: float) -> None:
        traffic = self._traffic
        client = self.client
        share = SAMPLED
        kinds, items = self._decode(kind, payload)
        ends = [*zip(kinds, _outcomes(reply, len(kinds)), strict=False)]
        for (name, outcome), count in Counter(ends).items() if len(ends) > 1 else [(ends[0], 1)]:
            if not outcome:
                continue
            traffic.operations[name, outcome] += count
            client.reads += count * (name in READS)
            client.writes += count * (name not in READS)
            if outcome != OK:
                item = items[ends.index((name, outcome))]
                traffic.note_failure(client, name, _key_of(item, caller if outcome == DENIED else None), outcome, count)
            elif name not in traffic.timed:
                traffic.note_duration(name, seconds)
                share = 1
            # Log a change only if it is known to be applied. If its outcome is unknown, the client repeats it.
            if name in classify.ADMINISTRATIVE and outcome == OK:
                for end, item, status in zip(ends, items, reply.statuses, strict=False):
                    if end == (name, OK):
                        traffic.note_change(client, name, _operation_of(item), classify.outcome_of_change(name, status))
        if seconds >= traffic.slow_s:
            traffic.note_slow(client, kinds[0], _key_of(items[0]), seconds, len(items))
        if random() < share:
            self._sample([item for end, item in zip(ends, items, strict=False) if end[1] == OK], share)

    def _decode(self, kind: str, payload: Any) -> tuple[list[str], Sequence[Any]]:
        """The kind of each operation, and its key or its `Fields`. The request may have been refused unchecked."""
        if not 0 < (count_operations(payload) if kind == BATCH else len(payload)) <= self._max_operations:
            return [kind or UNKNOWN], [b""]
        if kind != BATCH:
            return [kind] * len(payload), payload
        try:
            items = decode_fields(payload)[-1]
        except Malformed:
            return [UNKNOWN], [b""]
        return classify.kinds_of(items), items

    def _sample(self, items: Sequence[Any], share: float) -> None:
        some = [items[at] for at in sample(range(len(items)), _SAMPLED_KEYS)] if len(items) > _SAMPLED_KEYS else items
        if some:
            self._traffic.clients.sample(self.client, [*map(_key_of, some)], len(items) / len(some) / share)


def _operation_of(fields: Fields) -> Operation:
    """Build an `Operation`. The code has to be converted, since compiled code refuses an int for a `Code`."""
    return Operation(Code(fields[0]), *fields[1:])


def _key_of(item: Any, denied: Caller | None = None) -> bytes:
    if isinstance(item, bytes):
        return item
    operation = _operation_of(item)
    key = classify.denied_key(denied, permissions_of_operation(operation)) if denied else b""
    return key or classify.key_of_operation(operation)


def _outcomes(reply: wire.ClientReply, count: int) -> list[str]:
    """Return the outcome of each operation or key of a reply; "" for a key for which the client has to ask again."""
    statuses = reply.statuses or reply.found
    refusals = iter(reply.refusal_codes)
    results = reply.results
    if not statuses:
        return [OUTCOMES.get(results[0].status, FAILED) if results else _OF_REPLIES.get(reply.code, FAILED)] * count
    usual = dict.fromkeys(_SUCCESSES, OK) | ({ASK_AGAIN: ""} if reply.found else {})

    def failure(position: int, status: int) -> str:
        if status == REFUSED:
            return OUTCOMES.get(next(refusals, -1), FAILED)
        if status == Status.FAILED and results and (error := ERRORS.get(results[position].value)):
            return classify.outcome_of(error)
        return classify.NO_SPACE if status == Status.NO_SPACE else FAILED

    return [usual[status] if status in usual else failure(at, status) for at, status in enumerate(statuses)]
