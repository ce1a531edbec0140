"""Helpers that locks and queues share.

They check or grant a client's lease, and verify that the client still holds its lock or job.
"""

from raftkv.common.protocol import errors
from raftkv.common.protocol.operations import MAX_PROCESS_BYTES
from raftkv.common.protocol.revisions import to_etcd
from raftkv.core.state.record import create_revision_of, lease_of
from raftkv.core.state.store import Store


def check_lease(store: Store, lease: int, ttl: int) -> None:
    """Raise RpcError unless `use_lease` would succeed.

    With a `ttl`, the lease must be new. Without one, it must exist.
    """
    if ttl and (not lease or store.leases.is_in_use(lease)):
        raise errors.LEASE_EXISTS.new()
    if not ttl and (not lease or lease not in store.leases):
        raise errors.LEASE_NOT_FOUND.new()


def use_lease(store: Store, lease: int, ttl: int, process: bytes) -> None:
    """Grant the lease if it is new.

    Call this only if a key will be attached to the lease: an operation without effect must leave no lease behind.
    """
    if ttl:
        store.grant(lease, ttl, process[:MAX_PROCESS_BYTES])


def if_held(store: Store, key: bytes, lease: int, revision: int) -> bytes | None:
    """Return the key's record if it has this lease, and was created at this revision, as etcd counts them. The revision
    alone proves nothing: after a restore, another client may have created the same key at the same revision."""
    record = store.find(key)
    return record if record and lease_of(record) == lease and to_etcd(create_revision_of(record)) == revision else None
