"""Reconstructs the lost response of a transaction, by reading the same keys again at the old revision.

For each write, the cluster stores whether it was applied, but not its response. For a transaction, it also stores the
revision, whether `then` or `otherwise` was carried out, and whether a key was changed. The rest of the response can be
read from the history of the keys.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from raftkv.client.errors import NotApplied, OutcomeUnknown
from raftkv.client.pipeline.calls import RequestOutcome
from raftkv.wire.etcd import rpc_pb2 as rpc

ReadRange = Callable[[rpc.RangeRequest], Awaitable[rpc.RangeResponse]]


async def read_again(
    operations: Sequence[rpc.RequestOp], outcome: RequestOutcome, read_range: ReadRange
) -> AsyncIterator[rpc.ResponseOp]:
    """Yield the responses to the operations that were carried out. Raises OutcomeUnknown if they can't be
    reconstructed."""

    async def read(request: rpc.RangeRequest, revision: int) -> rpc.RangeResponse:
        past = rpc.RangeRequest()
        past.CopyFrom(request)
        past.revision = request.revision or revision
        try:
            return await read_range(past)
        except NotApplied as error:
            raise _lost() from error

    after, before = outcome.revision, outcome.revision - outcome.has_changed
    writes = [i for i, op in enumerate(operations) if not op.HasField("request_range")]
    deleted: set[bytes] = set()
    for i, op in enumerate(operations):
        if op.HasField("request_range"):
            earlier = [write for write in writes if write < i]
            if outcome.has_changed and earlier and earlier != writes:
                raise _lost()  # this read saw only some of the writes, and the history has no revision with just these
            yield rpc.ResponseOp(response_range=await read(op.request_range, after if earlier else before))
        elif op.HasField("request_put"):
            written = rpc.PutResponse()
            if op.request_put.prev_kv:
                for old in (await read(rpc.RangeRequest(key=op.request_put.key), before)).kvs:
                    written.prev_kv.CopyFrom(old)
            yield rpc.ResponseOp(response_put=written)
        elif op.HasField("request_delete_range"):
            request, gone = op.request_delete_range, rpc.DeleteRangeResponse()
            if outcome.has_changed:
                found = await read(rpc.RangeRequest(key=request.key, range_end=request.range_end), before)
                own = [each for each in found.kvs if each.key not in deleted]
                deleted.update(each.key for each in own)
                gone.deleted = len(own)
                gone.prev_kvs.extend(own if request.prev_kv else ())
            yield rpc.ResponseOp(response_delete_range=gone)
        else:
            raise _lost()  # it is unknown which operations of a nested transaction were carried out


def _lost() -> OutcomeUnknown:
    return OutcomeUnknown("the transaction was applied, but what it read is lost", "DATA_LOSS")
