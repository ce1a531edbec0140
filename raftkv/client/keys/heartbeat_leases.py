"""Heartbeat leases, which belong to no client: each use renews them, and they stay when a client closes.

They are for keys that expire when nothing has happened for a while. Unlike a time to live, a lease does not count down
during an outage, when no client could renew it.
"""

__lazy_modules__ = ["raftkv.client.store"]

import hashlib
from collections.abc import Iterable

from raftkv.client.arguments import checked_ttl
from raftkv.client.errors import NotApplied
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.errors import LEASE_EXISTS
from raftkv.common.protocol.requests import HEARTBEAT_LEASE
from raftkv.wire.etcd.rpc_pb2 import RangeRequest


async def touch_lease(store: RemoteStore, name: str, ttl: float) -> int:
    """Renew or grant the lease that all clients share for this name and `ttl`, and return its id."""
    seconds = checked_ttl(ttl)
    id = _lease_id(name, seconds)
    if not await store.keep_alive(id):
        try:
            await store.grant_as(id, seconds, HEARTBEAT_LEASE)
        except NotApplied as error:
            if error.code != LEASE_EXISTS.code.name or not await store.keep_alive(id):
                raise
    return id


async def has_lease(store: RemoteStore, name: str, ttl: float) -> bool:
    """Whether the lease of `touch_lease` has not run out."""
    return await store.time_to_live(_lease_id(name, checked_ttl(ttl))) is not None


async def end_lease(store: RemoteStore, name: str, ttl: float, keys: set[bytes]) -> None:
    """Revoke the lease of `touch_lease`, unless it has other keys than these. A lease that is left without keys would
    count towards the cluster's limit until it expires."""
    id = _lease_id(name, checked_ttl(ttl))
    if keys.issuperset(await store.keys_of_lease(id)):
        await store.revoke(id)


def _lease_id(name: str, ttl: int) -> int:
    digest = hashlib.sha256(f"{ttl}/{name}".encode()).digest()
    return 10**16 + (int.from_bytes(digest[:8], "big") >> 2)  # in the range of `new_lease_id`


async def make_leases(store: RemoteStore, keys: Iterable[bytes]) -> None:
    """Turn the time to live of each key into a lease that ends with the key. The cluster converts a time to live when
    it is first renewed, so this renews each one once."""

    async def renew(key: bytes) -> None:
        for found in (await store.range(RangeRequest(key=key, keys_only=True))).kvs:
            if found.lease:
                await store.keep_alive(found.lease)

    await store.gather(map(renew, keys))
