"""The client's types for keys with their revisions, and the requests that read ranges of them."""

from functools import partial
from operator import attrgetter
from typing import Final, NamedTuple

from raftkv.client.arguments import NO_END, as_bytes, check_type, range_of_prefix
from raftkv.client.errors import WrongType, WrongValue
from raftkv.wire.etcd.kv_pb2 import KeyValue
from raftkv.wire.etcd.rpc_pb2 import RangeRequest, RangeResponse


class Entry(NamedTuple):
    """A key as it was at the revision that was read."""

    key: bytes
    value: bytes
    revision: int
    """The revision at which the value was written. Later changes in the cluster have higher revisions. All changes of
    a transaction have the same one."""
    created_revision: int
    """The revision at which the key was created."""
    version: int
    """The number of writes of the key, including the one that created it."""
    lease: int
    """The id of the key's lease, or 0 if it has none. When the lease ends, the key is deleted."""


class Entries(list[Entry]):
    """A list of entries, sorted by key, and the revision of the read."""

    revision: int
    """The cluster's revision at the time of the read, even if an older revision was read. After a read without
    `revision`, `client.watch(..., revision=entries.revision + 1)` returns all later changes."""


_fields_of: Final = attrgetter("key", "value", "mod_revision", "create_revision", "version", "lease")
_new_entry: Final = partial(tuple.__new__, Entry)
"""Like `Entry._make`, but runs no Python code. That halves the time of decoding a large range."""


def entry_of(found: KeyValue) -> Entry:
    return _new_entry(_fields_of(found))


def entries_of(response: RangeResponse) -> Entries:
    entries = Entries(map(_new_entry, map(_fields_of, response.kvs)))
    entries.revision = response.header.revision
    return entries


def items_of(response: RangeResponse) -> list[tuple[bytes, bytes]]:
    return [(found.key, found.value) for found in response.kvs]


def range_request(
    start: str | bytes = b"",
    end: str | bytes | None = None,
    prefix: str | bytes | None = None,
    limit: int | None = None,
    revision: int | None = None,
    descending: bool = False,
) -> RangeRequest:
    if prefix is None:
        first, last = as_bytes("start", start) or b"\0", NO_END if end is None else _checked_end(end)
    elif start or end is not None:
        raise WrongType("give either a prefix, or start and end")
    else:
        first, last = range_of_prefix(prefix)
    request = RangeRequest(key=first, range_end=last)
    for name, number in (("limit", limit), ("revision", revision)):
        if number is not None:
            setattr(request, name, checked_number(name, number))
    if descending:
        request.sort_order = RangeRequest.DESCEND
        request.sort_target = RangeRequest.KEY
    return request


def _checked_end(end: str | bytes) -> bytes:
    """Refuse an empty end: in a request of etcd's API, it would mean the single key `start`."""
    checked = as_bytes("end", end)
    if not checked:
        raise WrongValue("end must not be empty; leave it out for a range without an end")
    return checked


def checked_number(name: str, number: int) -> int:
    check_type(name, number, int)
    if not 0 < number < 1 << 63:
        raise WrongValue(f"{name} must be above 0 and below 2**63, not {number}")
    return number
