"""Reads the tickets of a lock or an election (protocol/lock_keys.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.protocol.lock_keys import bounds, key_of
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue

if TYPE_CHECKING:
    from raftkv.client.store import RemoteStore

_LIMIT_GROWTH: Final = 16
"""The factor by which a read's limit grows if it has found too many keys that are no tickets."""


async def read_tickets(store: RemoteStore, name: bytes, count: int, last: int = 0) -> tuple[list[KeyValue], int]:
    """Read up to `count` tickets at the front of a queue. If `last` is given, ignore tickets created after this
    revision, and read from the back of the queue, newest first. Returns the tickets and the revision of the read."""
    start, end = bounds(name)
    order = rpc.RangeRequest.DESCEND if last else rpc.RangeRequest.ASCEND
    request = rpc.RangeRequest(key=start, range_end=end, sort_target=rpc.RangeRequest.CREATE, sort_order=order)
    request.max_create_revision, request.limit = last, count
    while True:
        found = await store.range(request)
        tickets = [item for item in found.kvs if item.lease and item.key == key_of(name, item.lease)][:count]
        if len(tickets) == count or not found.more:
            return tickets, found.header.revision
        request.limit *= _LIMIT_GROWTH
