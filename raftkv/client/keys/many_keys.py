"""`get_many` for more keys or bytes than one request holds."""

from __future__ import annotations

from collections.abc import Sequence

from raftkv.client.errors import Error
from raftkv.client.store import RemoteStore
from raftkv.rpc.clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc


async def read_at_one_revision(store: RemoteStore, keys: Sequence[bytes], deadline: float) -> list[bytes | None]:
    """A transaction would do too, but it is written to the log, and has at most MAX_TXN_OPS operations."""

    async def read(some: Sequence[bytes], revision: int) -> dict[bytes, rpc.RangeResponse]:
        reads = [store.range(rpc.RangeRequest(key=key, revision=revision), deadline) for key in some]
        return dict(zip(some, await store.gather(reads), strict=True))

    while True:
        found = await read(keys, 0)
        newest = max((response.header.revision for response in found.values()), default=0)
        try:
            found |= await read([key for key, response in found.items() if response.header.revision < newest], newest)
        except Error as error:
            if error.code != "OUT_OF_RANGE" or monotonic() > deadline:  # else it was compacted meanwhile
                raise
        else:
            return [found[key].kvs[0].value if found[key].kvs else None for key in keys]
