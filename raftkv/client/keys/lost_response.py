"""Reconstructs the lost response of a transaction, by reading the same keys again at the old revision.

For each write, the cluster stores whether it was applied, but not its response. For a transaction, it also stores the
revision, whether `then` or `otherwise` was carried out, and whether a key was changed. What the transaction has read
can be read again from the history of the keys.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from raftkv.client.errors import NotApplied, OutcomeUnknown
from raftkv.client.pipeline.calls import RequestOutcome
from raftkv.wire.etcd import rpc_pb2 as rpc

type ReadRange = Callable[[rpc.RangeRequest], Awaitable[rpc.RangeResponse]]


async def read_again(
    operations: Sequence[rpc.RequestOp], outcome: RequestOutcome, read_range: ReadRange
) -> AsyncIterator[rpc.ResponseOp]:
    """Yield the responses to the operations that were carried out. The responses to writes are empty, since no caller
    uses them, except for the response to a single deletion. Raises OutcomeUnknown if a read can't be reconstructed."""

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
    for i, op in enumerate(operations):
        if op.HasField("request_range"):
            earlier = [write for write in writes if write < i]
            if outcome.has_changed and earlier and earlier != writes:
                raise _lost()  # this read saw only some of the writes, and the history has no revision with just these
            yield rpc.ResponseOp(response_range=await read(op.request_range, after if earlier else before))
        elif op.HasField("request_delete_range") and len(operations) == 1 and not op.request_delete_range.range_end:
            yield rpc.ResponseOp(response_delete_range=rpc.DeleteRangeResponse(deleted=int(outcome.has_changed)))
        elif len(operations) == 1 and outcome.has_changed and op.request_txn.success and not op.request_txn.failure:
            nested = [each async for each in read_again(op.request_txn.success, outcome, read_range)]
            yield rpc.ResponseOp(response_txn=rpc.TxnResponse(succeeded=True, responses=nested))
        else:
            yield rpc.ResponseOp()


def _lost() -> OutcomeUnknown:
    return OutcomeUnknown("the transaction was applied, but what it read is lost", "DATA_LOSS")
