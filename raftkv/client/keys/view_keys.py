"""Tells a view's keys from the tickets of locks, semaphores and elections, which may have the same prefix.

The lock `orders` has keys such as `orders/694d7f01c2a3b5e8`. A program may store a key of that form too, so a key is a
ticket only if it also has the lease that its name ends with (protocol/lock_keys.py).
"""

__lazy_modules__ = ["raftkv.client.store"]

import re
from collections.abc import Iterable
from typing import Final

from raftkv.client.arguments import prefix_to_delete, warn_if_pattern
from raftkv.client.discovery.search import gave_up
from raftkv.client.errors import NOT_DONE, NotApplied, WrongValue
from raftkv.client.failures import FailureKind
from raftkv.client.keys.entries import Entry, range_request
from raftkv.client.keys.scan import exceeds_memory, read_in_pages
from raftkv.client.store import RemoteStore
from raftkv.common.protocol.key_ranges import prefix_range, quoted
from raftkv.common.system.unpatched_clock import monotonic
from raftkv.wire.etcd import rpc_pb2 as rpc
from raftkv.wire.etcd.kv_pb2 import KeyValue
from raftkv.wire.raft_pb2 import LocksRequest

_FEW_KEYS: Final = 16
_TICKET_FORM: Final = re.compile(rb"/(-?(?:[1-9a-f][0-9a-f]{0,14}|[1-7][0-9a-f]{15}))\Z")
"""A lease's id has 63 bits and a sign."""


def lease_in_name(key: bytes) -> int:
    """Return the lease with which the key would be a ticket; 0 if there is none."""
    return int(found[1], 16) if (found := _TICKET_FORM.search(key)) else 0


def is_ticket(found: KeyValue | Entry) -> bool:
    return found.lease != 0 and found.key.endswith(b"/%x" % found.lease)


async def read_keys(store: RemoteStore, prefix: bytes, keys_only: bool) -> rpc.RangeResponse:
    """Read all keys with the prefix at one revision, including the tickets."""
    request = range_request(prefix=prefix)
    request.keys_only = keys_only
    try:
        found = await store.range(request)
    except NotApplied as error:
        if not exceeds_memory(error):
            raise
        found = await read_in_pages(store.range, request, store.timeout)
    if not found.kvs:
        warn_if_pattern(prefix)
    return found


async def count_keys(store: RemoteStore, prefix: bytes) -> int:
    """Return the number of keys with the prefix, other than tickets. This usually fetches only a few keys."""
    request = range_request(prefix=prefix, limit=_FEW_KEYS)
    request.keys_only = True
    if (found := await store.range(request)).more:
        # The leader has an index of the tickets. It is valid for the count if it is the same before and after it.
        tickets = await _count_tickets(store, prefix)
        count = (await store.range(request)).count
        if tickets is not None and tickets == await _count_tickets(store, prefix):
            return count - sum(tickets.values())
        found = await read_keys(store, prefix, keys_only=True)
    return sum(not is_ticket(each) for each in found.kvs)


async def _count_tickets(store: RemoteStore, prefix: bytes) -> dict[tuple[bytes, int], int] | None:
    """Return the number of tickets for the name and the token of each lock under the prefix. Returns None if there are
    very many locks, or if the prefix may cover only some tickets of a lock."""
    response = await store.locks(LocksRequest(prefix=prefix))
    if response.next or lease_in_name(prefix):
        return None
    return {(lock.name, lock.token): 1 + lock.waiting for lock in response.locks}


async def delete_unless_ticket(store: RemoteStore, key: bytes) -> bool:
    """Return whether the key was deleted."""
    request = rpc.TxnRequest()
    request.compare.add(key=key, target=rpc.Compare.LEASE, result=rpc.Compare.NOT_EQUAL, lease=lease_in_name(key))
    request.success.add(request_delete_range=rpc.DeleteRangeRequest(key=key))
    response = await store.transact(request)
    return response.succeeded and response.responses[0].response_delete_range.deleted > 0


async def clear_keys(store: RemoteStore, prefix: bytes) -> None:
    """Delete all keys with the prefix, other than tickets, in one transaction.

    It deletes the ranges between the known tickets, on the condition that no further ticket is in them. A condition
    cannot examine names. So it says that no key has a lease, or if the program's own keys have leases or a time to
    live, that no key is new.
    """
    deadline = monotonic() + store.timeout
    if (await _delete(store, _deletion(prefix_to_delete(prefix), (), None), deadline)).succeeded:
        return
    found = await read_keys(store, prefix, keys_only=True)
    tickets: set[bytes] = set()
    has_leases = False
    while True:
        # Keep sparing a ticket that is gone: its client reuses the lease, so the same key may return at any moment.
        tickets.difference_update(each.key for each in found.kvs)
        tickets.update(each.key for each in found.kvs if is_ticket(each))
        has_leases = has_leases or any(each.lease and not is_ticket(each) for each in found.kvs)
        request = _deletion(prefix, tickets, found.header.revision if has_leases else None)
        # If it fails, it reads what has changed. That leaves less time for further changes than another call would.
        changes = range_request(prefix=prefix)
        changes.keys_only = True
        changes.min_mod_revision = found.header.revision + 1
        request.failure.add(request_range=changes)
        try:
            response = await _delete(store, request, monotonic() + store.timeout)
        except WrongValue as error:
            text = f"the view {quoted(prefix)} has {len(tickets)} keys of locks, too many to spare ({error._reason})"
            raise NotApplied._because(f"{text}: delete its keys one by one", NOT_DONE, "FAILED_PRECONDITION") from None
        if response.succeeded:
            return
        if monotonic() >= deadline:
            text = gave_up(f"keys that may belong to locks keep arriving in the view {quoted(prefix)}", store.timeout)
            raise NotApplied._because(f"{text}: delete its keys one by one", NOT_DONE, "ABORTED")
        found = response.responses[0].response_range
        found.header.revision = response.header.revision


async def _delete(store: RemoteStore, request: rpc.TxnRequest, deadline: float) -> rpc.TxnResponse:
    """Carry out a result of `_deletion`. If several threads or tasks clear a large view at once, the leader refuses the
    later ones, but has applied the first by the time it says so."""
    while True:
        try:
            return await store.transact(request, deadline)
        except NotApplied as error:
            if error._kind is not FailureKind.COMPARISON_LIMIT or monotonic() >= deadline:
                raise


def _deletion(prefix: bytes, tickets: Iterable[bytes], revision: int | None) -> rpc.TxnRequest:
    """Return a transaction that deletes the keys around the tickets if none of them was created after the revision.
    Without a revision, none of them may have a lease."""
    first, last = prefix_range(prefix)
    spared = sorted(tickets)
    request = rpc.TxnRequest()
    for start, end in zip([first, *(key + b"\0" for key in spared)], [*spared, last], strict=True):
        if start == end != last:
            continue
        request.success.add(request_delete_range=rpc.DeleteRangeRequest(key=start, range_end=end))
        guard = request.compare.add(key=start, range_end=end, target=rpc.Compare.LEASE, lease=0)
        if revision is not None:
            guard.target = rpc.Compare.CREATE
            guard.result = rpc.Compare.LESS
            guard.create_revision = revision + 1
    return request
