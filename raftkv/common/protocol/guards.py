"""Encodes guards: the locks on which some writes of a batch are conditional.

A client sends its guards separately from the batch, in `ClientRequest.guards`, which a leader of 2.0.0 ignores. From
GUARDS_VERSION on, the leader appends them to the batch as it proposes it. So the client need not know the cluster's
version, and the leader checks a guarded write like any other.

A guard names its writes by their sequence numbers, since positions change when the leader refuses an operation.
docs/maintaining/formats.md has the format.
"""

import struct
from typing import Final

from raftkv.common.protocol.operations import FORMAT_VERSION, Malformed

GUARDED_FORMAT: Final = b"\x02"
"""The first byte of a batch with guards."""
_PLAIN_FORMAT: Final = bytes([FORMAT_VERSION])
_GUARD: Final = struct.Struct("<QQI")
_HOLD: Final = struct.Struct("<qQI")
_SIZE: Final = struct.Struct("<I")
_GUARD_BYTES: Final = _GUARD.size
_HOLD_BYTES: Final = _HOLD.size
_SIZE_BYTES: Final = _SIZE.size

Hold = tuple[bytes, int, int]
"""The key of a ticket (lock_keys.py), its lease, and the revision at which it was created, as etcd counts revisions."""
Guard = tuple[int, int, list[Hold]]
"""The first and the last sequence number of a run of writes, and the holds that each of these writes requires."""


def encode_hold(key: bytes, lease: int, revision: int) -> bytes:
    return _HOLD.pack(lease, revision, len(key)) + key


def encode_guard(first: int, last: int, holds: bytes) -> bytes:
    """Encode a guard with these encoded holds. A request's guards are concatenated, in the order of their writes."""
    return _GUARD.pack(first, last, len(holds)) + holds


def decode_guards(data: bytes) -> list[Guard]:
    """Decode the guards of a request. Raises Malformed."""
    guards: list[Guard] = []
    size = len(data)
    offset = 0
    previous = 0
    try:
        while offset < size:
            first, last, length = _GUARD.unpack_from(data, offset)
            offset += _GUARD_BYTES
            end = offset + length
            holds: list[Hold] = []
            while offset < end:
                lease, revision, length = _HOLD.unpack_from(data, offset)
                offset += _HOLD_BYTES + length
                holds.append((data[offset - length : offset], lease, revision))
            if offset != end or end > size:
                raise Malformed("a guard has the wrong length")
            if not previous < first <= last:
                raise Malformed("the sequence numbers of the guards do not ascend")
            guards.append((first, last, holds))
            previous = last
    except struct.error:
        raise Malformed("a guard is incomplete") from None
    return guards


def with_guards(batch: bytes, guards: bytes) -> bytes:
    """Return the batch as the log holds it. The offsets of its operations stay the same."""
    return b"".join((GUARDED_FORMAT, batch[1:], guards, _SIZE.pack(len(guards))))


def split_guards(data: bytes) -> tuple[bytes, list[Guard]]:
    """The reverse of `with_guards`, with the guards decoded. Raises Malformed."""
    start = len(data) - _SIZE_BYTES - int.from_bytes(data[-_SIZE_BYTES:], "little")
    if start < 1:
        raise Malformed("the guards are longer than their batch")
    return _PLAIN_FORMAT + data[1:start], decode_guards(data[start:-_SIZE_BYTES])
